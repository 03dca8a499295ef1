#!/usr/bin/env bash
# Installs the tools of `make packaging` on Debian, as root. Those that Debian lacks come from conda-forge, which needs
# micromamba. With --path it only prints their directory. The JDK, Maven, Node.js and Python that CONTRIBUTING.md lists
# must be installed already.
set -euo pipefail

prefix=${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/stele-deploy
if [ "${1:-}" = --path ]; then
	echo "$prefix/bin"
	exit
fi
packages=(buildah runc rpm systemd iproute2 nftables podman netavark aardvark-dns iptables bash-static busybox-static
	containerd crun containernetworking-plugins openssl procps openssh-client openssh-server sudo)
if ! dpkg -s "${packages[@]}" >/dev/null 2>&1; then
	apt-get update -qq
	DEBIAN_FRONTEND=noninteractive apt-get -o DPkg::Lock::Timeout=600 install -y -qq --no-install-recommends \
		"${packages[@]}" >/dev/null
fi
if [ ! -x "$prefix/bin/coredns" ]; then
	micromamba create -y -q -p "$prefix" -c conda-forge goreleaser=2.11.2 kubernetes-helm=4.2.0 etcd=3.4.16 \
		kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-node=1.34.3 coredns=1.8.4 docker-compose=5.5.1
fi
