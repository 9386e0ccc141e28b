#!/bin/sh
# Runs targets of the Makefile one after the other, also after a failure, and ends with the known faults and a table of the results.
# The output of each is also in bin/test-all/STAGE.log. The exit status is 1 unless all stages passed.
#
# A stage is skipped if it succeeds, but prints a line that begins with "SKIPPED: ". test/run.sh prints one for a go test that has run no
# test, and a script prints one if it cannot test one of its subjects at all. A single skipped test is enough, too: see unexplained_skips.
#
#	test/all.sh STAGE...
set -u
trap 'exit 130' INT TERM

if [ $# = 0 ]; then
	echo 'STAGES is empty. Leave it out, or name some: make test-all STAGES="test-long fuzz"' >&2
	exit 2
fi
stages=$* logs=bin/test-all
mkdir -p "$logs" || exit

# run_stage STAGE writes the files STAGE.log, STAGE.results and STAGE.seconds, and STAGE.passed if make succeeds.
run_stage() {
	printf '\n==== make %s\n' "$1"
	began=$(date +%s)
	rm -f "$logs/$1.passed"
	: >"$logs/$1.results"
	# A pipeline has the status of its last command, so a file carries the result of make.
	{ LICTOR_TEST_RESULTS=$PWD/$logs/$1.results "${MAKE:-make}" --no-print-directory "$1" 2>&1 && touch "$logs/$1.passed"; } | tee "$logs/$1.log"
	echo $(($(date +%s) - began)) >"$logs/$1.seconds"
}

# unexplained_skips STAGE prints each test that the stage has skipped, unless it is a known fault, it has passed in another stage, or its
# message names a target that is not part of this run: "make test-guides runs it". A stage such as simulate-short also stands for simulate.
unexplained_skips() {
	targets="$stages $(echo "$stages " | sed -E 's/-short / /g')"
	for other in $stages; do cat "$logs/$other.results"; done | awk -v targets=" $targets" '
		FILENAME != own { if ($1 == "pass") passed[$2, $3] = 1; next }
		$1 != "skip" || ($2, $3) in passed || $4 " " $5 == "known fault:" { next }
		match($0, /make [a-z-]+ runs it/) && !index(targets, substr($0, RSTART + 4, RLENGTH - 11)) { next }
		{ sub(/^skip/, "SKIPPED:"); print }' own="$logs/$1.results" - "$logs/$1.results"
}

for stage; do run_stage "$stage"; done

printf '\n==== Known faults\n'
grep -v '^#' "$(dirname "$0")/harness/expect/known-faults.txt" || echo none
printf '\n==== Seeds, and tests that were skipped or repeated\n'
row() { printf '%-24s %-8s %8s  %s\n' "$@"; }
table=$(row stage result seconds output) failed=0 skipped=0 total=0
for stage; do
	log=$logs/$stage.log seconds=$(cat "$logs/$stage.seconds")
	unexplained_skips "$stage" >>"$log"
	grep -h -E '^(SEED=|SKIPPED: |INCONCLUSIVE: |skip [^ ]+ [^ ]+ known fault: )' "$log" "$logs/$stage.results" | sed "s/^/$stage: /"
	if [ ! -e "$logs/$stage.passed" ]; then
		result=FAILED failed=$((failed + 1))
	elif grep -q '^SKIPPED: ' "$log"; then
		result=skipped skipped=$((skipped + 1))
	else
		result=passed
	fi
	table=$(echo "$table" && row "$stage" "$result" "$seconds" "$log") total=$((total + seconds))
done
printf '\n%s\n\nstages: %d passed, %d skipped, %d failed, in %d minutes\n' "$table" $(($# - skipped - failed)) "$skipped" "$failed" \
	$(((total + 59) / 60))
[ "$failed" = 0 ] && [ "$skipped" = 0 ]
