# Prints a file of checksums, if the key has signed it.
#
#   sh signed-sums.sh lictor.asc dist/SHA256SUMS
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
gpg --homedir "$work" --dearmor <"$1" >"$work/key.gpg"
cp "$2" "$work/sums" # the file that is verified is the one that is printed
# gpgv exits with 0 for a revoked or expired key, too.
if ! gpgv --homedir "$work" --status-fd 1 --keyring "$work/key.gpg" "$2.sig" "$work/sums" 2>"$work/log" | grep -q '^.GNUPG:. GOODSIG'; then
	echo "$2 is not signed with the key $1, or that key is revoked or expired: $(cat "$work/log")" >&2
	exit 1
fi
cat "$work/sums"
