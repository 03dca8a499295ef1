#!/usr/bin/env bash
# Creates a per-user virtual environment from requirements.txt (wheels only) if needed, and prints its directory. The
# name includes a hash of the requirements. It is renamed into place, so a partial install is never used.
#
# STELE_INTEROP_CACHE  where it goes (default ~/.cache/stele-interop)
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${STELE_INTEROP_CACHE:-${HOME:-/root}/.cache/stele-interop}
dir=$cache/python-$( (python3.14 --version && cat "$here/requirements.txt") | sha256sum | cut -c1-16)

if [ ! -d "$dir" ]; then
	mkdir -p "$cache"
	(
		flock 9
		[ -d "$dir" ] && exit 0
		echo "venv.sh: installing Python clients into $dir (once)" >&2
		tmp=$(mktemp -d "$cache/python.XXXXXX")
		trap 'rm -rf "$tmp"' EXIT
		python3.14 -m venv "$tmp/env" >&2
		"$tmp/env/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: --no-deps \
			-r "$here/requirements.txt" >&2
		mv -T "$tmp/env" "$dir"
	) 9>"$cache/python.lock"
fi
echo "$dir"
