#!/usr/bin/env bash
# Prints the path of the S3 server for tests, building it first if necessary. It is cached outside the tree, and its
# dependencies stay out of go.mod.
set -euo pipefail

version=v1.12.0
dir=${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/stele-interop/versitygw-$version

if [ ! -x "$dir/versitygw" ]; then
	mkdir -p "$dir"
	(
		flock 9
		[ -x "$dir/versitygw" ] && exit 0
		echo "versitygw.sh: building versitygw $version into $dir (once; a few minutes)" >&2
		cd "$dir"
		CGO_ENABLED=0 GOFLAGS=-trimpath GOWORK=off GOBIN=$dir/new "${GO:-go}" install \
			"github.com/versity/versitygw/cmd/versitygw@$version" >&2
		mv new/versitygw versitygw
	) 9>"$dir/.lock"
fi
echo "$dir/versitygw"
