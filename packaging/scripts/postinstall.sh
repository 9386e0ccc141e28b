#!/bin/sh
# Restarts the agent after an upgrade. try-restart does nothing if the agent does not run:
# after the first installation, it has no configuration yet. Then this says what to do next.
# The arguments are "configure" and the version before with dpkg, and the number of installed
# versions with rpm.
set -e

# protect gives a file its mode and its owner, unless an administrator has chosen them.
protect() {
	if [ -e "$3" ] && ! dpkg-statoverride --list "$3" >/dev/null; then
		case $(stat -c '%a %U:%G' "$3") in
		"755 root:root" | "644 root:root") chmod "$1" "$3" && chown "$2" "$3" ;;
		esac
	fi
}

if [ "$1" = configure ]; then
	# All files of a .deb belong to root, and everybody may read them.
	protect 750 root:lictor /etc/lictor.d
	protect 640 root:lictor /etc/lictor.d/lictor.hcl
	protect 700 lictor:lictor /var/lib/lictor
	protect 700 lictor:lictor /var/lib/lictor-backups
	# This enables nothing. It notes which links to delete when the package is removed.
	deb-systemd-helper update-state lictor.service || true
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
	# On Debian, policy-rc.d may forbid the restart, and deb-systemd-invoke asks it.
	invoke=$(command -v deb-systemd-invoke || echo systemctl)
	"$invoke" try-restart lictor.service ||
		echo "lictor: the new version did not start. See: journalctl -u lictor" >&2
	# preinstall.sh has chosen the signal for this one restart.
	rm -f /run/systemd/system/lictor.service.d/zzz_upgrade.conf
	systemctl daemon-reload
fi
sudo=${SUDO_USER:+sudo }
case "$1 $2" in
"configure " | "1 ")
	# Only root and the user lictor may read the configuration.
	cat <<-END
		lictor is installed. To start the agent:
		  1. Edit /etc/lictor.d/lictor.hcl, and check it: ${sudo}lictor validate /etc/lictor.d
		  2. Start it now and at each boot: ${sudo}systemctl enable --now lictor
	END
	;;
*)
	if grep -rqs '^ExecStart=.*lictor' /etc/systemd/system/consul.service /etc/systemd/system/consul.service.d; then
		cat <<-END
			lictor: consul.service starts Lictor, and was not restarted. To run this version: ${sudo}systemctl restart consul
			  Removing the package consul would stop that agent. To replace that package, see /usr/share/doc/lictor/guides/moving.md
		END
	fi
	;;
esac
