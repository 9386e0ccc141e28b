package load

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"lictor/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// firstReport is a test that records the first thing that the load reports, and does not fail.
type firstReport struct {
	testing.TB
	text atomic.Pointer[string]
}

func (f *firstReport) Error(args ...any) {
	f.text.CompareAndSwap(nil, new("error: "+fmt.Sprint(args...)))
}
func (f *firstReport) Log(args ...any) { f.text.CompareAndSwap(nil, new("log: "+fmt.Sprint(args...))) }

// Requests fail while the only server is dead. A pause of the test program must not excuse that.
func TestOutageAfterAPauseFailsTheTest(t *testing.T) {
	harness.Long(t)
	t.Setenv("LICTOR_TEST_INCONCLUSIVE", "") // as in the repetition of an inconclusive test
	c := harness.NewChecked(t)
	server, client := c.AddServer("s1"), c.AddClient("c1")
	harness.Configure(t, server, harness.Keys{"bootstrap_expect": 1})
	harness.ShortenRPCHold(client)
	harness.Must(t, c.StartAll())
	test := &firstReport{TB: t}
	Start(test, client)

	harness.Must(t, exec.Command("sh", "-c", "kill -STOP $PPID; sleep 0.3; kill -CONT $PPID").Run()) // real time: the length of the pause
	server.Kill()
	harness.Await(t, "a request to fail", func() error {
		if test.text.Load() == nil {
			return fmt.Errorf("the load through %s has reported nothing", client.Name)
		}
		return nil
	})
	if got := *test.text.Load(); !strings.HasPrefix(got, "error: ") {
		t.Errorf("the load has reported %q, want an error", got)
	}
}
