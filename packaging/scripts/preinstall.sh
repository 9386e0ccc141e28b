#!/bin/sh
# Files in the .rpm belong to the user lictor, so the user must exist before they are unpacked.
# Before an upgrade, this also chooses the signal for the restart.
set -e
getent group lictor >/dev/null || groupadd --system lictor
getent passwd lictor >/dev/null || useradd --system --gid lictor --home-dir /var/lib/lictor \
	--no-create-home --shell /usr/sbin/nologin lictor

# runs_as_server succeeds if the running agent has a Raft log open.
runs_as_server() {
	pid=$(systemctl show --property=MainPID lictor.service)
	find "/proc/${pid#MainPID=}/fd" -lname '*/raft/*' 2>/dev/null | grep -q .
}

# restart_signal prints the signal that stops the installed version without a leave. A version
# whose unit has no RestartKillSignal does not catch SIGQUIT, and would end with a stack dump. Its
# servers stay in the cluster at SIGTERM, and a leader hands over. Its clients stay only if killed.
restart_signal() {
	if grep -q '^RestartKillSignal=' "$unit"; then
		echo SIGQUIT
	elif runs_as_server && ! grep -Rqs '^[^#]*leave_on_terminate' /etc/lictor.d; then
		echo SIGTERM
	else
		echo SIGKILL
	fi
}

# postinstall.sh removes this drop-in after the restart. Its name makes systemd read it last.
# KillSignal is for systemd before 244.
unit=/usr/lib/systemd/system/lictor.service
if [ -d /run/systemd/system ] && [ -e "$unit" ]; then
	signal=$(restart_signal)
	mkdir -p /run/systemd/system/lictor.service.d
	printf '[Service]\nKillSignal=%s\nRestartKillSignal=%s\n' "$signal" "$signal" \
		>/run/systemd/system/lictor.service.d/zzz_upgrade.conf
fi
