#!/bin/sh
# Ends the diversions of preinstall-deb.sh. Even a purge leaves the configuration, the data and the user, because Consul may
# be using them again.
set -e
case $1 in
remove | abort-install)
	for file in /etc/consul.d/consul.hcl /etc/consul.d/consul.env; do
		if [ "$(dpkg-divert --listpackage "$file")" = lictor-consul ]; then
			dpkg-divert --quiet --package lictor-consul --no-rename --remove "$file"
		fi
	done
	;;
purge) echo "lictor-consul: /etc/consul.d and /opt/consul are not deleted" ;;
esac
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
