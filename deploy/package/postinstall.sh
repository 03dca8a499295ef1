#!/bin/sh
# The service is neither started nor restarted: a first start would create a single-node cluster, and the nodes of a
# cluster must be restarted one at a time.
set -e
# Only the deb has this file.
defaults=/usr/share/stele/server.properties
if [ -e $defaults ] && [ ! -e /etc/stele/server.properties ]; then
	install -g stele -m 0640 $defaults /etc/stele/server.properties
fi
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
