#!/usr/bin/env bash
# Installs Karapace per user if needed, and prints its directory, which has the sources and env/bin/python. Karapace is
# not on PyPI, so the sources come from its git repository. It needs Python 3.8 to 3.11.
#
# KARAPACE_REPOSITORY  a mirror or local clone to use instead
# STELE_INTEROP_CACHE  where it goes (default ~/.cache/stele-interop)
set -euo pipefail

version=3.13.1 commit=d0ce5b963ec03215f43360adfffcba567d56bcaf
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${STELE_INTEROP_CACHE:-${HOME:-/root}/.cache/stele-interop}
dir=$cache/karapace-$version-$(sha256sum "$here/requirements.txt" | cut -c1-16)

if [ ! -d "$dir" ]; then
	echo "karapace.sh: installing Karapace $version into $dir (once)" >&2
	mkdir -p "$cache"
	tmp=$(mktemp -d "$cache/karapace.XXXXXX")
	trap 'rm -rf "$tmp"' EXIT
	git clone --quiet --bare "${KARAPACE_REPOSITORY:-https://github.com/Aiven-Open/karapace}" "$tmp/git" >&2
	mkdir "$tmp/new"
	git -C "$tmp/git" archive --prefix=karapace/ "$commit:karapace" | tar -x -C "$tmp/new"
	echo "__version__ = '$version'" >"$tmp/new/karapace/version.py" # its build generates this file
	/usr/bin/python3 -m venv "$tmp/new/env" >&2
	"$tmp/new/env/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile \
		-r "$here/requirements.txt" >&2
	mv -T "$tmp/new" "$dir"
fi
echo "$dir"
