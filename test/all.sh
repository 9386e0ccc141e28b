#!/bin/sh
# Runs targets of the Makefile one after the other, also after a failure, and ends with a table of their results and times.
# The output of each is also in bin/test-all/STAGE.log, followed by its skipped tests. The exit status is 1 unless all stages passed.
#
# A stage is skipped if it succeeds, but prints a line that begins with "SKIPPED: ". test/run.sh prints one for a go test that has run no
# test, and a script prints one if it cannot test one of its subjects at all.
#
#	test/all.sh STAGE...
set -u
trap 'exit 130' INT TERM

if [ $# = 0 ]; then
	echo 'STAGES is empty. Leave it out, or name some: make test-all STAGES="race fuzz"' >&2
	exit 2
fi
logs=bin/test-all
mkdir -p "$logs" || exit
row() { printf '%-20s %-8s %8s  %s\n' "$@"; }

table=$(row stage result seconds output) failed=0 skipped=0
for stage; do
	printf '\n==== make %s\n' "$stage"
	began=$(date +%s) log=$logs/$stage.log passed=$logs/$stage.passed
	# A pipeline has the status of its last command, so a file carries the result of make.
	rm -f "$passed" bin/skipped.txt
	{ "${MAKE:-make}" --no-print-directory "$stage" 2>&1 && touch "$passed"; } | tee "$log"
	[ ! -e bin/skipped.txt ] || cat bin/skipped.txt >>"$log"
	if [ ! -e "$passed" ]; then
		result=FAILED failed=$((failed + 1))
	elif grep -q '^SKIPPED: ' "$log"; then
		result=skipped skipped=$((skipped + 1))
	else
		result=passed
	fi
	table=$(echo "$table" && row "$stage" "$result" $(($(date +%s) - began)) "$log")
done
printf '\n%s\n\nstages: %d passed, %d skipped, %d failed\n' "$table" $(($# - skipped - failed)) "$skipped" "$failed"
[ "$failed" = 0 ] && [ "$skipped" = 0 ]
