#!/usr/bin/env bash
# make interop: runs third-party clients and Apache Kafka's tools against Stele.
#
#   test/compat/interop/run.sh [go test arguments]
#
# STELE_INTEROP_TARGET=kafka runs the same tests against Apache Kafka, to validate the tests.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
./install.sh
# Six at a time on any machine: clients wait more than they work.
# Without a package argument go test shows the tables of a green run as well.
(cd codec && "${GO:-go}" test -vet=off -tags interop,invariants -count=1 -timeout 5m "$@")
(cd parsers && "${GO:-go}" test -vet=off -tags interop,invariants -count=1 -timeout 5m "$@")
(cd ../../e2e/doctor && "${GO:-go}" test -vet=off -tags interop,invariants -count=1 -timeout 5m -run TestMonitoring "$@")
# One of the migrations; `make migration` runs the others.
(cd migration && "${GO:-go}" test -vet=off -tags interop,invariants -count=1 -timeout 15m -v -run TestCombinedPlaintext "$@")
# -v prints the duration of each test; the filter drops progress lines and passed subtests.
"${GO:-go}" test -vet=off -tags interop,invariants -count=1 -timeout 45m -parallel 6 -v "$@" |
	grep --line-buffered -aEv '^=== (RUN|PAUSE|CONT)|^ +--- PASS'
