#!/bin/sh
# Runs a "go test -json" command, and shows its results with gotestsum. The exit status is 1 if a run failed.
#
#	test/run.sh COMMAND...          one run
#	test/run.sh -v COMMAND...       one run that shows all output of the tests, and has its files on the usual disk
#	test/run.sh -busy N COMMAND...  N runs, while something else takes a processor and keeps the disk busy
#
# The first form keeps its temporary files in memory, unless TMPDIR is set.
# The first two repeat an inconclusive test once, alone (harness.FailSince). In the third, such a test fails.
# If no test has run, the script prints a line that begins with "SKIPPED: ", which test/all.sh looks for.
# It lists the skipped tests in bin/skipped.txt, and appends all results to the file that LICTOR_TEST_RESULTS names.
set -u

# Only the tests get GOFIPS140. With it, Go would compile gotestsum a second time.
gotestsum() { GOFIPS140= "${GO:-go}" tool -modfile=test/tools.mod gotestsum "$@"; }
tmp=$(mktemp -d) || exit
here=$(dirname "$0") memory=
trap 'rm -rf "$tmp" ${memory:+"$memory"}' EXIT # this ends the loops in the background, too
trap 'exit 130' INT TERM
running() { test -d "$tmp" && kill -0 $$; }

# Servers sync each write, and wait long for a disk that they share with dozens of others. In a container, /dev/shm is often too small, or
# cannot hold programs. The folder's name is short, because the path of a Unix socket has at most 107 bytes.
# The name is the same in each run in this checkout, unless another run has taken it: Go reuses a test's result only with the same TMPDIR.
use_memory() {
	needed_kib=$((4 * 1024 * 1024))
	free_kib=$(df -Pk /dev/shm | awk 'NR == 2 { print $4 }')
	[ "${free_kib:-0}" -ge "$needed_kib" ] || return
	usual=/dev/shm/$(pwd | cksum | cut -c 1-6)
	if mkdir "$usual"; then memory=$usual; else memory=$(mktemp -d /dev/shm/XXXXXX) || return; fi
	chmod 755 "$memory" # some tests run programs as another user
	echo '#!/bin/sh' >"$memory/probe" && chmod +x "$memory/probe" && "$memory/probe" && export TMPDIR="$memory"
}

# run_tests NAME COMMAND... runs the tests, and keeps their events in NAME.json. inconclusive is the list for harness.FailSince, or empty.
run_tests() {
	events=$tmp/$1.json
	shift
	gotestsum --format "$format" --format-hide-empty-pkg --hide-summary skipped --jsonfile "$events" --ignore-non-json-output-lines \
		--raw-command -- env GOFIPS140="${GOFIPS140:-}" LICTOR_TEST_INCONCLUSIVE="$inconclusive" "$@"
}

# repeat_alone NAME PACKAGE PATTERN COMMAND... runs the command with only this package and test. It fails unless that test passes, and
# skips nothing that the first run has not skipped.
repeat_alone() {
	name=$1 package=$2 pattern=$3 inconclusive=
	shift 3
	for argument; do
		shift
		case $argument in
		./*) set -- "$@" ${package:+"$package"} && package= ;;
		*) set -- "$@" "$argument" ;;
		esac
	done
	run_tests "$name" "$@" -run "$pattern" </dev/null && awk -f "$here/events.awk" "$tmp/$name.json" >"$tmp/alone" || return
	awk -f "$here/events.awk" "$tmp/1.json" >"$tmp/first"
	! grep '^skip ' "$tmp/alone" | grep -v -x -F -f "$tmp/first"
}

# repeat_inconclusive COMMAND... fails unless each inconclusive test passes alone.
repeat_inconclusive() {
	tab=$(printf '\t') repeated=0 status=0
	awk -F "$tab" '!seen[$1, $2]++' "$tmp/inconclusive" >"$tmp/repeat"
	while IFS=$tab read -r folder test reason; do
		repeated=$((repeated + 1))
		printf '\nINCONCLUSIVE: %s %s: %s\nThe machine has paused, so this test runs once more, alone.\n' "${folder#"$PWD"/}" "$test" "$reason"
		repeat_alone "alone-$repeated" "$folder" "$test" "$@" || status=1
	done <"$tmp/repeat"
	return $status
}

: >"$tmp/inconclusive"
runs=1 format=pkgname inconclusive=$tmp/inconclusive
if [ "$1" = -busy ]; then
	runs=$2 format=none inconclusive=
	shift 2
	while running; do :; done >/dev/null 2>&1 &
	while running; do dd if=/dev/urandom of="$tmp/disk" bs=1048576 count=8 conv=fsync,notrunc; done >/dev/null 2>&1 &
elif [ "$1" = -v ]; then
	format=standard-verbose
	shift
else
	[ -n "${TMPDIR:-}" ] || use_memory 2>/dev/null
	# gotestsum prints a line when a package ends, and some take minutes.
	seconds=0
	while sleep 1 && running; do
		seconds=$((seconds + 1))
		[ $((seconds % 20)) != 0 ] || echo "still building and testing, after ${seconds}s"
	done 2>/dev/null &
fi

run=0 passed=0
while [ "$run" -lt "$runs" ]; do
	run=$((run + 1))
	[ "$runs" = 1 ] || echo "run $run of $runs"
	run_tests "$run" "$@" && passed=$((passed + 1))
done
repeat_inconclusive "$@" || passed=0
cat "$tmp"/*.json >"$tmp/all"

mkdir -p bin
awk -f "$here/events.awk" "$tmp/all" >"$tmp/results" && has_run=yes || has_run=no
cat "$tmp/results" >>"${LICTOR_TEST_RESULTS:-/dev/null}"
sed -n 's/^skip //p' "$tmp/results" >"$tmp/skipped"
if [ "$passed" = "$runs" ] && [ "$has_run" = no ]; then
	cat "$tmp/skipped"
	echo "SKIPPED: no test has run in: $*"
elif [ -s "$tmp/skipped" ]; then
	cp "$tmp/skipped" bin/skipped.txt
	echo "bin/skipped.txt lists the skipped tests, each with its reason or with the target that runs it."
fi

if [ "$runs" != 1 ]; then
	printf '\nThe slowest tests, with their median time:\n'
	gotestsum tool slowest --jsonfile "$tmp/all" --num 20
fi
if [ "$passed" != "$runs" ]; then
	# gotestsum has shown each failure with the logs of its agents, which are long. Whoever sees only the
	# end of the output needs the first and the last messages, and the names.
	gotestsum --format none --hide-summary skipped --no-color --raw-command -- cat "$tmp/all" 2>/dev/null >"$tmp/failures"
	printf '\nThe messages of the tests that failed:\n'
	awk '
		function show(i) { for (i = 1; i <= n; i++) if (i <= 4 || i > n - 4) print name ": " said[i]; n = 0 }
		/^=== / { show(); name = $2 != "FAIL:" ? "build" : $4 ~ /^\(/ ? $3 : $4 }
		/^ *[^ ]+\.go:[0-9]+(:[0-9]+)?: |^panic: |^fatal error: |^SIG[A-Z]+: |^ThreadSanitizer: |^WARNING: DATA RACE/ && !/---- log of / { sub(/^ */, ""); said[++n] = substr($0, 1, 400) }
		END { show() }' "$tmp/failures"
	printf '\nWhat failed, and in how many runs:\n'
	sed -n 's/^=== FAIL: \(.*\) ([^(]*)$/\1/p' "$tmp/failures" | sort | uniq -c | sort -srn
fi
[ "$runs" = 1 ] || echo "$passed of $runs runs passed"
[ "$passed" = "$runs" ]
