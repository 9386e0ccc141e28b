#!/bin/sh
# Creates the user and the folders if they are missing. It never restarts the agent: the operator, a role or
# "lictor takeover" decides when.
set -e

# A purge of Consul's package deletes the user. It then gets the numbers again that its data has.
add_user() {
	uid=$(find /opt/consul/ -maxdepth 0 -nouser -printf %U 2>/dev/null || true)
	gid=$(find /opt/consul/ -maxdepth 0 -nogroup -printf %G 2>/dev/null || true)
	getent group consul >/dev/null || groupadd --system ${gid:+--gid "$gid"} consul
	getent passwd consul >/dev/null || useradd --system ${uid:+--uid "$uid"} --gid consul --home-dir /etc/consul.d \
		--no-create-home --shell /usr/sbin/nologin consul
}

# The sample never goes into an existing folder, where its data_dir could override that of another file.
add_folders() {
	if [ ! -e /opt/consul ]; then
		install -d -m 750 -o consul -g consul /opt/consul
	elif [ -O /opt/consul ] && [ -z "$(ls -A --ignore=lost+found /opt/consul/)" ]; then
		chown consul:consul /opt/consul # a new disk
	fi
	if [ ! -e /etc/consul.d ]; then
		install -m 640 -o consul -g consul -D /usr/share/lictor-consul/consul.hcl /etc/consul.d/consul.hcl
		install -m 640 -o consul -g consul /dev/null /etc/consul.d/consul.env
		install -d -m 750 -o consul -g consul /etc/consul.d
	fi
}

add_user
if [ "$1" != triggered ]; then
	add_folders
	cat <<-END
		lictor-consul is installed, and has restarted nothing. The next start of /usr/bin/consul runs this version of Lictor.
		  In a running Consul cluster, this says when and how to restart it: lictor takeover
		  On a new machine, put the configuration into /etc/consul.d, and run: ${SUDO_USER:+sudo }systemctl enable --now consul
	END
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
