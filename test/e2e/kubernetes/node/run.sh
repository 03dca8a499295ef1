#!/usr/bin/env bash
# Usage: run.sh COMMAND...
#
# Builds Stele's image, starts a Kubernetes cluster of one node, and runs COMMAND on that node, where it can use kubectl and
# helm, and reach services and pods by name. `run.sh bash` gives a shell for trying the chart.
#
# The node has its own network, mounts and processes, so it changes nothing on the host, and ends with COMMAND. It needs root
# and the tools of deploy/install-tools.sh.
set -euo pipefail

here=$(dirname "$(realpath "$0")")
repository=$here/../../../..
PATH=$("$repository/deploy/install-tools.sh" --path):$PATH:/usr/sbin
state=$(mktemp -d)
trap 'rm -rf --one-file-system "$state"' EXIT

buildah=(buildah --storage-driver=vfs "--root=$state/buildah" "--runroot=$state/buildah-run")
make --silent --directory "$repository" image "IMAGE_BUILDER=${buildah[*]}" >/dev/null
"${buildah[@]}" push --quiet localhost/stele:dev "docker-archive:$state/stele.tar:localhost/stele:dev"

# Each pod has a container that only holds its namespaces. The node cannot pull the usual image for it.
pause=$("${buildah[@]}" from scratch)
"${buildah[@]}" copy --quiet "$pause" /bin/busybox /sleep
"${buildah[@]}" config --entrypoint '["/sleep", "1000d"]' "$pause"
"${buildah[@]}" commit --quiet "$pause" "docker-archive:$state/pause.tar:localhost/pause:dev" >/dev/null

unshare --net --mount --pid --ipc --uts --mount-proc --fork --kill-child "$here/boot.sh" "$state" "$@"
