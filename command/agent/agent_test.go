package agent

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	hashicli "github.com/hashicorp/cli"

	"lictor/agent"
	"lictor/agent/services/script"
	"lictor/agent/telemetry/logs"
	"lictor/command/cli"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// fakeNode is a node whose methods block until the test releases them.
type fakeNode struct {
	startErr, leaveErr, exitErr   error
	startBlocks, leaveBlocks      bool
	starts                        chan struct{} // nil, or Start returns when it is closed
	shutdownHangs                 bool
	hang                          chan struct{}
	done                          chan struct{}
	started, reloaded, left, down int
}

func (f *fakeNode) Start(ctx context.Context) error {
	f.started++
	if f.startBlocks {
		<-ctx.Done()
		return ctx.Err()
	}
	if f.starts != nil {
		<-f.starts
	}
	return f.startErr
}

func (f *fakeNode) Banner() agent.Banner {
	return agent.Banner{
		NodeName: "bulldog", Datacenter: "dc1", ClientAddr: "127.0.0.1", HTTP: 8500, HTTPS: -1, DNS: 8600, RPC: 8400,
		ClusterAddr: "10.1.10.12", LAN: 8301, WAN: 8302, GossipEncrypt: true,
	}
}

func (f *fakeNode) Done() <-chan struct{} { return f.done }
func (f *fakeNode) ExitError() error      { return f.exitErr }
func (f *fakeNode) Reload(context.Context, wire.ReloadRequest) (*wire.ReloadReport, error) {
	f.reloaded++
	return nil, errors.New("logged by the agent")
}

func (f *fakeNode) Leave(ctx context.Context) error {
	f.left++
	if f.leaveBlocks {
		<-ctx.Done()
		return ctx.Err()
	}
	return f.leaveErr
}

func (f *fakeNode) Shutdown() {
	f.down++
	if f.shutdownHangs {
		<-f.hang
	}
}

const guideBanner = `==> Starting Lictor agent...
==> Starting Lictor agent RPC...
==> Lictor agent running!
         Node name: 'bulldog'
        Datacenter: 'dc1'
            Server: false (bootstrap: false)
       Client Addr: 127.0.0.1 (HTTP: 8500, HTTPS: -1, DNS: 8600, RPC: 8400)
      Cluster Addr: 10.1.10.12 (LAN: 8301, WAN: 8302)
    Gossip encrypt: true, RPC-TLS: false, TLS-Incoming: false

==> Log data will now stream in as it occurs:
`

// fipsLine finds the line that the banner has only in FIPS 140-3 mode.
var fipsLine = regexp.MustCompile(` +Cryptography: .* mode (on|only)\n`)

// runNode runs n and sends it the signals. It sends each signal after the agent has handled
// the previous one completely.
func runNode(t *testing.T, n *fakeNode, quiet bool, signals ...os.Signal) (status int, out, errOut string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n.done, n.hang = make(chan struct{}), make(chan struct{})
		var stdout, stderr bytes.Buffer
		queue := logs.NewQueue("stdout", &stdout)
		in := &cli.Invocation{UI: &hashicli.BasicUi{Writer: queue, ErrorWriter: &stderr}}
		ch := make(chan os.Signal)
		r := &agentRun{in: in, signals: ch, quiet: quiet, leaveOnInterrupt: true, leaveMax: leaveTimeout, stdout: queue}
		exited := make(chan int, 1)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() {
			exited <- r.run(ctx, func() (node, error) {
				_, _ = queue.Write([]byte("early line\n"))
				return n, nil
			})
		}()
		synctest.Wait()
		for _, s := range signals {
			if s == nil { // the agent ends by itself
				close(n.done)
			} else {
				ch <- s
			}
			synctest.Wait()
		}
		select {
		case status = <-exited:
		case <-time.After(time.Minute): // virtual: every timeout has passed
			t.Error("the agent does not end")
			cancel()
			status = <-exited
		}
		queue.Close()
		out, errOut = stdout.String(), stderr.String()
		if !strings.Contains(out, "early line\n") {
			t.Errorf("log is %q", out)
		}
		close(n.hang)
		synctest.Wait()
	})
	return status, out, errOut
}

func TestBannerIsTheGuides(t *testing.T) {
	status, out, errOut := runNode(t, &fakeNode{}, false, nil)
	if status != 0 || fipsLine.ReplaceAllString(out, "") != guideBanner+"early line\n" || errOut != "" {
		t.Errorf("status %d, output\n%s\nerrors %q", status, out, errOut)
	}
	_, out, _ = runNode(t, &fakeNode{}, true, nil)
	if out != "early line\n" {
		t.Errorf("with log_json the agent prints %q", out)
	}
	noRPC := banner(agent.Banner{RPC: -1})
	if strings.Contains(noRPC, "agent RPC...") || !strings.Contains(noRPC, "RPC: -1)") {
		t.Errorf("without a local RPC the banner is %q", noRPC)
	}
}

// systemd waits 90 seconds for a service of Type=notify, unless it hears more.
func TestSupervisorWaitsForASlowStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		heard := make(chan string, 100)
		super := &supervisor{send: func(message string) error { heard <- message; return nil }, warn: func(text string) { t.Error(text) }}
		defer super.extendStart()()
		signals := make(chan os.Signal)
		n := &fakeNode{starts: make(chan struct{}), done: make(chan struct{})}
		r := &agentRun{in: &cli.Invocation{UI: hashicli.NewMockUi()}, signals: signals, quiet: true, leaveMax: leaveTimeout, stdout: logs.NewQueue("stdout", io.Discard), super: super}
		super.notifyWaiting("Waiting for the servers")
		exited := make(chan int, 1)
		go func() { exited <- r.run(t.Context(), func() (node, error) { return n, nil }) }()
		want := func(messages ...string) {
			t.Helper()
			for _, m := range messages {
				if got := <-heard; !strings.HasPrefix(got, m) {
					t.Errorf("heard %q, want %q", got, m)
				}
			}
		}
		want("EXTEND_TIMEOUT_USEC=60000000\nSTATUS=Waiting for the servers")
		for begun := time.Now(); time.Since(begun) < 10*time.Minute; {
			last := time.Now()
			want("EXTEND_TIMEOUT_USEC=60000000")
			if silent := time.Since(last); silent > extendBy/2 {
				t.Fatalf("it says nothing for %s", silent)
			}
		}
		close(n.starts)
		want("READY=1\nSTATUS=")
		time.Sleep(time.Hour)
		signals <- syscall.SIGHUP // fakeNode refuses to reload
		want("RELOADING=1\nMONOTONIC_USEC=", "READY=1\nSTATUS=Reload refused: logged by the agent")
		signals <- syscall.SIGTERM
		want("STOPPING=1")
		<-exited
		if len(heard) > 0 {
			t.Errorf("it also says %q", <-heard)
		}
	})
}

// What systemd tells the agent is not for the programs of health checks and watches.
func TestSupervisorIsNotInherited(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	sock, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	expect.Supported(t, err)
	defer sock.Close()
	for _, name := range supervisorVariables {
		t.Setenv(name, path)
	}
	takeSupervisor(&cli.Invocation{UI: hashicli.NewMockUi(), Env: &cli.Environment{Getenv: os.Getenv}}).notify("READY=1", "")
	b := make([]byte, 100)
	if n, err := sock.Read(b); err != nil || string(b[:n]) != "READY=1" {
		t.Errorf("heard %q, %v", b[:n], err)
	}
	got, err := script.Command{Args: script.Shell("env"), MaxOutput: 1 << 20}.Run(t.Context())
	if err != nil || strings.Contains(got.Output, path) {
		t.Errorf("a program of a health check has %s, %v", got.Output, err)
	}
}

// TestAgentExit tests the exit status for each sequence of signals. The node is configured
// to leave the cluster at an interrupt, but not at SIGTERM.
func TestAgentExit(t *testing.T) {
	boom := errors.New("boom")
	tests := map[string]struct {
		node    *fakeNode
		signals []os.Signal
		status  int
		left    int
		errOut  string
	}{
		"interrupt leaves":           {&fakeNode{}, []os.Signal{os.Interrupt}, 0, 1, ""},
		"SIGTERM stops":              {&fakeNode{}, []os.Signal{syscall.SIGTERM}, 0, 0, ""},
		"SIGQUIT stops":              {&fakeNode{}, []os.Signal{syscall.SIGQUIT}, 0, 0, ""},
		"hangups are no end":         {&fakeNode{}, []os.Signal{syscall.SIGHUP, syscall.SIGHUP, os.Interrupt}, 0, 1, ""},
		"leave through the API":      {&fakeNode{}, []os.Signal{nil}, 0, 0, ""},
		"a part failed":              {&fakeNode{exitErr: boom}, []os.Signal{nil}, 1, 0, "==> Agent stopped: boom"},
		"leave fails":                {&fakeNode{leaveErr: boom}, []os.Signal{os.Interrupt}, 1, 1, "Error leaving the cluster: boom"},
		"leave takes too long":       {&fakeNode{leaveBlocks: true}, []os.Signal{os.Interrupt}, 1, 1, ""},
		"second signal":              {&fakeNode{leaveBlocks: true}, []os.Signal{os.Interrupt, syscall.SIGTERM}, 1, 1, "Caught second signal"},
		"a hangup is no second one":  {&fakeNode{leaveBlocks: true}, []os.Signal{os.Interrupt, syscall.SIGHUP, os.Interrupt}, 1, 1, "Caught second signal"},
		"signal during the shutdown": {&fakeNode{shutdownHangs: true}, []os.Signal{os.Interrupt, os.Interrupt}, 1, 1, ""},
		"start fails":                {&fakeNode{startErr: boom}, nil, 1, 0, "==> Error starting agent: boom"},
		"signal during the start":    {&fakeNode{startBlocks: true}, []os.Signal{syscall.SIGHUP, os.Interrupt}, 0, 0, ""},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			status, _, errOut := runNode(t, tt.node, false, tt.signals...)
			if status != tt.status || tt.node.left != tt.left {
				t.Errorf("status %d after %d leaves, want %d after %d", status, tt.node.left, tt.status, tt.left)
			}
			if !strings.Contains(errOut, tt.errOut) {
				t.Errorf("errors are %q, want %q", errOut, tt.errOut)
			}
			wantDown := 1
			if tt.node.startErr != nil || tt.node.startBlocks {
				wantDown = 0 // Start has undone itself
			}
			if tt.node.down != wantDown {
				t.Errorf("shut down %d times, want %d", tt.node.down, wantDown)
			}
		})
	}
}

func TestHangupReloads(t *testing.T) {
	n := &fakeNode{}
	if status, _, _ := runNode(t, n, false, syscall.SIGHUP, syscall.SIGHUP, nil); status != 0 || n.reloaded != 2 {
		t.Errorf("status %d after %d reloads", status, n.reloaded)
	}
}

// A SIGHUP during the start counts: the agent may have read its configuration before it was changed.
func TestHangupDuringTheStartReloads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &fakeNode{done: make(chan struct{}), starts: make(chan struct{})}
		signals := make(chan os.Signal)
		r := &agentRun{in: &cli.Invocation{UI: hashicli.NewMockUi()}, signals: signals, stdout: logs.NewQueue("stdout", io.Discard)}
		exited := make(chan int, 1)
		go func() { exited <- r.run(t.Context(), func() (node, error) { return n, nil }) }()
		signals <- syscall.SIGHUP
		signals <- syscall.SIGHUP
		close(n.starts)
		synctest.Wait()
		close(n.done)
		if status := <-exited; status != 0 || n.reloaded != 1 {
			t.Errorf("status %d after %d reloads", status, n.reloaded)
		}
	})
}
