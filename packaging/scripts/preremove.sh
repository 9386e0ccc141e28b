#!/bin/sh
# Stops the agent before its program is removed, but not before an upgrade. The first
# argument is "remove" or "upgrade" with dpkg, and 0 or 1 with rpm.
set -e
case "$1" in
remove | 0)
	if [ -d /run/systemd/system ]; then
		systemctl disable lictor.service || echo "lictor: systemd did not disable the agent" >&2
		# On Debian, policy-rc.d may forbid the stop, and deb-systemd-invoke asks it.
		invoke=$(command -v deb-systemd-invoke || echo systemctl)
		"$invoke" stop lictor.service || echo "lictor: systemd did not stop the agent" >&2
	fi
	;;
esac
