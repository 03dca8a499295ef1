#!/usr/bin/env bash
# Installs Karapace per user if needed, and prints its directory, which has the sources and env/bin/python. Karapace is
# not on PyPI, so the sources come from its git repository. It needs Python 3.12 to 3.14 and a C compiler.
#
# KARAPACE_REPOSITORY  a mirror or local clone to use instead
# KARAPACE_PYTHON      the interpreter (default python3.14)
# STELE_INTEROP_CACHE  where it goes (default ~/.cache/stele-interop)
set -euo pipefail

version=6.2.0 commit=6dcc96fff88d03ff97e19ae1a1851c735a75ad73
python=${KARAPACE_PYTHON:-python3.14}
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${STELE_INTEROP_CACHE:-${HOME:-/root}/.cache/stele-interop}
dir=$cache/karapace-$version-$(sha256sum "$here/requirements.txt" | cut -c1-16)

if [ ! -d "$dir" ]; then
	if ! "$python" -c 'import sys; sys.exit(not (3, 12) <= sys.version_info[:2] <= (3, 14))'; then
		echo "karapace.sh: Karapace needs Python 3.12 to 3.14; set KARAPACE_PYTHON to such an interpreter" >&2
		exit 1
	fi
	echo "karapace.sh: installing Karapace $version into $dir (once)" >&2
	mkdir -p "$cache"
	tmp=$(mktemp -d "$cache/karapace.XXXXXX")
	trap 'rm -rf "$tmp"' EXIT
	git clone --quiet --bare "${KARAPACE_REPOSITORY:-https://github.com/Aiven-Open/karapace}" "$tmp/git" >&2
	mkdir "$tmp/new"
	git -C "$tmp/git" archive --prefix=karapace/ "$commit:src/karapace" | tar -x -C "$tmp/new"
	echo "__version__ = '$version'" >"$tmp/new/karapace/version.py" # its build generates this file
	# Karapace loads the native library of its Protobuf formatter at startup, but calls it only with the setting
	# use_protobuf_formatter. Two symbols replace a build of several minutes, and abort if they are called after all.
	printf 'void %s(void) { __builtin_trap(); }\n' FormatSchema CheckCompatibility |
		cc -shared -x c -o "$tmp/new/protopacelib.so" -
	"$python" -m venv "$tmp/new/env" >&2
	"$tmp/new/env/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile --no-deps \
		-r "$here/requirements.txt" >&2
	mv -T "$tmp/new" "$dir"
fi
echo "$dir"
