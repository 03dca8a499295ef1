// Package watch measures what it costs a cluster to run doctor on itself:
//
//	go test -bench . -benchtime 1x -v ./bench/watch
package watch
