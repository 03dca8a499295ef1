#!/usr/bin/env bash
# Prints the path of the emulator of Google Cloud Storage, building it first if necessary. It is cached outside the
# tree, and its dependencies stay out of go.mod.
set -euo pipefail

version=v1.56.1
dir=${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/stele-interop/fake-gcs-server-$version

if [ ! -x "$dir/fake-gcs-server" ]; then
	mkdir -p "$dir"
	(
		flock 9
		[ -x "$dir/fake-gcs-server" ] && exit 0
		echo "fake-gcs-server.sh: building fake-gcs-server $version into $dir (once; a minute or two)" >&2
		cd "$dir"
		# The flags shorten the build: the tag leaves out gRPC's xDS, and only the standard library is optimized.
		CGO_ENABLED=0 GOFLAGS=-trimpath GOWORK=off GOBIN=$dir/new "${GO:-go}" install -tags disable_grpc_modules \
			-gcflags 'all=-N -l -dwarf=false' -gcflags std= -ldflags '-s -w' \
			"github.com/fsouza/fake-gcs-server@$version" >&2
		mv new/fake-gcs-server fake-gcs-server
	) 9>"$dir/.lock"
fi
echo "$dir/fake-gcs-server"
