# Reads the events of "go test -json", and prints "pass PACKAGE TEST" or "skip PACKAGE TEST REASON" for each test that did not fail. The exit
# status is 0 if a test has run and passed.
#
# Go lets a test pass whose subtests were all skipped, or were all left out by -run. So only a test without subtests counts, and only in a
# package in which -run has selected something.

function field(name,    rest) {
	if (!match($0, "\"" name "\":\"")) return ""
	rest = substr($0, RSTART + RLENGTH)
	return substr(rest, 1, index(rest, "\",") - 1)
}

/"Output":"testing: warning: no tests to run/ && field("Test") == "" { nothing_selected[field("Package")] = 1 }

# The reason is the last message. But the cleanup of a test may log more after one of the reasons that test/all.sh accepts.
/"Output":" +[^ ]+\.go:[0-9]+: / && last_message[field("Package"), field("Test")] !~ /^known fault: |make [a-z-]+ runs it/ {
	message = $0
	sub(/.*"Output":" +[^ ]+\.go:[0-9]+: /, "", message)
	sub(/\\n"[,}].*/, "", message)
	last_message[field("Package"), field("Test")] = message
}

/"Action":"(pass|skip)"/ && field("Test") != "" {
	package = field("Package")
	test = field("Test")
	if (field("Action") == "skip") print "skip", package, test, last_message[package, test]
	else {
		print "pass", package, test
		passed[package, test] = package
	}
	while (sub("/[^/]*$", "", test)) has_subtests[package, test] = 1
}

END {
	for (key in passed) if (!(key in has_subtests) && !(passed[key] in nothing_selected)) exit 0
	exit 1
}
