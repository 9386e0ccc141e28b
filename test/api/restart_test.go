package api

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// Three servers are restarted by SIGTERM, one after the other, each when the one
// before it is healthy again. Programs that use a client agent, or a server that is
// not being restarted, see no error and no pause of an election, and keep their locks.
func TestServersRestartOneAfterTheOther(t *testing.T) {
	t.Parallel()
	c := harness.New(t, t.TempDir())
	for i := range 3 {
		c.AddServer(fmt.Sprintf("s%d", i+1))
	}
	client := c.AddClient("c1")
	for _, a := range c.Agents() {
		// Without a handover, an election takes 10 s and more. Nobody waits as long, and a write fails.
		a.Set(map[string]any{"performance": map[string]any{"raft_multiplier": 10, "rpc_hold_timeout": "9s", "leave_drain_time": "100ms"}})
	}
	start(t, c, map[string]any{"bootstrap_expect": 3})
	e := &env{Client: connect(t, client), agent: client}
	e.ready(t, 4)
	programs := load.Start(t, c.Agents()...)
	lock, err := e.LockOpts(&api.LockOptions{Key: "held", SessionTTL: "10s"})
	harness.Must(t, err)
	lost, err := lock.Lock(nil)
	harness.Must(t, err)
	for _, s := range serversOf(c) {
		was := leader(t, serversOf(c), nil)
		begin := time.Now()
		status, err := s.Stop(syscall.SIGTERM)
		if err != nil || status != 0 {
			t.Errorf("%s ended with status %d, %v", s.Name, status, err)
		}
		t.Logf("%s stopped in %s, %s led", s.Name, time.Since(begin).Round(time.Millisecond), was.Name)
		programs.Progress()
		harness.Must(t, s.Start())
		// A server that was away for long has been removed, and gets its vote back later.
		harness.Must(t, harness.Poll("every server to be healthy and to vote", func() error {
			health, err := e.Operator().AutopilotServerHealth(nil)
			if err == nil && (!health.Healthy || len(health.Servers) != 3 || health.FailureTolerance != 1) {
				err = fmt.Errorf("got %+v, want three healthy servers, of which one may fail", health)
			}
			return err
		}))
		programs.Progress()
	}
	select {
	case <-lost:
		t.Error("the lock was lost")
	default:
		harness.Must(t, lock.Unlock())
	}
	programs.Stop()
}

// leaveUnderLoad stops a client agent while programs send it requests. The agent must answer each request
// until it has told the program, with "Connection: close", to use another agent. It does not wait for a
// program that sends nothing for a while, as on a busy machine.
func leaveUnderLoad(t *testing.T, a *harness.Agent) {
	t.Helper()
	var told, late, answered atomic.Int64
	var programs sync.WaitGroup
	for i := range 8 {
		programs.Go(func() {
			tr := &http.Transport{MaxConnsPerHost: 1}
			defer tr.CloseIdleConnections()
			last := time.Now() // answer
			for n := 0; ; n++ {
				url := fmt.Sprintf("http://%s/v1/kv/leaving/%d/%d?cas=0", a.Addr(harness.HTTPPort), i, n)
				req, err := http.NewRequest("PUT", url, strings.NewReader("v"))
				if err != nil {
					t.Error(err)
					return
				}
				resp, err := tr.RoundTrip(req)
				if silent := time.Since(last); errors.Is(err, syscall.ECONNREFUSED) && silent > 100*time.Millisecond {
					late.Add(1)
					return
				} else if err != nil {
					t.Errorf("program %d, write %d, %s after the last answer: %v", i, n, silent, err)
					return
				}
				b, err := io.ReadAll(resp.Body)
				resp.Body.Close()
				if err != nil || strings.TrimSpace(string(b)) != "true" {
					t.Errorf("program %d, write %d: got %s %q, %v; want true", i, n, resp.Status, b, err)
					return
				}
				answered.Add(1)
				last = time.Now()
				if resp.Close {
					told.Add(1)
					return
				}
			}
		})
	}
	harness.Must(t, harness.Poll("writes", func() error {
		if n := answered.Load(); n < 50 && !t.Failed() {
			return fmt.Errorf("%d writes were answered, want 50", n)
		}
		return nil
	}))
	if status, err := a.Stop(syscall.SIGTERM); err != nil || status != 0 {
		t.Errorf("the agent ended with status %d and the error %v, want status 0", status, err)
	}
	programs.Wait()
	if told.Load() == 0 || told.Load()+late.Load() != 8 {
		t.Errorf("%d of 8 programs were told to go and %d came late, want at least one told and no other outcome", told.Load(), late.Load())
	}
}
