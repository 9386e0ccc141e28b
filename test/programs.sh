#!/bin/sh
# Checks that this machine has the programs and rights without which tests of make test-all would skip themselves.
#
#	test/programs.sh            names the Debian packages that are missing, and fails if there are any
#	test/programs.sh -install   installs them, which needs root
set -eu
PATH=$PATH:/usr/sbin:/sbin

missing=
for pair in bindfs:bindfs buildah:buildah busybox:busybox-static chromium:chromium curl:curl dig:bind9-dnsutils gcc:build-essential \
	dnf:dnf dnsmasq:dnsmasq-base git:git gpg:gnupg gpgv:gpgv haproxy:haproxy ip:iproute2 lintian:lintian nft:nftables \
	named:bind9 nginx:nginx prometheus:prometheus rpm:rpm runc:runc strace:strace systemd-analyze:systemd unbound:unbound unzip:unzip zsh:zsh; do
	command -v "${pair%:*}" >/dev/null || missing="$missing ${pair#*:}"
done
if [ -n "$missing" ] && [ "${1:-}" = -install ]; then
	apt-get update -qq
	# shellcheck disable=SC2086 # the names of packages
	DEBIAN_FRONTEND=noninteractive apt-get install -qqy --no-install-recommends $missing
elif [ -n "$missing" ]; then
	echo "Some tests skip themselves without these Debian packages:$missing" >&2
	echo "To install them: sudo test/programs.sh -install" >&2
	exit 1
fi

if [ "$(id -u)" != 0 ] || ! unshare --map-root-user --net nft 'add table bridge try'; then
	echo "Some tests skip themselves unless they run as root, on a kernel with user namespaces, network namespaces and nftables." >&2
	exit 1
fi
echo "This machine has what the tests need."
