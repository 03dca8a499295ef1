#!/usr/bin/env bash
# Prints the path of the emulator of Azure Blob Storage, installing it first if necessary. It is cached outside the
# tree.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
version=$(sha256sum <"$here/azurite/package-lock.json" | cut -c1-16)
dir=${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/stele-interop/azurite-$version

if [ ! -x "$dir/azurite-blob" ]; then
	mkdir -p "$dir"
	(
		flock 9
		[ -x "$dir/azurite-blob" ] && exit 0
		echo "azurite.sh: installing Azurite into $dir (once; a minute)" >&2
		cd "$dir"
		cp "$here"/azurite/{package.json,package-lock.json,.npmrc} .
		npm ci --ignore-scripts --no-audit --no-fund --loglevel error >&2
		printf '#!/usr/bin/env bash\nexec %q %q "$@"\n' "$(command -v node)" \
			"$dir/node_modules/azurite/dist/src/blob/main.js" >new
		chmod +x new
		mv new azurite-blob
	) 9>"$dir/.lock"
fi
echo "$dir/azurite-blob"
