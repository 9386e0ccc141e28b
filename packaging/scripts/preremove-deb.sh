#!/bin/sh
# Stops the agent before its program is removed, but not before an upgrade.
set -e
if [ "$1" = remove ]; then
	deb-systemd-helper disable lictor.service || echo "lictor: the agent was not disabled" >&2
	if [ -d /run/systemd/system ]; then
		# policy-rc.d may forbid the stop, and deb-systemd-invoke asks it.
		deb-systemd-invoke stop lictor.service || echo "lictor: systemd did not stop the agent" >&2
	fi
fi
