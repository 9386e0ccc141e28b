// Package consul compares this program with the real Consul. Its tests, and those of the packages below it, run the
// release that LICTOR_TEST_CONSUL names, and are skipped without one: see make test-consul.
//
// A test sends the same requests to both programs, and gives the answers to a Judge. A difference is a fault, unless a
// Reason says why it stays.
//
// The tests take any release, and 1.7.3 by default. Where old and new releases differ, Lictor answers as the new ones do, and the Reason
// names the release up to which it holds. With a release that nobody has tried, expect differences that need a Reason. The tests in docs
// compare the reasons with docs/reference/differences.md.
//
// In this package, the requests in testdata/*.txt must get the same status, headers and fields from each pair of server and client, and
// from two datacenters.
package consul

import (
	"cmp"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"testing"

	"golang.org/x/mod/semver"

	"lictor/test/harness"
)

// DefaultSeed is the default of a -seed flag: the seed that make test-consul has chosen for this run, or 1.
func DefaultSeed() uint64 {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("LICTOR_TEST_SEED"), "1"), 10, 64)
	if err != nil {
		panic("LICTOR_TEST_SEED must be a number: " + err.Error())
	}
	return seed
}

// Release is a release of the real Consul.
type Release struct {
	Program string // for Agent.Run
	Version string // such as "1.7.3"
}

var versionLine = regexp.MustCompile(`^Consul v(\d+\.\d+\.\d+)`)

// Find returns the release that the tests run. It skips t if there is none.
func Find(t testing.TB) Release {
	t.Helper()
	program := harness.Consul(t)
	out, err := exec.Command(program, "version").Output()
	version := versionLine.FindSubmatch(out)
	if version == nil {
		t.Fatalf("%s version: %v\n%s", program, err, out)
	}
	return Release{program, string(version[1])}
}

// Before reports whether r is older than a release such as "1.10".
func (r Release) Before(version string) bool { return semver.Compare("v"+r.Version, "v"+version) < 0 }
