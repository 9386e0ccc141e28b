package consensus_test

import (
	"context"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/consensus"
	"lictor/test/harness/expect"
)

// This test is not parallel, because no other node may run at the same time.
func TestAStoppedNodeLeavesNothingRunning(t *testing.T) {
	nw := newNetwork(t)
	all := nw.trio(t.TempDir(), t.TempDir(), t.TempDir())
	leader(t, all...).put(t, "x")
	for _, s := range all {
		nw.stop(s)
	}
	running := func() string {
		buf := make([]byte, 1<<20)
		var out []string
		for _, g := range strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n") {
			// Raft never completes the futures that were open when it stopped.
			forgotten := strings.Contains(g, "raft.(*deferError).Error")
			ours := strings.Contains(g, "hashicorp/raft") || strings.Contains(g, "server/consensus.")
			if ours && !forgotten && !strings.Contains(g, "testing.tRunner") {
				out = append(out, g)
			}
		}
		return strings.Join(out, "\n\n")
	}
	defer func() {
		if t.Failed() {
			t.Log(running())
		}
	}()
	expect.Eventually(t, "nothing is left running", func() bool { return running() == "" })
}

// The node sends these messages in goroutines that may outlast their callers.
func TestAStopWaitsForMessagesInTheBackground(t *testing.T) {
	t.Parallel()
	const appendEntries, requestVote, timeoutNow = 0, 1, 3 // the first byte of a request in Raft's protocol
	read := func(t *testing.T, s *frail) { begin(func() error { return s.VerifyLeader(t.Context()) }) }
	stand := func(t *testing.T, s *frail) { s.StartElection(t.Context()) }
	failWrite := func(t *testing.T, s *frail) { s.disk.fail(); s.beginWrite(t, "x") }
	for name, tt := range map[string]struct {
		fromFollower bool
		cause        func(*testing.T, *frail)
		messageType  byte
	}{
		"the heartbeat of a consistent read": {cause: read, messageType: appendEntries},
		"a vote request":                     {cause: stand, messageType: requestVote, fromFollower: true},
		"the nomination of a successor":      {cause: failWrite, messageType: timeoutNow},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				sender, followers := frailCluster(t, 3, 0, 5)
				if tt.fromFollower {
					sender = followers[0]
				}
				synctest.Wait()
				var isHeld atomic.Bool
				held, released := make(chan struct{}), make(chan struct{})
				holdFirst := func(request []byte) {
					if request[0] == tt.messageType && !isHeld.Swap(true) {
						close(held)
						time.Sleep(time.Minute)
						close(released)
					}
				}
				sender.beforeSend.Store(&holdFirst)
				tt.cause(t, sender)
				<-held
				time.Sleep(time.Second) // the caller goes on without the answer
				sender.Shutdown()
				select {
				case <-released:
				default:
					t.Error("Shutdown has returned while the message was still being sent")
					<-released
				}
			})
		})
	}
}

// Raft waits for its calls to other servers before it closes its transport. A stop must not wait until those time out.
//
// What we rely on in Raft: its transport may be closed while it stops.
// Why: without our code, it would wait 10 s for a call to a silent server.
func TestAStopDoesNotWaitForASilentServer(t *testing.T) {
	t.Parallel()
	for name, dial := range map[string]func(context.Context, string) (net.Conn, error){
		"accepts no connection": func(ctx context.Context, _ string) (net.Conn, error) { <-ctx.Done(); return nil, ctx.Err() },
		"reads nothing":         func(context.Context, string) (net.Conn, error) { near, _ := net.Pipe(); return near, nil },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := leader(t, newNetwork(t).start("a", "", func(c *consensus.Config) { alone(c); c.Dial = dial }))
			if err := s.Raft().AddNonvoter("b", "127.0.0.1:1", 0, 0).Error(); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			begun := time.Now()
			s.Shutdown()
			if took := time.Since(begun); took > time.Second {
				t.Errorf("a server that %s has delayed the stop by %s of simulated time", name, took)
			}
		})
	}
}
