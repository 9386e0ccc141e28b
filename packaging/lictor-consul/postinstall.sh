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

# Removing Consul's .deb disables the unit before any script of this package runs. So the command of the guide passes the earlier
# state in LICTOR_UNIT_WAS.
enable_again() {
	if [ "${LICTOR_UNIT_WAS:-}" = enabled ]; then
		systemctl enable consul.service || true # the warning below reports a failure
	elif [ "${LICTOR_UNIT_WAS:-}" = disabled ] || [ ! -e /etc/consul.d ]; then
		return 0 # the operator wants it disabled, or the machine is new
	fi
	if ! systemctl is-enabled --quiet consul.service 2>/dev/null; then
		echo "lictor-consul: consul.service is not enabled, so no agent starts at the next boot."
		echo "  Consul's package disables the unit when it is removed. To enable it: ${SUDO_USER:+sudo }systemctl enable consul"
	fi
}

# rpm removes Consul's package after this script, which disables the unit and deletes the user. posttrans-rpm.sh restores both.
save_unit_and_user() {
	saved=/var/lib/rpm-state/lictor-consul
	mkdir -p $saved
	systemctl is-enabled consul.service >$saved/unit 2>/dev/null || true
	getent passwd consul >$saved/passwd
	getent group consul >$saved/group
	id --groups consul | tr ' ' , >$saved/groups
}

add_user
case $1 in
configure) enable_again ;;
1) save_unit_and_user ;; # the first installation with rpm
esac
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
