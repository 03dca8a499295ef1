#!/usr/bin/env bash
# Sends the same requests to Apache Kafka and to Stele, and compares the responses; see README.md.
#
#   test/compat/differential/run.sh [go test arguments]
#
# Each run uses a new seed unless STELE_DIFFERENTIAL_SEED is set.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
../interop/install.sh
[ $# -gt 0 ] || "${GO:-go}" test -vet=off -tags interop,invariants -count=1 -run TestKafka -p 1 ../authorization ../queues ../streams
# Without a package argument go test prints the coverage table even if the run passes.
exec "${GO:-go}" test -vet=off -tags interop,invariants -count=1 -timeout 15m "$@"
