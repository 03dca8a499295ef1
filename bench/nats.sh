#!/usr/bin/env bash
# Prints the path of the NATS server that the rows about small records compare with, building it first if necessary. It is
# cached outside the tree, and its dependencies stay out of go.mod.
set -euo pipefail

version=v2.15.3
dir=${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/stele-interop/nats-$version

if [ ! -x "$dir/nats-server" ]; then
	echo "nats.sh: building NATS $version into $dir (once)" >&2
	mkdir -p "$dir"
	cd "$dir"
	CGO_ENABLED=0 GOFLAGS=-trimpath GOWORK=off GOBIN=$dir "${GO:-go}" install "github.com/nats-io/nats-server/v2@$version" >&2
fi
echo "$dir/nats-server"
