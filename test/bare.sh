#!/usr/bin/env bash
# Runs a command as on a machine that has only Go, make and the usual tools of a shell: no C compiler, and no git.
# It sets TMPDIR, so that agents keep their data on the usual disk.
#
#	test/bare.sh COMMAND...
set -eu

programs=$(mktemp -d)
trap 'rm -rf "$programs"' EXIT
for program in go make sh awk basename cat chmod chown cmp cp cut date dd df diff dirname echo env expr false find getconf grep gzip head id kill \
	ln ls mkdir mkfifo mktemp mv nohup od printf pwd rm rmdir sed sleep sort tail tar tee test touch tr true uname uniq wc xargs; do
	if path=$(type -P "$program"); then ln -s "$path" "$programs/"; fi
done
env -u CC -u CGO_ENABLED PATH="$programs" TMPDIR="${TMPDIR:-/tmp}" "$@"
