#!/usr/bin/env bash
# Installs lictor-consul over a stand-in for Consul's package, in which the real Consul runs, takes that agent over, and goes back.
# It types the commands of the guide and of "lictor takeover". Each case has a network and a copy of this machine's root, which are
# thrown away. It needs root, apt, rpm, systemctl and unzip, and dnf for the .rpm.
#
#   packaging/test-consul-package.sh dist /path/to/consul
set -euo pipefail
umask 022

fail() { echo "FAIL: $*" >&2; tail -n 25 /test/*.log >&2 || true; exit 1; }

# step runs a command. Then it compares the signals and starts of the agent with the first argument.
step() {
	: >events
	"${@:2}" </dev/null >step.log 2>&1 || fail "${*:2}"
	[ "$(xargs <events)" = "$1" ] || fail "${*:2}: the agent has seen \"$(xargs <events)\", not \"$1\""
}

await() {
	local deadline=$((SECONDS + 120))
	until "$@" >await.log 2>&1; do
		((SECONDS < deadline)) || fail "waiting for: $*"
		sleep .2
	done
}

sudo() { "$@"; }

# exchange installs a package with the line of the guide that ends in a text.
exchange() {
	local line
	line=$(grep -ho "sudo env .* $manager install .*$2" moving-by-hand.md rollback.md)
	eval "${line% *} -y ./$1.$format"
}
to_lictor() { exchange lictor-consul "\.$format"; }
to_consul() { exchange consul VERSION; }

upgrade() {
	local package=${1:-lictor-consul}.$format
	if [ "$format" = deb ]; then dpkg --install "$package"; else rpm --upgrade --replacepkgs "$package"; fi
}

# machine prints what no exchange of the packages may change. rpm leaves Consul's samples as .rpmnew, which no agent reads.
machine() {
	id consul
	stat -c '%n %a %u:%g' /etc/consul.d /opt/consul
	find /etc/systemd/system -name consul.service -printf '%p %l\n' # the links that enable the unit
	find /etc/consul.d /opt/consul/node-id -type f ! -name '*.rpmnew' ! -name '*.dpkg-dist' -printf '%p %m %U:%G\n' -exec sha256sum {} \; | sort
}
unchanged() { machine | diff before - || fail "$1 has changed the machine"; }

start_agent() {
	cat >/etc/consul.d/agent.hcl <<-END
		data_dir = "/opt/consul"
		server = true
		bootstrap = true
		bind_addr = "127.0.0.1"
		disable_update_check = true
		performance { raft_multiplier = 1 }
	END
	chown consul: /etc/consul.d/agent.hcl
	step "" systemctl enable consul
	step start systemctl start consul
	await consul kv put kept yes
}

# over_consul replaces the package of a running Consul, whose configuration files are unchanged, changed or deleted.
over_consul() {
	step "" "$manager" install -y "./consul.$format"
	case $1 in
	changed) echo '# My line' | tee -a /etc/consul.d/consul.{hcl,env} >/dev/null && chmod 600 /etc/consul.d/consul.hcl ;;
	deleted) rm /etc/consul.d/consul.{hcl,env} ;;
	esac
	start_agent
	machine >before
	step "" to_lictor
	unchanged "the installation"
	step "" consul members
}

# guided starts lictor takeover, and sets restart to the first commands that it prints for systemd.
guided() {
	: >takeover.log
	lictor takeover "$@" </dev/null >takeover.log 2>&1 &
	await grep 'Waiting until it is back' takeover.log
	grep -q 'lictor-consul package' takeover.log || fail "takeover does not name the package"
	restart=$(awk '/^  printf/ { found = 1 } found && !/^  / { exit } found' takeover.log)
}

there_and_back() {
	over_consul "$1"
	step "" upgrade # Consul still runs
	step "" systemctl daemon-reload
	step "" systemctl reload consul
	step "" lictor takeover -rehearse
	guided
	step "SIGKILL start" eval "$restart"
	await grep 'All servers run Lictor' takeover.log
	step "" upgrade
	await consul kv get kept
	unchanged "the upgrade"

	guided -back
	step "" to_consul
	step "SIGQUIT start" eval "$restart"
	await grep 'All servers run Consul again' takeover.log
	await consul kv get kept
	[ "$format" = rpm ] || step "" apt purge -y lictor-consul
	unchanged "the way back"
	! find /usr/{bin,share,share/doc} -maxdepth 1 -name 'lictor*' | grep . || fail "these files are left"
	[ -z "$(dpkg-divert --list '/etc/consul.d/*')" ] || fail "a diversion is left"
}

only_the_packages() {
	over_consul "$1"
	step "" to_consul
	[ "$format $1" != "rpm deleted" ] || rm /etc/consul.d/consul.{hcl,env} # as the guide says
	unchanged "the way back"
}

# stopped_agent exchanges the packages while no process keeps the user from being deleted. The argument is enable or disable.
stopped_agent() {
	step "" "$manager" install -y "./consul.$format"
	step "" usermod --append --groups adm,daemon --home /srv/consul --shell /bin/false consul
	step "" systemctl "$1" consul
	install -o consul -g consul /dev/null /opt/consul/node-id
	chown root: /opt/consul # so the user's numbers cannot come from this folder
	machine >before
	step "" to_lictor
	unchanged "the installation"
	[[ $(getent passwd consul) = *:/srv/consul:/bin/false ]] || fail "the user has another home or shell"
	! grep 'is not enabled' step.log || fail "the package warns about a unit that it has left as it was"
	step "" upgrade
	unchanged "the upgrade"
	step "" to_consul
	chown root: /opt/consul
	unchanged "the way back"

	# Nothing of the first exchange may decide the second one.
	step "" systemctl "$([ "$1" = enable ] && echo disable || echo enable)" consul
	machine >before
	step "" to_lictor
	unchanged "the second installation"
}

purge_of_consul() {
	over_consul changed
	[ "$1" = running ] || step SIGTERM systemctl stop consul # only then can the user be deleted
	step "" apt purge -y consul
	unchanged "the purge"
	step "" to_consul
	unchanged "the way back"
}

# Without the variables of the guide, Consul's package stops its agent, and its .deb disables the unit. Nothing else may happen.
without_the_guide() {
	step "" "$manager" install -y "./consul.$format"
	start_agent
	machine >before
	step SIGTERM "$@" "./lictor-consul.$format"
	if [ "$format" = deb ]; then
		grep -q 'is not enabled' step.log || fail "the package does not say that the unit is disabled"
		step "" systemctl enable consul
	fi
	unchanged "the installation"
}

new_machine() {
	step "" "$manager" install -y "./lictor-consul.$format"
	[ "$(stat -c '%a %U' /etc/consul.d{,/consul.hcl,/consul.env} /opt/consul | xargs)" = "750 consul 640 consul 640 consul 750 consul" ] ||
		fail "wrong modes or owners"
	step "" ls /usr/share/doc/{lictor/{THIRD-PARTY-LICENSES,lictor.cdx.json},lictor-consul/copyright}
	unzip -p lictor-consul.zip consul | cmp - /usr/bin/consul
	if command -v systemd-analyze >/dev/null; then
		step "" systemd-analyze verify --man=no consul.service
		! grep consul step.log || fail "systemd-analyze verify has objections"
	fi
	start_agent
	step "" systemctl reload consul
	step "SIGQUIT start" systemctl restart consul
	await consul kv get kept
	step "" upgrade
	[ -z "$(dpkg-divert --list '/etc/consul.d/*')" ] || fail "a file is diverted, although Consul's package is not there"
	provides=$(if [ "$format" = deb ]; then dpkg-deb --field lictor-consul.deb Provides; else rpm -q --provides lictor-consul; fi)
	[[ $provides = *"= $(consul version | sed -n '1s/^Consul v\([0-9.]*\).*/\1/p')"* ]] || fail "the package provides $provides"
	machine >before
	step SIGTERM "$manager" remove -y lictor-consul
	unchanged "the removal"
	rm -r /opt/consul && mkdir -p /opt/consul/lost+found
	step "" "$manager" install -y "./lictor-consul.$format"
	[ "$(stat -c %U /opt/consul)" = consul ] || fail "the agent cannot write to a new disk"
}

over_both_packages() {
	step "" "$manager" install -y "./lictor.$format"
	over_consul changed
	[ /usr/bin/lictor -ef /usr/bin/consul ] || fail "lictor and consul are different programs"
}

# commands_under prints the shell commands in a section of a guide.
commands_under() { awk -v title="## $2" '/^## / { here = $0 == title } here && /^```/ { code = !code; next } here && code' "$1"; }

# beside_consul runs Lictor in the unit of Consul's package, and then takes the last step of the guide.
beside_consul() {
	step "" "$manager" install -y "./consul.$format" "./lictor.$format"
	start_agent
	step "SIGKILL start" eval "$(commands_under moving-by-hand.md 'With Lictor installed beside Consul')"
	await consul kv get kept
	step "" upgrade lictor
	grep -q 'systemctl restart consul' step.log || fail "the upgrade does not say that the old version still runs"
	machine >before
	last_step=$(commands_under moving.md 'Replace the package')
	step "" eval "$(grep " $manager install" <<<"$last_step" | sed "s/\.\/lictor-consul_\*/-y .\/lictor-consul/")"
	step "" eval "$(tail -n 1 <<<"$last_step")"
	[ "$format" = rpm ] || step "" apt purge -y consul lictor
	unchanged "the last step"
	step "SIGQUIT start" systemctl restart consul
	await consul kv get kept
	grep -qa '^/usr/bin/consul' "/proc/$(cat pid)/cmdline" || fail "the unit does not start the program of lictor-consul"
}

# prepare_copy keeps the package managers away from the repositories and habits of this machine.
prepare_copy() {
	rm -rf /usr/sbin/policy-rc.d /etc/dpkg/dpkg.cfg.d/* /etc/apt/sources.list* /etc/yum.repos.d /var/lib/man-db/auto-update \
		/etc/consul.d /opt/consul
	mkdir -p /run/systemd/system
	install -D /bin/systemctl real/systemctl
	install systemctl /bin/systemctl
	install -m 666 /dev/null agent.log
	manager=apt
	if [ "$format" = rpm ]; then
		manager=dnf
		rpm --install base.rpm 2>step.log
	fi
}

# in_copy runs a command in the folder /test of a copy of the root. What it writes goes to memory.
in_copy() {
	unshare --mount --net --pid --kill-child bash -ec '
		ip link set lo up
		mount -t tmpfs tmpfs copy
		mkdir copy/{changes,internal,root}
		mount -t overlay overlay -o lowerdir=/,upperdir=copy/changes,workdir=copy/internal copy/root
		mount --rbind /dev copy/root/dev
		mount -t proc proc copy/root/proc
		cp -r test copy/root/
		exec chroot copy/root env --chdir=/test PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"' - "$@"
}

if [ "$1" = -case ]; then
	format=$2
	prepare_copy
	"${@:3}"
	exit
fi

run() { echo "$*"; in_copy ./test-consul-package.sh -case "$@"; }

packaging=$(dirname "$(realpath "$0")") dist=$(realpath "$1") consul=$(realpath "$2") work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir copy test
cp "$packaging"/{test-consul-package.sh,lictor-consul/testdata/systemctl,../docs/guides/{moving,moving-by-hand,rollback}.md} test/
for file in lictor.{deb,rpm} lictor-consul.{deb,rpm,zip}; do cp "$dist/${file%.*}"_*."${file#*.}" "test/$file"; done
(cd test && HOME=$work "$packaging/lictor-consul/testdata/stand-ins.sh" "$consul") >log 2>&1 || fail "$(cat log)"

[[ $(unzip -Z1 test/lictor-consul.zip) = consul && $(unzip -Z test/lictor-consul.zip consul) = -rwxr-xr-x* ]] ||
	fail "the zip must have the program consul and nothing else"
for format in deb rpm; do
	if [ $format = rpm ] && ! command -v dnf >/dev/null; then
		echo "SKIPPED: there is no program dnf on this machine: the .rpm of lictor-consul is not tested."
		continue
	fi
	run $format new_machine
	run $format there_and_back changed
	run $format only_the_packages unchanged
	run $format only_the_packages deleted
	run $format stopped_agent enable
	run $format stopped_agent disable
	run $format over_both_packages
	run $format beside_consul
	[ $format = deb ] || run rpm without_the_guide dnf install -y --allowerasing
done
run deb purge_of_consul running
run deb purge_of_consul stopped
run deb without_the_guide dpkg --install
run deb without_the_guide apt install -y --purge
if command -v lintian >/dev/null; then
	lintian --allow-root --fail-on error,warning test/lictor-consul.deb || fail "lintian has objections"
fi
echo "lictor-consul replaces Consul's package, and the way back works."
