#!/usr/bin/env bash
# Installs, upgrades, removes and purges a .deb, and checks what each step leaves behind. Then it
# does the same with an .rpm, if the machine has the program rpm. All this happens in a copy of
# this machine's root that is thrown away. It needs root, and a machine with dpkg. It also asks
# lintian about the .deb, and checks the name of the container image.
#
#   packaging/test-packages.sh dist/lictor_0.1.0_linux_amd64.{deb,rpm,oci.tar}
set -euo pipefail

package=$(realpath "$1") rpm=$(realpath "$2") image=$(realpath "$3")
if [ "${ISOLATED:-}" != yes ]; then
	# The mounts below are in a namespace of their own, and end with it.
	exec env ISOLATED=yes unshare --mount "$0" "$package" "$rpm" "$image"
fi

# The copy is an overlay: what the test writes goes to memory.
work=$(mktemp -d)
mount -t tmpfs tmpfs "$work"
mkdir "$work"/{changes,internal,root}
mount -t overlay overlay -o "lowerdir=/,upperdir=$work/changes,workdir=$work/internal" "$work/root"
root=$work/root
mkdir -p "$root/run/systemd/system" "$root/test"
trap 'umount "$root" "$work"; rmdir "$work"' EXIT

# A systemctl that writes down how it was called. For "reload", it runs the command of the unit as
# systemd.service(5) says: without a shell, and $NAME is expanded only as a word of its own.
rm -f "$root/bin/systemctl"
cat >"$root/bin/systemctl" <<'END'
#!/bin/bash
case $1 in
show) exec echo MainPID=7 ;;
daemon-reload) cat /usr/lib/systemd/system/lictor.service /run/systemd/system/lictor.service.d/*.conf >/test/loaded 2>/dev/null ;;
try-restart) cp /test/loaded /test/restarted ;;
esac
echo "$*" >>/test/calls
if [ "$1" = reload ]; then
	line=$(sed -n 's/^ExecReload=//p' "/usr/lib/systemd/system/$2")
	read -ra words <<<"$line"
	for i in "${!words[@]}"; do
		[ "${words[i]}" != '$MAINPID' ] || words[i]=$MAINPID
		words[i]=${words[i]//'${MAINPID}'/$MAINPID}
	done
	exec "${words[@]}"
fi
END
chmod 755 "$root/bin/systemctl"

rm -f "$root/usr/sbin/policy-rc.d" # images of containers have one
rm -f "$root"/etc/dpkg/dpkg.cfg.d/* # and some leave out all documents
enabled=/etc/systemd/system/multi-user.target.wants/lictor.service

fail() { echo "FAIL: $*" >&2; exit 1; }

# step runs a command in the copy. Then it compares the calls of systemctl with the first argument.
step() {
	local want=$1
	shift
	echo "$*"
	rm -f "$root/test/calls"
	chroot "$root" "$@" </dev/null >"$root/test/log" 2>&1 || { cat "$root/test/log" >&2; fail "$*"; }
	local got
	got=$(grep -v '^daemon-reload$' "$root/test/calls" || true)
	[ "$got" = "$want" ] || fail "systemctl was called with \"$got\", not \"$want\""
}

# signal prints the last value of a setting in the unit: as it is loaded, or as it was when the agent was restarted.
signal() { sed -n "s/^$1=//p" "$root/test/$2" | tail -n 1; }

# upgrades installs a package over each kind of running agent, and checks which signal restarts the agent.
upgrades() {
	local version open setting want
	mkdir -p "$root/proc/7/fd"
	while read -r version open setting want; do
		[ "$version" = this ] || sed -i '/^RestartKillSignal=/d' "$root/usr/lib/systemd/system/lictor.service"
		ln -sfn "/var/lib/lictor/$open" "$root/proc/7/fd/3"
		echo "$setting = true" >"$root/etc/lictor.d/more.hcl"
		step "try-restart lictor.service" "$@"
		[ "$(signal KillSignal restarted) $(signal RestartKillSignal restarted)" = "$want $want" ] ||
			fail "$version version with $open and $setting is not restarted with $want"
		[ "$(signal KillSignal loaded),$(signal RestartKillSignal loaded)" = ,SIGQUIT ] || fail "the signal of the upgrade has stayed"
	done <<-END
		this    serf/local.snapshot  enable_syslog       SIGQUIT
		this    raft/wal/wal-meta.db leave_on_terminate  SIGQUIT
		earlier serf/local.snapshot  enable_syslog       SIGKILL
		earlier raft/wal/wal-meta.db enable_syslog       SIGTERM
		earlier raft/wal/wal-meta.db leave_on_terminate  SIGKILL
	END
	rm "$root/etc/lictor.d/more.hcl"
}

# owned checks the mode and the owner of a file.
owned() {
	local got
	got=$(chroot "$root" stat -c '%a %U:%G' "$1")
	[ "$got" = "$2" ] || fail "$1 is $got, not $2"
}

# unit_works checks the installed unit. Its reload must reach the main process, which here has no local RPC and ends at the signal.
unit_works() {
	local main status=0 complaints
	env --default-signal=HUP sleep 60 &
	main=$!
	{
		chroot "$root" env MAINPID=$main LICTOR_RPC_ADDR=unix:///test/none systemctl reload lictor.service || kill $main
		wait $main || status=$?
	} >"$root/test/reload" 2>&1
	[ $status = 129 ] || fail "systemctl reload has not sent SIGHUP to the main process: $(cat "$root/test/reload")"
	if ! command -v systemd-analyze >/dev/null; then
		echo "There is no program systemd-analyze on this machine: the unit is not verified."
		return
	fi
	# A line that systemd ignores is only a warning.
	complaints=$(systemd-analyze verify --root="$root" --man=no lictor.service 2>&1) || fail "systemd-analyze verify: $complaints"
	! grep 'lictor\.service' <<<"$complaints" || fail "systemd-analyze verify has objections"
}

# installed checks what a package has installed.
installed() {
	owned /etc/lictor.d "750 root:lictor"
	owned /etc/lictor.d/lictor.hcl "640 root:lictor"
	owned /var/lib/lictor "700 lictor:lictor"
	owned /var/lib/lictor-backups "700 lictor:lictor"
	chroot "$root" setpriv --reuid=lictor --regid=lictor --clear-groups lictor validate -partial /etc/lictor.d
	unit_works
	local file page section variable
	for file in README.md manual.md guides/servers.md reference/cli.md monitoring/alerts.yml monitoring/dashboard.json; do
		owned "/usr/share/doc/lictor/$file" "644 root:root"
	done
	grep -q '^  go mod download -json github.com/hashicorp/raft@v' "$root/usr/share/doc/lictor/THIRD-PARTY-LICENSES" ||
		fail "THIRD-PARTY-LICENSES does not say how to get the source of Raft"
	grep -q "$(sha256sum <"$root/usr/bin/lictor" | cut -c-64)" "$root/usr/share/doc/lictor/lictor.cdx.json" ||
		fail "the bill of materials is not that of the program"
	grep -q '](manual.md' "$root/usr/share/doc/lictor/README.md" || fail "the README has no link to the installed guides"
	page=$(zcat "$root/usr/share/man/man1/lictor.1.gz")
	for section in SYNOPSIS ENVIRONMENT FILES "SEE ALSO"; do
		grep -qx ".SH $section" <<<"$page" || fail "the manual page has no $section"
	done
	for variable in $(grep -o 'LICTOR_[A-Z_]\+' <<<"$page" | sort -u); do
		grep -q "^\.BR\? .*\b$variable\b" <<<"$page" || fail "a help text has $variable, and ENVIRONMENT in files/lictor.1.in does not"
	done
}

# next_steps checks whether the last step has printed how to start the agent. It must do that only
# after the first installation.
next_steps() {
	local got=no
	grep -q 'systemctl enable --now lictor$' "$root/test/log" && got=yes
	[ "$got" = "$1" ] || fail "the package has printed the next steps: $got, not $1"
}

if command -v lintian >/dev/null; then
	lintian --allow-root --fail-on error,warning "$package" || fail "lintian has objections"
else
	echo "There is no program lintian on this machine: it is not asked."
fi
for index in index.json manifest.json; do
	grep -Eq '("io.containerd.image.name":|"RepoTags":\[)"localhost/lictor:[0-9]' <<<"$(tar -xOf "$image" $index)" || fail "$index does not name the image"
done

# The next version of the package has another sample configuration too.
cp "$package" "$root/test/old.deb"
dpkg-deb -R "$package" "$work/next"
sed -i 's/^Version: .*/Version: 999/' "$work/next/DEBIAN/control"
echo '# A new line' >>"$work/next/etc/lictor.d/lictor.hcl"
dpkg-deb -Znone -b "$work/next" "$root/test/new.deb" >/dev/null

chroot "$root" dpkg --purge lictor 2>/dev/null || true
step "try-restart lictor.service" env SUDO_USER=admin dpkg --install /test/old.deb
next_steps yes
grep -q ': sudo lictor validate /etc/lictor.d$' "$root/test/log" || fail "a user who installs with sudo cannot run the printed commands"
installed

echo '# My line' >>"$root/etc/lictor.d/lictor.hcl"
echo secret >"$root/etc/lictor.d/key.pem"
echo state >"$root/var/lib/lictor/state"
chmod 600 "$root/etc/lictor.d/lictor.hcl"
[ ! -L "$root$enabled" ] || fail "the package has enabled the agent"
mkdir -p "$root${enabled%/*}"
ln -s /usr/lib/systemd/system/lictor.service "$root$enabled"
step "try-restart lictor.service" dpkg --force-confold --install /test/new.deb
next_steps no
owned /etc/lictor.d "750 root:lictor"
owned /etc/lictor.d/lictor.hcl "600 root:lictor"
owned /var/lib/lictor "700 lictor:lictor"
[ -L "$root$enabled" ] || fail "the upgrade has disabled the agent"
grep -q '^# My line$' "$root/etc/lictor.d/lictor.hcl" || fail "the upgrade changed the configuration"
[ -e "$root/etc/lictor.d/lictor.hcl.dpkg-dist" ] || fail "the upgrade did not leave its new sample configuration"
upgrades dpkg --force-confold --install /test/new.deb

step "stop lictor.service" dpkg --remove lictor
[ ! -L "$root$enabled" ] || fail "the agent is still enabled"
[ ! -e "$root/usr/bin/lictor" ] || fail "the program is still there"
grep -q '^# My line$' "$root/etc/lictor.d/lictor.hcl" || fail "the removal changed the configuration"

step "" dpkg --purge lictor
[ ! -e "$root/etc/lictor.d" ] || fail "the purge left the configuration"
[ -e "$root/var/lib/lictor/state" ] || fail "the purge deleted the state"
left=$(cd "$work/changes" && find usr etc -name '*lictor*')
[ -z "$left" ] || fail "these files are left: $left"

# An administrator forbids packages to start and stop services.
printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
chmod 755 "$root/usr/sbin/policy-rc.d"
step "" dpkg --install /test/old.deb
step "" dpkg --install /test/new.deb
step "" dpkg --purge lictor
rm "$root/usr/sbin/policy-rc.d"
echo "The .deb is installed, upgraded, removed and purged correctly."

if ! command -v rpm >/dev/null; then
	echo "SKIPPED: there is no program rpm on this machine: the .rpm is not tested."
	exit
fi
cp "$rpm" "$root/test/lictor.rpm"
rm -rf "$root/var/lib/lictor"
chroot "$root" userdel lictor
# On Debian, no package of rpm's own provides useradd.
step "try-restart lictor.service" rpm --install --nodeps /test/lictor.rpm
next_steps yes
installed
upgrades rpm --upgrade --replacepkgs --nodeps /test/lictor.rpm
echo '# My line' >>"$root/etc/lictor.d/lictor.hcl"
echo state >"$root/var/lib/lictor/state"
step $'disable lictor.service\nstop lictor.service' rpm --erase lictor
[ ! -e "$root/usr/share/doc/lictor" ] || fail "the documents are still there"
[ ! -e "$root/usr/bin/lictor" ] || fail "the program is still there"
grep -q '^# My line$' "$root/etc/lictor.d/lictor.hcl.rpmsave" || fail "the removal deleted the configuration"
[ -e "$root/var/lib/lictor/state" ] || fail "the removal deleted the state"
echo "The .rpm is installed, upgraded and removed correctly."
