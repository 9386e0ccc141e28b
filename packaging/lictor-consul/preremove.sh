#!/bin/sh
# Stops the agent before its program is removed, but not before an upgrade. The unit stays enabled, for Consul's package.
# The argument is "remove" with dpkg, and the number of versions that stay installed with rpm.
set -e
case $1 in
remove | 0)
	if [ -d /run/systemd/system ]; then
		# On Debian, policy-rc.d may forbid the stop, and deb-systemd-invoke asks it.
		invoke=$(command -v deb-systemd-invoke || echo systemctl)
		"$invoke" stop consul.service || echo "lictor-consul: systemd did not stop the agent" >&2
	fi
	;;
esac
