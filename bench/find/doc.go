// Package find compares `stele find --where` with `kcat | jq` on one partition of JSON records:
//
//	go test -bench . -benchtime 3x -timeout 1h ./bench/find -megabytes 1000
//
// It needs kcat and jq. The target is three times the speed of the pipeline on two cores, in less than 200 MB.
package find
