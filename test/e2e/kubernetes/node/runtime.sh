#!/bin/sh
# The node's container runtime. Its cgroups are read-only, so the limits of pods are not enforced.
exec crun --cgroup-manager=disabled "$@"
