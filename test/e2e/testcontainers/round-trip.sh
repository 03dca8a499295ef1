#!/bin/sh
# Writes a record to the cluster at the address $1 and reads it in a group. Further arguments are flags of stele.
set -eu
address=${1#*://}
shift
echo hello | "$STELE" produce greetings --bootstrap-server "$address" "$@"
test "$("$STELE" consume greetings --group readers --stop-at-end --bootstrap-server "$address" "$@")" = hello
echo "round trip through $address"
