#!/usr/bin/env bash
# Runs make targets, and prints the verdict and the duration of each. A failed target does not stop the others.
#
#   test/check.sh TARGET... [--meanwhile TARGET... [--then TARGET...]]
#
# The first targets run one after the other. They mostly wait, so the targets after --meanwhile, which need only CPU time, run
# beside them at idle priority. The targets after --then judge pauses in real time, which even a process at idle priority
# can lengthen through the disk and the memory. They start when all earlier targets have ended, and each runs alone.
set -euo pipefail
cd "$(dirname "$0")/.."

foreground=() background=() alone=()
list=foreground
for argument in "$@"; do
	case $list:$argument in
	*:--meanwhile) list=background ;;
	*:--then) list=alone ;;
	foreground:*) foreground+=("$argument") ;;
	background:*) background+=("$argument") ;;
	alone:*) alone+=("$argument") ;;
	esac
done

scratch=$(mktemp -d)
background_group=
finish() {
	[ -z "$background_group" ] || kill -- "-$background_group" 2>/dev/null || true
	rm -rf "$scratch"
}
trap finish EXIT

# check TARGET [COMMAND...] makes a target, through a command that sets its priority, and records the result.
check() {
	local start=$SECONDS verdict=passed
	printf '\n=== make %s (at %d s)\n' "$1" "$start"
	"${@:2}" make --no-print-directory "$1" || verdict=FAILED
	printf '%6d s  %s  make %s\n' $((SECONDS - start)) "$verdict" "$1" | tee -a "$scratch/summary"
}

start_background() {
	local idle=(nice -n 19)
	if chrt --idle 0 true 2>/dev/null; then idle=(chrt --idle 0); fi
	set -m # a process group of its own, so that finish can stop its children too
	(for target in "${background[@]}"; do check "$target" "${idle[@]}"; done) </dev/null >"$scratch/background" 2>&1 &
	background_group=$!
	set +m
}

for target in "${foreground[@]}"; do
	check "$target"
	# Started after the first target, which fills the build cache for all.
	if [ ${#background[@]} -gt 0 ] && [ -z "$background_group" ]; then start_background; fi
done
if [ -n "$background_group" ]; then
	wait "$background_group"
	background_group=
	cat "$scratch/background"
fi
for target in ${alone[@]+"${alone[@]}"}; do
	check "$target"
done

if grep -q FAILED "$scratch/summary"; then
	printf '\nSome checks failed, after %d s.\n' "$SECONDS"
	cat "$scratch/summary"
	exit 1
fi
printf '\nAll checks passed in %d s.\n' "$SECONDS"
cat "$scratch/summary"
