package harness

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestSampler(t *testing.T) {
	// Each letter is a sample: it passes (p), fails on a quiet machine (F), fails on a busy one (b), or does not apply (-).
	// The last letter after Stop is repeated for ever.
	for name, test := range map[string]struct{ beforeStop, afterStop, wantErr string }{
		"all pass":                          {"ppp", "F", ""},
		"one fails":                         {"pFp", "p", "1 failed samples"},
		"a failure on a busy machine ends":  {"pbp", "F", ""},
		"it ends after Stop":                {"ppb", "bbp", ""},
		"it outlasts the busy time":         {"ppb", "bbF", "1 failed samples"},
		"it lasts, and so does the load":    {"pbb", "b", "waited 3m0s"},
		"it lasts through a restart":        {"pb-", "b", "waited 3m0s"},
		"it ends because the agent is down": {"pb-", "-", ""},
		"a fault needs no further samples":  {"Fbb", "b", "1 failed samples"},
		"all are discarded":                 {"bbb", "p", "no sample"},
		"none applies":                      {"---", "-", "no sample"},
		"a short test passes":               {"", "bp", ""},
		"a short test fails":                {"", "F", "1 failed samples"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				letters, taken := test.beforeStop+test.afterStop, 0
				current := func() byte { return letters[min(taken, len(letters))-1] }
				broken := errors.New("broken")
				s := NewSampler(t)
				s.busy = func(time.Time) bool { return current() == 'b' }
				s.Every(100*time.Millisecond, "healthy", func() error { return nil })
				s.Every(time.Second, "tested", func() error {
					taken++
					return map[byte]error{'F': broken, 'b': broken, '-': ErrNoSample}[current()]
				})
				time.Sleep(time.Duration(len(test.beforeStop))*time.Second + time.Second/2)
				err := s.Stop()
				if want := cmp.Or(test.wantErr, "<nil>"); !strings.Contains(fmt.Sprint(err), want) {
					t.Errorf("got %v, want %q", err, want)
				}
			})
		})
	}
}
