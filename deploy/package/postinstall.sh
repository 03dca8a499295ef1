#!/bin/sh
# The service is neither started nor restarted: a first start would create a single-node cluster, and the nodes of a
# cluster must be restarted one at a time.
set -e
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
