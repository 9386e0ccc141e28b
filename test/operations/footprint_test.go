package operations

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"lictor/test/harness"
)

// Each agent pays for all that is in the program, also for what it never uses.

func programFile(t *testing.T) string {
	t.Helper()
	dir, err := harness.Binary()
	harness.Must(t, err)
	return filepath.Join(dir, "lictor")
}

var initLine = regexp.MustCompile(`(?m)^init (\S+) .* (\d+) bytes`)

func TestInitializationAllocatesLittle(t *testing.T) {
	if harness.Race {
		t.Skip("the race detector changes what is allocated; make test-long runs it")
	}
	t.Parallel()
	const mostOfOurPackage, mostOfAll = 128 << 10, 2200 << 10
	cmd := exec.Command(programFile(t), "version")
	cmd.Env = append(os.Environ(), "GODEBUG=inittrace=1")
	out, err := cmd.CombinedOutput()
	harness.Must(t, err)
	total := 0
	for _, m := range initLine.FindAllStringSubmatch(string(out), -1) {
		pkg := m[1]
		if strings.HasPrefix(pkg, "crypto/") { // FIPS 140-3 mode runs its self-tests there
			continue
		}
		allocated, err := strconv.Atoi(m[2])
		harness.Must(t, err)
		total += allocated
		isOurs := strings.HasPrefix(pkg+"/", "lictor/")
		if isOurs && allocated > mostOfOurPackage {
			t.Errorf("%s allocates %d bytes before main: build tables, templates and patterns at their first use", pkg, allocated)
		}
	}
	if total == 0 || total > mostOfAll {
		t.Errorf("all packages allocate %d bytes before main, want at most %d:\n%s", total, mostOfAll, out)
	}
}

// text/template calls methods by their names. So the linker keeps all exported methods of each type that gets into an interface,
// and one call of a large client brings all its calls into the program.
func TestProgramHasNoLargeClient(t *testing.T) {
	t.Parallel()
	program, err := os.ReadFile(programFile(t))
	harness.Must(t, err)
	if !bytes.Contains(program, []byte("aws-sdk-go-v2/service/sts.(*Client).")) {
		t.Fatal("the names of functions cannot be found in the program")
	}
	for _, name := range []string{"aws-sdk-go-v2/service/ec2.", "azure-sdk-for-go/sdk/resourcemanager/"} {
		if bytes.Contains(program, []byte(name)) {
			t.Errorf("the program has %s: send the few requests directly, as clouds/ec2.go does", name)
		}
	}
}
