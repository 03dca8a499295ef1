#!/usr/bin/env bash
# Prints the folder that holds node_modules with the JavaScript clients of package-lock.json, installing it first if
# necessary. The folder is outside the tree, and its name is a hash of what it is made of.
#
# One of the clients is librdkafka with a binding. The binary that it would download is compiled here instead, and works
# only with the version of Node.js that it was compiled for.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${STELE_REFERENCE_CACHE:-${HOME:-/root}/.cache/stele-reference}
dir=$cache/node-$( (node --version && cat "$here/package-lock.json" "${BASH_SOURCE[0]}") | sha256sum | cut -c1-16)

if [ ! -d "$dir" ]; then
	mkdir -p "$cache"
	(
		flock 9
		[ -d "$dir" ] && exit 0
		echo "resolve.sh: installing the JavaScript clients into $dir (once; a minute or two)" >&2
		tmp=$(mktemp -d "$cache/node.XXXXXX")
		cp "$here/package.json" "$here/package-lock.json" "$here/.npmrc" "$tmp/"
		if ! (
			cd "$tmp"
			npm ci --ignore-scripts --no-audit --no-fund
			# Use the installed headers of Node.js and the system's libraries. Otherwise the build would download both.
			node_prefix=$(node -p 'path.resolve(process.execPath, "../..")')
			export PATH=$tmp/node_modules/.bin:$PATH npm_config_nodedir=$node_prefix CKJS_LINKING=dynamic
			cd node_modules/@confluentinc/kafka-javascript
			node-pre-gyp rebuild --build-from-source
			node -e 'if (!require(".").features.includes("zstd")) throw new Error("librdkafka was built without zstd")'
			# The runtime path of the binary is relative to itself; what it was built from is not needed any more.
			rm -rf build/Release/obj.target deps
		) >"$tmp/install.log" 2>&1; then
			tail -30 "$tmp/install.log" >&2
			echo "resolve.sh: could not install the JavaScript clients; see above and $tmp/install.log" >&2
			exit 1
		fi
		mv -T "$tmp" "$dir"
	) 9>"$cache/.node.lock" || exit 1
fi
echo "$dir"
