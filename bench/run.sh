#!/usr/bin/env bash
# make bench: Stele and Apache Kafka side by side on this machine, in one run.
#
#   bench/run.sh [-rows REGEXP] [-rounds N] [-seconds S] [-quick] [-all] [-json FILE] [-list] [-print] [-no-kafka] [-cpuprofile DIR]
#                [-replica-gb N] [-sustain DURATION] [-publish]
#
# SYNC_DELAY_MS=2 adds that time to each of Stele's syncs, as on a cloud volume; it needs strace.
# SLOW_VOLUME=DIR adds a row on that directory's volume, which must be limited to 100 IOPS and 4 MB/s.
#
# Needs kcat, with librdkafka 2.6.1 or later, because Kafka 4 rejects the SCRAM logins of earlier releases. Also needs
# a JDK and Maven for Apache Kafka (test/harness/reference/kafka.sh brings its jars). Kafka runs with the JVM
# flags of its own start script. docs/reference/performance.md says what is measured, and how.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
CGO_ENABLED=0 "${GO:-go}" build -trimpath -o "$out/stele" ./cmd/stele
"${GO:-go}" build -o "$out/bench" ./bench
stele=$out/stele
if [ -n "${SYNC_DELAY_MS:-}" ]; then
	# With -D the broker keeps its process ID. The filter in the kernel reduces the cost for all other system calls.
	stele=$out/stele-with-slow-syncs
	cat >"$stele" <<-END
		#!/bin/sh
		exec strace -D -f -qq --seccomp-bpf -o /dev/null -e signal=none -e trace=fsync,fdatasync \\
			-e inject=fsync,fdatasync:delay_exit=${SYNC_DELAY_MS}000 "$out/stele" "\$@"
	END
	chmod +x "$stele"
fi
"$out/bench" -stele "$stele" "$@"
