#!/usr/bin/env bash
# Runs the tests that a change is most likely to break: those of the changed packages, and of the packages that import one
# of them directly. Go's test cache skips what has not changed since the last run.
#
#   test/quick.sh [COMMIT]     the changes since COMMIT; by default the uncommitted ones
#
# The suites that start whole nodes take minutes. They run only if they were changed themselves, or if they are the only tests
# of a changed package. `make test e2e` runs them all.
set -euo pipefail
cd "$(dirname "$0")/.."
go=${GO:-go}
module=$("$go" list -m)
starts_nodes="^$module/(test|bench|embedded|consumer|cmd|deploy|internal/(node|cli))(/|\$)"

# A changed file belongs to the nearest directory above it that has Go files, so that testdata counts too.
changed=$(
	{ git diff --name-only "${1:-HEAD}" -- && git ls-files --others --exclude-standard; } | while read -r file; do
		dir=$(dirname "$file")
		while [ "$dir" != . ] && ! compgen -G "$dir/*.go" >/dev/null; do dir=$(dirname "$dir"); done
		[ "$dir" = . ] || echo "$module/$dir"
	done | sort -u
)

# The packages whose tests are in a package that imports them: those without tests, and the groups of commands.
tested_above=$(
	"$go" list -f '{{.ImportPath}} {{len .TestGoFiles}} {{len .XTestGoFiles}}' ./... |
		awk -v commands="$module/internal/cli/" '$2 + $3 == 0 || index($1, commands) == 1 { print $1 }' |
		{ grep -xF "$changed" || true; }
)

# imports_one_of PACKAGES succeeds if $imports has one of the packages, which are on separate lines.
imports_one_of() { [ -n "$1" ] && grep -qxF "$1" <<<"${imports// /$'\n'}"; }

affected=$(
	"$go" list -f '{{.ImportPath}} {{join .Imports " "}}' ./... | while read -r package imports; do
		if grep -qxF "$package" <<<"$changed"; then
			echo "$package"
		elif [[ ! $package =~ $starts_nodes ]] && imports_one_of "$changed"; then
			echo "$package"
		elif [[ $package == "$module"/internal/* ]] && imports_one_of "$tested_above"; then
			echo "$package"
		fi
	done
)
if [ -z "$affected" ]; then
	echo "No Go package has changed since ${1:-HEAD}."
	exit
fi
# shellcheck disable=SC2086 # one argument per package
exec "$go" test -vet=off -tags invariants $affected
