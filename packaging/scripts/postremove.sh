#!/bin/sh
# With "apt purge", also deletes the keys and certificates in the configuration folder, which
# do not belong to the package. The state stays: on a server, it is the data of the cluster.
set -e
if [ "$1" = abort-upgrade ]; then
	rm -f /run/systemd/system/lictor.service.d/zzz_upgrade.conf # of preinstall.sh
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
if [ "$1" = purge ]; then
	deb-systemd-helper purge lictor.service || true
	rm -rf /etc/lictor.d
	if [ -d /var/lib/lictor ]; then
		echo "lictor: the agent's state and private keys are still in /var/lib/lictor"
	fi
	if [ -d /var/lib/lictor-backups ]; then
		echo "lictor: the backups are still in /var/lib/lictor-backups"
	fi
fi
