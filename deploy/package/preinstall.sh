#!/bin/sh
set -e
getent passwd stele >/dev/null ||
	useradd --system --user-group --home-dir /var/lib/stele --no-create-home --shell /usr/sbin/nologin stele
