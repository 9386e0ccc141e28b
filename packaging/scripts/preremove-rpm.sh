#!/bin/sh
# Stops the agent before its program is removed, but not before an upgrade. The argument is the
# number of versions that stay installed.
set -e
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
	systemctl disable lictor.service || echo "lictor: systemd did not disable the agent" >&2
	systemctl stop lictor.service || echo "lictor: systemd did not stop the agent" >&2
fi
