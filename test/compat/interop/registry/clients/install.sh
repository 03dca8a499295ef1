#!/usr/bin/env bash
# Installs the Go and JavaScript clients of the schema registry per user if needed, and prints the directory that has the program
# evolving and node_modules. They are apart from ../../goclients and ../../node, because Confluent's clients depend on the SDKs of
# three clouds, which every run of CI would have to download and to lint.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")"
cache=${STELE_INTEROP_CACHE:-${HOME:-/root}/.cache/stele-interop}
dir=$cache/registry-clients-$(cat go.sum ./*.go package-lock.json | sha256sum | cut -c1-16)

if [ ! -d "$dir" ]; then
	echo "install.sh: installing the clients of the schema registry into $dir (once; a few minutes)" >&2
	mkdir -p "$cache"
	tmp=$(mktemp -d "$cache/registry-clients.XXXXXX")
	trap 'rm -rf "$tmp"' EXIT
	# Confluent's serializers import its Kafka client, which links librdkafka.
	CGO_ENABLED=1 GOFLAGS='-trimpath -buildvcs=false' GOWORK=off "${GO:-go}" build -o "$tmp/evolving" .
	cp package.json package-lock.json .npmrc "$tmp"
	(cd "$tmp" && npm ci --ignore-scripts --no-audit --no-fund >&2)
	mv -T "$tmp" "$dir"
fi
echo "$dir"
