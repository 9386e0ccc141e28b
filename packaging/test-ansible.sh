#!/usr/bin/env bash
# Runs the Ansible role against three servers, and checks which of them each run restarts. Each server is a copy of this
# machine's root that is thrown away, with a real agent and a stand-in for systemctl. The test has a network of its own.
# It needs root, dpkg, gpg, ansible-core and python3-apt, and takes several minutes.
#
#   packaging/test-ansible.sh bin/lictor
set -euo pipefail

program=$(realpath "$1") packaging=$(dirname "$(realpath "$0")")
if [ "${ISOLATED:-}" != yes ]; then
	# The mounts and the agents end with these namespaces.
	work=$(mktemp -d)
	trap 'rmdir "$work"' EXIT
	ISOLATED=yes work=$work unshare --mount --net --pid --kill-child --mount-proc "$0" "$program"
	exit
fi
ip link set lo up
mount -t tmpfs tmpfs "$work"
cd "$work"

# Two versions of a package that has only what the role needs. The program is linked into the servers.
arch=$(dpkg --print-architecture)
install -d -m 755 deb/{DEBIAN,etc/lictor.d,var/lib/lictor}
install "$packaging/scripts/preinstall.sh" deb/DEBIAN/preinst
install "$packaging/scripts/postinstall.sh" deb/DEBIAN/postinst
for version in 1 2; do
	printf 'Package: lictor\nVersion: %s\nArchitecture: all\nMaintainer: test\nDescription: test\n' $version >deb/DEBIAN/control
	dpkg-deb --build deb "lictor_${version}_linux_$arch.deb" >/dev/null
done
cp "$program" lictor

# The release is signed. Version 3 is changed afterwards.
export GNUPGHOME=$work/gnupg
mkdir -m 700 "$GNUPGHOME"
for name in release stranger; do
	gpg --batch --quiet --passphrase '' --quick-generate-key "$name@example.com" ed25519 sign
	gpg --armor --export "$name@example.com" >$name.asc
done
cp lictor_{2,3}"_linux_$arch.deb"
sha256sum lictor_*.deb >SHA256SUMS
gpg --batch --local-user release@example.com --detach-sign SHA256SUMS
cp lictor_{1,3}"_linux_$arch.deb"

cat >systemctl <<'END'
#!/bin/bash
runs() { kill -0 "$(cat /run/lictor.pid)"; } 2>/dev/null
stop() { while runs; do kill -KILL "$(cat /run/lictor.pid)"; sleep .1; done; }
start() {
	echo "$SERVER" >>"$work/started"
	setsid lictor agent -config-dir=/etc/lictor.d -bind="$IP" -client="$IP" -hcl='ports { rpc = -1 }' >>"$work/$SERVER.log" 2>&1 </dev/null &
	echo $! >/run/lictor.pid
	until lictor members >/dev/null 2>&1; do runs || exit 1; sleep .2; done
}
case $1 in
show) printf 'LoadState=loaded\nActiveState=%s\n' "$(runs && echo active || echo inactive)" ;;
is-enabled) echo enabled ;;
is-active) runs ;;
stop) stop ;;
start | restart) stop; start ;;
try-restart) if runs; then stop; start; fi ;;
esac
END
for i in 1 2 3; do
	root=$work/s$i/root
	mkdir -p s$i/{changes,internal,root}
	mount -t overlay overlay -o "lowerdir=/,upperdir=$work/s$i/changes,workdir=$work/s$i/internal" "$root"
	mkdir -p "$root/run/systemd/system" "$root$work"
	for shared in /dev /proc "$work"; do mount --rbind "$shared" "$root$shared"; done
	rm -rf "$root"/usr/bin/deb-systemd-invoke "$root"/var/lib/apt/lists/*_* "$root"/{etc/lictor.d,var/lib/lictor}
	install systemctl "$root/bin/systemctl"
	ln -sf "$work/lictor" "$root/usr/bin/lictor"
	# s1/run runs a command on s1. Ansible gets there through its Python.
	printf '#!/bin/sh\nSERVER=s%s IP=127.0.1.%s LICTOR_HTTP_ADDR=127.0.1.%s:8500 exec chroot %s "$@"\n' $i $i $i "$root" >s$i/run
	printf '#!/bin/sh\nexec %s /usr/bin/python3 "$@"\n' "$work/s$i/run" >s$i/python
	chmod +x s$i/{run,python}
done

echo '[lictor_servers]' >hosts.ini
add_server() { echo "s$1 ansible_host=127.0.1.$1 ansible_python_interpreter=$work/s$1/python" >>hosts.ini; }

# play runs the playbook. Its arguments are the name of the case, the expected starts and refusal, and flags.
play() {
	local want=$2 got
	echo "$1"
	shift 2
	: >started
	LC_ALL=C.UTF-8 ANSIBLE_HOME=$work/ansible ANSIBLE_REMOTE_TMP=$work/tmp ANSIBLE_PIPELINING=true ANSIBLE_GATHER_SUBSET=min \
		ansible-playbook -i hosts.ini -c local -e "ansible_become=false lictor_packages=$work lictor_version=1" \
		-e "lictor_signing_key=$work/release.asc" "$@" "$packaging/ansible/site.yml" </dev/null >log 2>&1 ||
		{ grep -Eom1 'cannot spare|is not signed|does not match' log || echo failed; } >>started
	got=$(xargs <started)
	[ "$got" = "$want" ] || { tail -n 30 s?.log log; echo "FAIL: got \"$got\", not \"$want\""; exit 1; } >&2
}

add_server 1
play "another key" "is not signed" -e "lictor_signing_key=$work/stranger.asc"
play "a changed package" "does not match" -e lictor_version=3
play "a first install, without a key" "s1" -e "lictor_found=true lictor_signing_key="
add_server 2
add_server 3
play "a single server restarts, and gets two more" "s1 s2 s3"
until s1/run lictor operator autopilot state | grep '^Failure Tolerance: *1' >/dev/null; do sleep 1; done
s3/run systemctl stop
until s1/run lictor operator autopilot state | grep '^Failure Tolerance: *0' >/dev/null; do sleep 1; done
play "an upgrade while a server is down" "cannot spare" -e "lictor_version=2 lictor_spare_seconds=5"
play "a new setting while a server is down" "cannot spare" -e "lictor_settings=#new lictor_spare_seconds=5"
play "the repair of that server" "s3"
play "an upgrade" "s1 s2 s3" -e lictor_version=2
s1/run systemctl stop
s1/run find /var/lib/lictor -mindepth 1 -delete
until s2/run lictor force-leave -prune s1 && ! s2/run lictor members | grep '^s1 ' >/dev/null; do sleep 1; done
play "the first server has lost its disk" "s1" -e lictor_version=2 --limit=s1
echo ok
