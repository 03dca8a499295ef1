#!/bin/sh
# Only dpkg passes "purge". It does not know the settings, which postinstall.sh has created.
set -e
if [ "$1" = purge ]; then rm -f /etc/stele/server.properties; fi
