#!/usr/bin/env bash
# Searches all states of leadership.pml within its bounds, and checks that each planted bug is found.
set -euo pipefail

model=$(cd "$(dirname "$0")" && pwd)/leadership.pml
for tool in spin gcc; do
	if ! command -v "$tool" >/dev/null; then
		echo "The model cannot be checked without $tool. On Debian: apt-get install spin gcc libc6-dev" >&2
		exit 1
	fi
done

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

# One search with the larger value of every bound would not fit in memory. The barrier needs many changes of the
# metadata, and a comparison of logs needs logs that differ.
many_changes=(-DMAX_CHANGES=5 -DMAX_RECORDS=1 -DMAX_CRASHES=1)
many_crashes=(-DMAX_CHANGES=3 -DMAX_RECORDS=2 -DMAX_CRASHES=2)

# Parts of the assertions that Spin prints for properties 1 and 2.
lost_record=leaderLacksCommittedRecord
low_offset=committedOnArrival

# search FLAG... builds the verifier with the model's flags, and writes its report to the file "report".
search() {
	spin "$@" -a "$model"
	# Partial order reduction gains nothing, because every step uses shared variables. MEMLIM is in megabytes.
	gcc -O1 -w -DSAFETY -DNOREDUCE -DMEMLIM=1000 -o pan pan.c
	# -E accepts a state in which nothing can happen, because a run ends at the bounds. The exit status is no verdict.
	./pan -E -n >report 2>&1 || true
}

fail() {
	echo "$1" >&2
	cat report >&2
	exit 1
}

statistics() {
	awk '/states, stored/ { states = $1 }
		/elapsed time/ { seconds = $4 }
		END { print states " states, " seconds " s" }' report
}

# expect_no_violation FLAG...
expect_no_violation() {
	search "$@"
	if [ -f leadership.pml.trail ]; then
		echo "The model violates a property with $*. These steps lead there:" >&2
		./pan -r leadership.pml.trail >&2 || true
		exit 1
	fi
	if ! grep -q 'errors: 0$' report || grep -Eq 'Search not completed|max search depth too small' report; then
		fail "The search with $* is incomplete. Lower a bound, or raise the limit that this report names:"
	fi
	echo "All properties hold with $* ($(statistics))."
}

# expect_violation BUG ASSERTION FLAG...
expect_violation() {
	local bug=$1 assertion=$2
	shift 2
	search "-D$bug" "$@"
	if ! grep -q "assertion violated.*$assertion" report; then
		fail "The search has not found $bug. Expected a violated assertion on $assertion; check the bounds:"
	fi
	rm leadership.pml.trail
	echo "The search has found $bug ($(statistics))."
}

expect_no_violation "${many_changes[@]}"
expect_no_violation "${many_crashes[@]}"
expect_violation BUG_TRUST_LEASE "$low_offset" "${many_changes[@]}"
expect_violation BUG_ACCEPT_RESTARTED_WITNESS "$low_offset" "${many_changes[@]}"
expect_violation BUG_IGNORE_LAST_KNOWN_ELR "$low_offset" "${many_changes[@]}"
expect_violation BUG_ELECT_ANY_LOG "$lost_record" "${many_crashes[@]}"
