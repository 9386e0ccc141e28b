package harness

import (
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
)

func TestMain(m *testing.M) { os.Exit(Main(m)) }

// endedTest records how a helper ends a test.
type endedTest struct {
	testing.TB
	outcome string
}

func (e *endedTest) Fatal(args ...any) { e.end("failed: ", args) }
func (e *endedTest) Skip(args ...any)  { e.end("skipped: ", args) }

func (e *endedTest) end(how string, args []any) {
	e.outcome = how + fmt.Sprint(args...)
	runtime.Goexit()
}

// An agent that listens on all addresses of the machine must not turn the tests of clusters off.
func TestTakenPortFailsTheTest(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("other systems may have no addresses for clusters")
	}
	other, err := net.Listen("tcp4", ":0")
	Must(t, err)
	defer other.Close()
	_, port, err := net.SplitHostPort(other.Addr().String())
	Must(t, err)
	defer func(ports []string) { agentPorts = ports }(agentPorts)
	agentPorts = []string{port} // other test programs need the real ones

	test := &endedTest{TB: t}
	var running sync.WaitGroup
	running.Go(func() { New(test, t.TempDir()) })
	running.Wait()
	if !strings.HasPrefix(test.outcome, "failed: ") || !strings.Contains(test.outcome, ":"+port) {
		t.Errorf("with port %s taken, the outcome is %q", port, test.outcome)
	}
}

func TestOnlyALeaderEndsTheWaitForOne(t *testing.T) {
	c := NewChecked(t)
	s1, s2 := c.AddServer("s1"), c.AddServer("s2")
	ShortenRPCHold(s1)
	Must(t, s1.Start("-bootstrap-expect=2"))
	Await(t, "an RPC", s1.RPC)
	if err := ReachesLeader(s1); err == nil {
		t.Error("one of two servers has a leader")
	}
	Must(t, s2.Start("-bootstrap-expect=2"))
	AwaitLeader(t, s1)
}
