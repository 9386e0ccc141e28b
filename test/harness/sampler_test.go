package harness

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// recordedTest records the errors of a test, and does not fail.
type recordedTest struct {
	testing.TB
	errors []string
}

func (r *recordedTest) Error(args ...any) { r.errors = append(r.errors, fmt.Sprintln(args...)) }

func TestSampler(t *testing.T) {
	// Each letter is a sample: it passes (p), fails on a quiet machine (F), fails during a pause (b), or does not apply (-).
	for name, test := range map[string]struct {
		beforeStop, afterStop string
		wantErr               string
		inconclusive          bool
	}{
		"all pass":                     {"ppp", "F", "<nil>", false},
		"one fails":                    {"pFp", "p", "1 failed samples", false},
		"one fails during a pause":     {"pbp", "p", "<nil>", true},
		"all fail during a pause":      {"bbb", "p", "<nil>", true},
		"a failure outlasts the pause": {"pbF", "p", "2 failed samples", false},
		"a pause follows a failure":    {"Fbb", "p", "3 failed samples", false},
		"none applies":                 {"---", "-", "no sample", false},
		"a short test passes":          {"", "p", "<nil>", false},
		"a short test fails":           {"", "F", "1 failed samples", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(inconclusiveVariable, "")
			synctest.Test(t, func(t *testing.T) {
				letters, taken := test.beforeStop+test.afterStop, 0
				current := func() byte { return letters[taken-1] }
				broken := errors.New("broken")
				recorded := &recordedTest{TB: t}
				s := NewSampler(recorded)
				s.pausedSince = func(time.Time) bool { return current() == 'b' }
				s.Every(100*time.Millisecond, "healthy", func() error { return nil })
				s.Every(time.Second, "tested", func() error {
					taken++
					return map[byte]error{'F': broken, 'b': broken, '-': ErrNoSample}[current()]
				})
				time.Sleep(time.Duration(len(test.beforeStop))*time.Second + time.Second/2)
				if err := s.Stop(); !strings.Contains(fmt.Sprint(err), test.wantErr) {
					t.Errorf("Stop returned %v, want %q", err, test.wantErr)
				}
				if got := strings.HasPrefix(strings.Join(recorded.errors, ""), "inconclusive"); got != test.inconclusive {
					t.Errorf("the test has the errors %q, want it to be inconclusive: %v", recorded.errors, test.inconclusive)
				}
			})
		})
	}
}

func TestInconclusiveTestFailsUnlessItIsRepeated(t *testing.T) {
	list := filepath.Join(t.TempDir(), "inconclusive")
	t.Setenv(inconclusiveVariable, list)
	t.Run("the list is missing", func(t *testing.T) {
		recorded := &recordedTest{TB: t}
		if failInconclusively(recorded, errors.New("broken")); len(recorded.errors) != 1 {
			t.Errorf("the test has the errors %q, want one", recorded.errors)
		}
	})

	Must(t, os.WriteFile(list, nil, 0o600))
	t.Run("1+1 servers", func(t *testing.T) {
		awaitCapacity(t) // as for a cluster
		t.Run("second step", func(t *testing.T) { failInconclusively(t, errors.New("two\nlines")) })
	})
	got, err := os.ReadFile(list)
	Must(t, err)
	if want := packageDir + "\t^" + t.Name() + `$/^1\+1_servers$` + "\ttwo lines\n"; string(got) != want {
		t.Errorf("the list is %q, want %q", got, want)
	}
}
