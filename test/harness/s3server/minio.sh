#!/usr/bin/env bash
# Prints the directory that has MinIO and rclone, installing them from conda-forge first if necessary. The test of object lock needs
# MinIO, because versitygw gives an old version the time at which it was replaced.
set -euo pipefail

minio=2025.01.20 rclone=1.73.3
dir=${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/stele-interop/minio-$minio-rclone-$rclone

if [ ! -x "$dir/bin/minio" ] || [ ! -x "$dir/bin/rclone" ]; then
	micromamba create -y -q -p "$dir" -c conda-forge "minio-server=$minio" "rclone=$rclone" >&2
fi
echo "$dir/bin"
