// Package mirror measures a mirror link beside MirrorMaker 2, between real processes on loopback addresses:
//
//	go test -bench . -benchtime 1x -v ./bench/mirror
//
// It needs an idle machine, a JDK, Maven, and about 9 GB of disk space. Each figure is printed beside its target.
// With -bench Distant it measures only two sites that are 50 ms apart, and needs no JDK.
package mirror
