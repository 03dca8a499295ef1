#!/bin/sh
# Runs a test binary that was built with the race detector. `make race` passes this script to `go test -exec`.
#
# In Go 1.26, all timers of a testing/synctest bubble share one context of the race detector. If two goroutines find
# their timers expired at the same moment, they corrupt that context, and the process crashes inside the detector. With
# one processor that cannot happen. Races are still found, because the detector looks for missing synchronization and
# does not need the accesses to be simultaneous.
if grep -qaF testing/synctest.Test "$1"; then
	export GOMAXPROCS=1
fi
exec "$@"
