#!/usr/bin/env bash
# Installs the missing dependencies of `make interop` on Debian; run it as root. System packages: kcat, confluent-kafka
# for Python, librdkafka's build tools, MIT Kerberos, OpenSSL, testssl.sh, Prometheus, Alertmanager, PostgreSQL and an
# SMTP server. Per user: Apache Kafka, an S3 server, emulators of Azure Blob Storage and Google Cloud Storage, an OpenID
# Connect server, and the PyPI and npm clients.
#
# JDK 25, Maven 3.10, Node.js 26 and Python 3.14 must be installed already, because Debian 12 has only older versions.
set -euo pipefail

# CI starts this script early, and each suite runs it again. Two runs of apt-get at once would fail. With --close, a
# service that a package starts does not inherit the lock.
if [ "${1:-}" != --locked ]; then
	exec flock --close "$(dirname "${BASH_SOURCE[0]}")" "${BASH_SOURCE[0]}" --locked
fi

# require NAME MINIMUM COMMAND... stops unless the first number that the command prints is at least the minimum.
require() {
	local name=$1 minimum=$2 found
	shift 2
	found=$("$@" 2>/dev/null | grep -oE '[0-9]+(\.[0-9]+)*' | sed -n 1p) || true
	if ! printf '%s\n' "$minimum" "$found" | sort --version-sort --check=quiet; then
		echo "install.sh: the clients need $name $minimum, and '$*' reports ${found:-no version}; install it, and add it to PATH" >&2
		exit 1
	fi
}
require JDK 25 javac --version
require Maven 3.10 mvn --batch-mode --version
require Node.js 26 node --version
require Python 3.14 python3.14 --version

want=()
command -v kcat >/dev/null 2>&1 || want+=(kcat)
/usr/bin/python3 -c 'import confluent_kafka' >/dev/null 2>&1 || want+=(python3 python3-confluent-kafka)
command -v g++ >/dev/null 2>&1 || want+=(g++)
command -v make >/dev/null 2>&1 || want+=(make)
command -v python3 >/dev/null 2>&1 || want+=(python3)
[ -x /usr/sbin/krb5kdc ] || want+=(krb5-kdc)
[ -x /usr/sbin/kadmin.local ] || want+=(krb5-admin-server)
command -v kinit >/dev/null 2>&1 || want+=(krb5-user)
compgen -G '/usr/lib/*/sasl2/libgssapiv2.so' >/dev/null || want+=(libsasl2-modules-gssapi-mit)
command -v openssl >/dev/null 2>&1 || want+=(openssl)
command -v testssl >/dev/null 2>&1 || want+=(testssl.sh)
command -v promtool >/dev/null 2>&1 || want+=(prometheus)
command -v prometheus-alertmanager >/dev/null 2>&1 || want+=(prometheus-alertmanager)
/usr/bin/python3 -c 'import aiosmtpd' >/dev/null 2>&1 || want+=(python3-aiosmtpd)
compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || want+=(postgresql)
[ -f /usr/include/zlib.h ] || want+=(zlib1g-dev)
[ -f /usr/include/zstd.h ] || want+=(libzstd-dev)

if [ ${#want[@]} -gt 0 ]; then
	if ! command -v apt-get >/dev/null 2>&1 || [ "$(id -u)" -ne 0 ]; then
		echo "install.sh: missing ${want[*]}; run this as root on Debian, or install them by hand" >&2
		exit 1
	fi
	echo "install.sh: installing ${want[*]}" >&2
	export DEBIAN_FRONTEND=noninteractive
	apt-get update -qq
	apt-get install -y -qq --no-install-recommends "${want[@]}" >/dev/null
fi

# Resolve Apache Kafka and the clients of other registries now, so that no test waits for them.
here=$(dirname "${BASH_SOURCE[0]}")
"$here/node/resolve.sh" >/dev/null & # compiles librdkafka while the others download
javascript=$!
"$here/../../harness/reference/kafka.sh" classpath >/dev/null
for pom in "$here"/apps/*/pom.xml "$here/../../harness/reference/tiered/pom.xml"; do
	STELE_REFERENCE_POM=$pom "$here/../../harness/reference/kafka.sh" classpath >/dev/null
done
"$here/python/venv.sh" >/dev/null
"$here/../../harness/s3server/versitygw.sh" >/dev/null
"$here/../../harness/emulator/azurite.sh" >/dev/null
"$here/../../harness/emulator/fake-gcs-server.sh" >/dev/null
(cd "$here/goclients" && GOFLAGS='' GOWORK=off "${GO:-go}" mod download)
wait "$javascript"
