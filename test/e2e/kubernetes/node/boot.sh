#!/usr/bin/env bash
# Usage: boot.sh STATE_DIRECTORY COMMAND...
#
# The first process of the namespaces that run.sh creates. The components of Kubernetes log to /var/log.
set -euo pipefail

if [ $$ != 1 ]; then
	echo "boot.sh would change this host's mounts and network; start it through run.sh" >&2
	exit 2
fi
here=$(dirname "$(realpath "$0")")
state=$1
shift
address=192.0.2.1 # also in kubelet.yaml

# Gives the node its own copy of each directory that Kubernetes writes to.
separate_files() {
	mkdir "$state"/{lib,log,etc,overlay}
	mount --bind "$state/lib" /var/lib
	mount --bind "$state/log" /var/log
	mount --types tmpfs tmpfs /run
	mount --types overlay --options "lowerdir=/etc,upperdir=$state/etc,workdir=$state/overlay" overlay /etc
}

# Cgroups and most kernel settings have no namespace, so the node may only read them.
protect_kernel() {
	mkdir /run/sys
	mount --types sysfs --read-only sysfs /run/sys
	mount --rbind /sys/fs/cgroup /run/sys/fs/cgroup
	umount --lazy /sys
	mount --move /run/sys /sys
	# crun rejects a host that has both versions of cgroups.
	if mountpoint --quiet /sys/fs/cgroup/unified; then
		umount /sys/fs/cgroup/unified
	fi
	findmnt --submounts --list --noheadings --output TARGET /sys/fs/cgroup | xargs -n 1 mount --options remount,bind,ro

	mount --bind /proc/sys /proc/sys
	mount --bind /proc/sys/net /proc/sys/net
	mount --options remount,bind,ro /proc/sys
	# The kubelet exits unless it reads these values.
	cover_setting vm/overcommit_memory 1
	cover_setting kernel/panic 10
	cover_setting kernel/panic_on_oops 1
	mount --make-rshared /
}

cover_setting() {
	local file
	file=$(mktemp --tmpdir=/run)
	echo "$2" >"$file"
	mount --bind "$file" "/proc/sys/$1"
}

create_network() {
	hostname machine
	ip link set lo up
	ip link add uplink up type veth peer name nowhere
	ip link set nowhere up
	ip address add "$address/24" dev uplink
	# A packet for a service needs some route before kube-proxy's rules see it.
	ip route add default dev uplink
	sysctl --quiet net.ipv4.ip_forward=1
	rm -f /etc/hosts /etc/resolv.conf
	printf '%s\n' "127.0.0.1 localhost" "$address machine" >/etc/hosts
	echo "nameserver $address" >/etc/resolv.conf
	unset {http,https}_proxy {HTTP,HTTPS}_PROXY
}

start() {
	"$@" &>"/var/log/$1.log" &
}

# Repeats a command until it succeeds.
await() {
	local deadline=$((SECONDS + 300))
	until "$@" &>/var/log/await.log; do
		if ((SECONDS > deadline)); then
			tail /var/log/*.log >&2
			echo "Kubernetes did not start: '$*' still fails" >&2
			exit 1
		fi
		sleep 2
	done
}

start_control_plane() {
	local key=/run/kubernetes.key certificate=/run/kubernetes.crt
	openssl ecparam -genkey -name prime256v1 -noout -out $key
	openssl req -x509 -key $key -out $certificate -subj /CN=kubernetes -addext "subjectAltName=IP:$address,IP:10.96.0.1"
	echo "test-token,test,test,system:masters" >/run/tokens.csv
	export KUBECONFIG=/run/kubeconfig KUBECACHEDIR=/run/kubecache
	{
		kubectl config set-cluster test "--server=https://$address:6443" --certificate-authority=$certificate --embed-certs
		kubectl config set-credentials test --token=test-token
		kubectl config set-context test --cluster=test --user=test
		kubectl config use-context test
	} >/dev/null

	start etcd --data-dir=/run/etcd
	start kube-apiserver --etcd-servers=http://localhost:2379 "--advertise-address=$address" \
		--service-cluster-ip-range=10.96.0.0/16 --authorization-mode=RBAC --token-auth-file=/run/tokens.csv \
		--tls-cert-file=$certificate --tls-private-key-file=$key --service-account-issuer=kubernetes \
		--service-account-key-file=$key --service-account-signing-key-file=$key
	await kubectl get --raw=/readyz
	start kube-scheduler --kubeconfig=$KUBECONFIG --leader-elect=false
	start kube-controller-manager --kubeconfig=$KUBECONFIG --leader-elect=false --root-ca-file=$certificate \
		--service-account-private-key-file=$key --flex-volume-plugin-dir=/run/volume-plugins
}

start_node() {
	install -D "$here/pods.conflist" /run/cni-config/pods.conflist
	install "$here/runtime.sh" /run/runtime.sh
	start containerd "--config=$here/containerd.toml"
	await ctr --namespace=k8s.io images import "$state/pause.tar"
	await ctr --namespace=k8s.io images import "$state/stele.tar"
	start kubelet --kubeconfig=$KUBECONFIG "--config=$here/kubelet.yaml" "--node-ip=$address" \
		--node-labels=topology.kubernetes.io/zone=zone-a
	start kube-proxy --kubeconfig=$KUBECONFIG --cluster-cidr=10.244.0.0/16 --conntrack-max-per-core=0 --oom-score-adj=0
	start coredns -conf "$here/Corefile"
	await kubectl wait --for=condition=Ready node/machine
	await getent hosts kubernetes.default.svc.cluster.local
}

separate_files
protect_kernel
create_network
start_control_plane
start_node
# The tests check this, so that they never run against the cluster in somebody's own kubeconfig.
export KUBERNETES_TEST_NODE=machine
"$@"
