#!/usr/bin/env bash
# make chaos: tests real processes with kill -9, full disks, bad data directories and hostile requests. Needs root,
# iproute2 and nftables.
#
#   test/e2e/chaos/run.sh [go test arguments]     e.g. -run TestKillLoop -v
#
# MINUTES=n     time budget (default 5): runs every test once, then repeats the fault loops with new seeds
#               while time remains. Below 2 minutes, runs a subset chosen by the seed.
# ROUNDS=n      fault rounds under the admin workload (default 30 from 10 minutes on, else 5)
# FIRE=30m      duration of fault injection under producers and groups (default 70s; 30s with tiered storage)
# CHAOS_SEED=n  first seed, to reproduce a failure
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
[ "$(id -u)" = 0 ] || { echo "test/e2e/chaos/run.sh: run it as root: it mounts file systems" >&2; exit 1; }

minutes=${MINUTES:-5}
seed=${CHAOS_SEED:-$((RANDOM * 32768 + RANDOM))}
deadline=$((SECONDS + minutes * 60))

turn() {
	echo "=== seed $1: ${*:2}"
	CHAOS_SEED=$1 "${GO:-go}" test -vet=off -tags chaos,invariants ./test/e2e/chaos -count=1 -parallel 6 -timeout 2h -v "${@:2}"
}

if [ $# -gt 0 ]; then
	turn "$seed" "$@"
	exit
fi
if [ "$minutes" -lt 2 ]; then
	case $((seed % 6)) in
	0) turn "$seed" -run TestKillLoop ;;
	1) turn "$seed" -run 'TestFullDisk|TestFullVolume|TestSoftLimit|TestOtherDirectories|TestNodeExits|TestTheMetadata' ;;
	4) turn "$seed" -run TestKillsWithFlush ;;
	2) turn "$seed" -run 'TestStart|TestMemory' ;;
	5) ROUNDS=${ROUNDS:-5} turn "$seed" -run 'TestHosts|TestAdminUnderFire|TestShareGroup' ;;
	3) turn "$seed" -run 'TestCrowd|TestFloods|TestClientIsolation|TestBrokenAndVanished' ;;
	esac
	exit
fi
# Run fewer kills and admin rounds unless MINUTES allows the full number.
export KILLS=${KILLS:-$((minutes >= 10 ? 200 : 25))} ROUNDS=${ROUNDS:-$((minutes >= 10 ? 30 : 5))}
turn "$seed"
while [ $((deadline - SECONDS)) -gt 90 ]; do
	seed=$((seed + 1))
	turn "$seed" -run 'TestKillLoop|TestKillsWithFlush|TestFullDisk|TestAdminUnderFire|TestTiered'
done
