package expect

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// endRecorder records how a test would have ended.
type endRecorder struct {
	testing.TB
	end string
}

func (r *endRecorder) Skipf(format string, args ...any) {
	r.end = "skip: " + fmt.Sprintf(format, args...)
}

func (r *endRecorder) Fatalf(string, ...any) { r.end = "fail" }

func TestOnlyAListedFaultSkipsATest(t *testing.T) {
	const list = "first\n    It is slow.\n\nsecond\n    It loses\n    a message.\n"
	for _, row := range []struct{ name, setting, want string }{
		{"first", "", "skip: known fault: first: It is slow."},
		{"second", "", "skip: known fault: second: It loses a message."},
		{"second", "run", ""},
		{"third", "", "fail"},
		{"third", "run", "fail"},
	} {
		t.Setenv("LICTOR_TEST_KNOWN_FAULTS", row.setting)
		r := &endRecorder{TB: t}
		skipIfListed(r, list, row.name)
		if r.end != row.want {
			t.Errorf("fault %q with the setting %q: the test ends with %q, want %q", row.name, row.setting, r.end, row.want)
		}
	}
}

func TestKnownFaultsAreListedAndUsed(t *testing.T) {
	listed, used := parseFaults(knownFaultList), map[string]bool{}
	call := regexp.MustCompile(`expect\.KnownFault\([^,]+, (?:"([^"]+)"\))?`)
	err := filepath.WalkDir("../../..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") {
			return err
		}
		source, err := os.ReadFile(path)
		for _, match := range call.FindAllSubmatch(source, -1) {
			name := string(match[1])
			used[name] = true
			if _, ok := listed[name]; !ok {
				t.Errorf("%s: %s: want a string literal with a name from known-faults.txt", path, match[0])
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for name, effect := range listed {
		if !used[name] {
			t.Errorf("no test shows the fault %q: add one, or remove the fault from known-faults.txt", name)
		}
		if !regexp.MustCompile(`^[a-z0-9-]+$`).MatchString(name) || effect == "" {
			t.Errorf("known-faults.txt has the fault %q with the description %q, want a name like lost-message, and indented lines below it", name, effect)
		}
	}
}
