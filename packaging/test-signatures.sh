#!/usr/bin/env bash
# Makes a release with a key that is thrown away, and verifies it with the commands of the guide. They must refuse changed files,
# another key, and the unsigned release in dist/. It needs gpg, gpgv, rpm and ar.
#
#   packaging/test-signatures.sh linux/amd64 go run -C packaging . -maintainer 'NAME <ADDRESS>'
set -euo pipefail

guide=$PWD/docs/guides/install.md by_role=$PWD/packaging/ansible/roles/lictor/files/signed-sums.sh unsigned=$PWD/dist work=$(mktemp -d)
export GNUPGHOME=$work/gnupg
trap 'gpgconf --kill gpg-agent; rm -rf "$work"' EXIT
fail() { echo "FAIL: $*" >&2; exit 1; }

mkdir -m 700 "$GNUPGHOME"
head -c 18 /dev/urandom | base64 >"$work/passphrase"
printf 'pinentry-mode loopback\npassphrase-file %s\n' "$work/passphrase" >"$GNUPGHOME/gpg.conf"
for name in release stranger; do
	gpg --batch --quiet --quick-generate-key "$name@example.com" rsa2048 sign
	gpg --armor --export "$name@example.com" >"$work/$name.asc"
done
"${@:2}" -out "$work/signed" -signing-key release@example.com "$1"
cp "$work/release.asc" "$work/signed/lictor.asc"

# The guide's rpm gets a database of its own.
rpm() { command rpm --dbpath="$PWD/rpmdb" "$@"; }

# by_guide runs the block of commands in the guide that begins with a text.
by_guide() {
	local commands
	commands=$(sed -n "/^$1/,/^\`\`\`/p" "$guide" | sed '$d')
	[ -n "$commands" ] || fail "the guide has no commands that begin with $1"
	eval "$commands"
}

# verify_debs checks the signature inside each .deb, as debsig-verify does.
verify_debs() {
	for deb in *.deb; do
		ar p "$deb" _gpgorigin >origin.sig
		ar p "$deb" debian-binary control.tar.gz data.tar.gz | gpgv --keyring ./lictor.gpg origin.sig - || return
	done
}

damage() { for file; do printf changed | dd of="$file" bs=1 seek=1000000 conv=notrunc status=none; done; }

# passes makes a change in a copy of the release, and compares the checks that pass with its first argument.
passes() {
	local got=()
	echo "$2"
	cp -r "$work/signed" "$work/copy"
	cd "$work/copy"
	eval "$2"
	{
		(by_guide 'gpg --dearmor') && got+=(sums)
		(by_guide 'rpm --import') && got+=(rpm)
		verify_debs && got+=(deb)
	} >log 2>&1 || true
	[ "${got[*]}" = "$1" ] || fail "these checks pass: \"${got[*]}\", not \"$1\": $(cat log)"
	cd "$work"
	rm -r copy
}

passes "sums rpm deb" ': no change'
passes "rpm deb" 'damage *.tar.gz'
passes "rpm deb" 'damage *.tar.gz; sha256sum lictor[_-]* >SHA256SUMS'
passes "rpm deb" 'rm SHA256SUMS.sig'
passes "" 'damage *.deb *.rpm'
passes "" 'cp "$work/stranger.asc" lictor.asc'
passes "" 'cp "$unsigned"/* .'
cd "$work/signed"
sha256sum lictor[_-]* | sort | cmp - <(sort SHA256SUMS) || fail "SHA256SUMS does not list all files"
sh "$by_role" lictor.asc SHA256SUMS | cmp - SHA256SUMS
sed 's/^:-/-/' "$GNUPGHOME"/openpgp-revocs.d/*.rev | gpg --batch --quiet --import
gpg --armor --export release@example.com >lictor.asc
! (by_guide 'gpg --dearmor' || sh "$by_role" lictor.asc SHA256SUMS) >/dev/null 2>&1 || fail "a revoked key is accepted"
echo "The signatures are verified, and changed files are refused."
