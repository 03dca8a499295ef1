#!/bin/sh
# Installs the node of this directory on a machine that has Stele's deb or rpm package, and starts its service.
#
#   install.sh [USER@]HOST    on that machine, over ssh
#   install.sh                on this machine
#
# The user must be root, or be allowed to use sudo. Run it again to install a renewed certificate or changed settings. It never
# restarts a running node, and never changes its data.
set -eu
umask 077

settings=/etc/stele/server.properties
# A copy of what this script last installed. It shows whether somebody has edited the settings on the machine since.
last_installed=/etc/stele/.installed.properties

fail() {
	echo "install.sh: $*" >&2
	exit 1
}

# value NAME FILE prints the value of a setting.
value() {
	sed -n "s/^$1 *= *//p" "$2" | tail -n 1 | tr -d '\r'
}

# identity FILE prints to which node a server.properties or a meta.properties belongs.
identity() {
	echo "node $(value node.id "$1") of cluster $(value cluster.id "$1")"
}

same() {
	[ "$(cksum <"$1")" = "$(cksum <"$2")" ]
}

# put FILE DESTINATION replaces a file atomically, because a running node reads its certificate every second.
put() {
	install -o stele -g stele -m 0600 "$1" "$2.new"
	sync "$2.new"
	mv "$2.new" "$2"
}

# hosts FILE... prints the hosts in the advertised listeners and the voters of some settings, one on each line.
hosts() {
	sed -n 's/^advertised.listeners *= *//p; s/^controller.quorum.voters *= *//p' "$@" | tr -d '\r[]' | tr ',' '\n' |
		sed 's,^.*://,,; s/^.*@//; s/:[0-9]*$//'
}

# check_host HOST fails for the machine of another node. The node would start there, but nobody could reach it at its address.
# A name that no node has is accepted, because ssh and the machine itself can know the machine by any name.
check_host() {
	host=$(echo "$1" | tr '[:upper:]' '[:lower:]')
	own=$(grep '^advertised.listeners' server.properties | hosts)
	if echo "$own" | grep -qxF "$host"; then return; fi
	# The other nodes' directories are missing if this one was copied.
	if hosts server.properties ../node-*/server.properties 2>/dev/null | grep -qxF "$host"; then
		fail "$1 is the machine of another node, and node $(value node.id server.properties) belongs on" \
			"$(echo "$own" | head -n 1). Nothing was changed."
	fi
}

install_over_ssh() {
	# Two connections, because sudo may need the standard input of the second to ask for a password.
	copy=$(tar -cf - install.sh server.properties $stores |
		ssh "$1" 'copy=$(mktemp -d) && tar -xmof - -C "$copy" && echo "$copy"') || fail "cannot copy the files to $1"
	copy=$(echo "$copy" | tail -n 1) # a login script may have printed something first
	terminal=-T
	if [ -t 0 ]; then terminal=-qt; fi
	exec ssh "$terminal" "$1" "trap 'rm -r $copy' EXIT; trap 'exit 1' HUP INT TERM; sh $copy/install.sh"
}

# directories prints the directories to which the node writes, one on each line.
directories() {
	{
		value log.dirs "$wanted" | tr ',' '\n'
		value metadata.log.dir "$wanted"
		value remote.log.storage.url "$wanted" | sed -n 's,^file://,,p'
	} | grep .
}

check_machine() {
	directories | while read -r directory; do
		# A volume that was just mounted belongs to root.
		if [ -d "$directory" ] && [ -z "$(ls -A "$directory" | grep -vx lost+found)" ] && mountpoint -q "$directory"; then
			chown stele: "$directory" 2>/dev/null || true
		fi
		# It is not created here: if a volume is not mounted, the records would end up on the wrong disk.
		su -s /bin/sh -c "test -w '$directory'" stele </dev/null ||
			fail "the user stele cannot write to $directory on $machine: create or mount it, and run: chown stele: $directory"
		owner=$directory/meta.properties
		if [ -e "$owner" ] && [ "$(identity "$owner")" != "$node" ]; then
			fail "$directory on $machine has the data of $(identity "$owner"), but this is $node. Nothing was changed." \
				"Use another machine; or, if nobody needs that data, stop the service stele and empty the directory."
		fi
	done
	if $was_running && [ "$(identity $settings)" != "$node" ]; then
		fail "$machine already runs another node. Nothing was changed. Use another machine, or stop the service stele."
	fi
}

install_settings() {
	if [ -e $settings ] && [ -e $last_installed ] && [ "$(identity $settings)" = "$node" ] && ! same "$wanted" $settings; then
		if same "$wanted" $last_installed; then
			echo "Kept $settings, which was edited on $machine. Make the same edits in the node's directory."
			return
		fi
		same $settings $last_installed ||
			fail "the certificate is installed, but the settings are not: they were also edited on $machine." \
				"Copy those edits to the node's directory, delete $last_installed on $machine, and run this again."
	fi
	if [ -e $settings ] && ! same "$wanted" $settings; then
		put $settings $settings.old
		if $was_running; then echo "The settings have changed, and apply when you restart the node."; fi
	fi
	put "$wanted" $settings
	put "$wanted" $last_installed

	# The service may write only to the directories that its unit lists. With the dash, it also starts without a failed disk.
	unit=/etc/systemd/system/stele.service.d
	install -d -m 0755 $unit
	{
		echo '[Service]'
		directories | sed 's/.*/ReadWritePaths="-&"/'
	} >$unit/directories.conf
	chmod 0644 $unit/directories.conf
	systemctl daemon-reload
}

# await_node waits until the node responds. It need not be ready, because a new cluster waits for its last voter.
await_node() {
	process=$(systemctl show --property MainPID stele)
	for _ in $(seq 30); do
		sleep 2
		state=$(stele ready --config $settings 2>&1) || true
		if [ "$process" = MainPID=0 ] || [ "$process" != "$(systemctl show --property MainPID stele)" ]; then break; fi
		case $state in
		*"connection refused"*) continue ;;
		ready) echo "Node $id runs on $machine, and is ready." ;;
		*"waiting for the other nodes"*) echo "Node $id runs on $machine, and waits for the other nodes." ;;
		*"has no vote"*) echo "Node $id runs on $machine, and waits to join the cluster." ;;
		*) echo "Node $id runs on $machine, but is not ready yet: ${state#*not ready: }" ;;
		esac
		return
	done
	journalctl --unit stele --lines 10 --no-pager --output cat >&2 || true
	fail "node $id is installed on $machine, but does not run. For its log, run there: journalctl --unit stele"
}

case "$#:${1-}" in
0: | 1:[!-]*) ;;
*) fail "usage: install.sh [USER@]HOST, or without an argument for this machine" ;;
esac
cd "$(dirname "$0")"
grep -q 'BEGIN CERTIFICATE-' node.pem ||
	fail "$PWD/node.pem has no certificate: have your CA sign node.csr, and append the certificate to node.pem"
# The CAs come first, because a running node rejects a certificate that it does not trust. Nodes that log in with a password, as
# in release 0.1.0, have no login.pem.
stores="ca.pem node.pem"
if [ -e login.pem ]; then stores="login-ca.pem login.pem $stores"; fi
if [ $# = 1 ]; then
	check_host "${1#*@}"
	install_over_ssh "$1"
fi

machine=$(uname -n)
check_host "$machine"
systemctl cat stele >/dev/null 2>&1 ||
	fail "$machine has no service stele: install the deb or rpm package there. Without systemd, copy the node's directory" \
		"to the machine, and run: stele serve --config server.properties"
if [ "$(id -u)" != 0 ]; then exec sudo sh ./install.sh; fi

wanted=$(mktemp)
trap 'rm "$wanted"' EXIT
sed '/^log.dirs/s,[$]{config.dir}/data,/var/lib/stele,' server.properties >"$wanted"
id=$(value node.id "$wanted")
node=$(identity "$wanted")
was_running=false
if systemctl is-active --quiet stele; then was_running=true; fi

check_machine
for store in $stores; do put "$store" "/etc/stele/$store"; done
install_settings
systemctl enable --quiet --now stele
sync -f /etc/stele # so that the node also returns after a power failure right now
await_node
