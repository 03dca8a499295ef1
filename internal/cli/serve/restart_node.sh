# Restarts the node of this machine for `stele init restart`, and waits until its replicas have caught up. It runs as root.
# $1 is the longest wait in seconds. $2 is a deb or rpm package to install first, or is empty.
set -eu

case $2 in
*.deb) dpkg --force-confold --install "$2" ;;
*.rpm) rpm --upgrade --replacepkgs --oldpackage "$2" ;;
esac

systemctl restart stele
process=$(systemctl show --property MainPID stele)
deadline=$(($(date +%s) + $1))
until state=$(stele ready --config /etc/stele/server.properties --in-sync 2>&1); do
	# systemd starts a node again that has failed, so only the process ID shows a crash.
	if [ "$process" = MainPID=0 ] || [ "$process" != "$(systemctl show --property MainPID stele)" ]; then
		echo "The node has exited. For its log, run on $(uname -n): journalctl --unit stele"
		exit 1
	fi
	if [ "$(date +%s)" -ge $deadline ]; then
		echo "The wait is over; $state"
		exit 1
	fi
	sleep 1
done
