#!/bin/sh
# Runs the tests of make test, without the long ones. The arguments are a "go test -json" command without packages.
#
# LONGEST has the packages that start first. RACE has the setting of cgo that the race detector needs.
set -u
go=${GO:-go}

# The tests of these packages share memory between goroutines, and are cheap to build and to run with the race detector.
sharing='/(connlimit|loglimit|rpc)$'
packages=$("$go" list ./...) || exit
status=0

if env "$RACE" "$go" build -race runtime/race 2>/dev/null; then
	# shellcheck disable=SC2046 # the names of packages
	env "$RACE" "$@" -race $(echo "$packages" | grep -E "$sharing") || status=1
	packages=$(echo "$packages" | grep -vE "$sharing")
else
	echo "The tests run without the race detector, which needs cgo and a C compiler."
fi
# shellcheck disable=SC2086 # the names of packages
"$@" -short $LONGEST $packages || status=1
exit $status
