# Prints a file of checksums, if the key has signed it.
#
#   sh signed-sums.sh lictor.asc dist/SHA256SUMS
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
gpg --homedir "$work" --dearmor <"$1" >"$work/key.gpg"
cp "$2" "$work/sums" # the file that is verified is the one that is printed
if ! complaint=$(gpgv --homedir "$work" --keyring "$work/key.gpg" "$2.sig" "$work/sums" 2>&1); then
	echo "$2 is not signed with the key $1: $complaint" >&2
	exit 1
fi
cat "$work/sums"
