#!/bin/sh
# Runs a test program that has the race detector, in the folder of its package: go test -race -exec test/race.sh
#
# A package with a simulated clock gets one processor. In Go 1.26, all timers of a synctest bubble share one context of the detector
# (runtime.timer.unlockAndRun), and the detector crashes if two threads run such timers at once. It finds races on one processor too,
# because it looks for missing synchronization, and not for accesses at the same moment.
if grep -q -e '"testing/synctest"' -e expect.BubbleWithYamux ./*_test.go; then
	exec "$@" -test.cpu=1
fi
exec "$@"
