#!/bin/sh
# Creates the user and the folders if they are missing. An upgrade restarts the agent, but only if it runs Lictor already.
# The arguments are "configure" and the version before with dpkg, and the number of installed versions with rpm.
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
	[ -e /opt/consul ] || install -d -m 750 -o consul -g consul /opt/consul
	if [ ! -e /etc/consul.d ]; then
		install -m 640 -o consul -g consul -D /usr/share/lictor-consul/consul.hcl /etc/consul.d/consul.hcl
		install -m 640 -o consul -g consul /dev/null /etc/consul.d/consul.env
		install -d -m 750 -o consul -g consul /etc/consul.d
	fi
}

# runs_lictor looks for the path of a Go package in the running program. Root must not execute a file that the agent has chosen.
runs_lictor() {
	pid=$(systemctl show --property=MainPID consul.service)
	grep -qsF lictor/command "/proc/${pid#MainPID=}/exe"
}

# restart_without_leave also works with a unit that a role has written for Consul, and with systemd before 244.
restart_without_leave() {
	drop_in=/run/systemd/system/consul.service.d/zzz_upgrade.conf
	mkdir -p "${drop_in%/*}"
	printf '[Service]\nExecStop=\nKillMode=process\nKillSignal=SIGQUIT\nRestartKillSignal=SIGQUIT\n' >"$drop_in"
	systemctl daemon-reload
	# On Debian, policy-rc.d may forbid the restart, and deb-systemd-invoke asks it.
	invoke=$(command -v deb-systemd-invoke || echo systemctl)
	"$invoke" try-restart consul.service ||
		echo "lictor-consul: the new version did not start. See: journalctl -u consul" >&2
	rm "$drop_in"
}

add_user
case "$1 $2" in
"configure " | "1 ")
	add_folders
	cat <<-END
		lictor-consul is installed. The next start of the service consul runs Lictor.
		  In a running Consul cluster, this says when and how to restart it: lictor takeover
		  On a new machine, edit /etc/consul.d/consul.hcl, and run: ${SUDO_USER:+sudo }systemctl enable --now consul
	END
	;;
configure* | [2-9]*)
	if [ -d /run/systemd/system ] && runs_lictor; then
		restart_without_leave
	fi
	;;
esac
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi
