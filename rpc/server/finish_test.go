package server_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/yamux"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// Servers finish one after the other while many callers make calls that must not run
// twice. Every call is answered, and has run once.
func TestNoCallIsLostWhenServersFinish(t *testing.T) {
	var ran sync.Map // by number: how often
	count := rpcserver.Row{Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error {
		var e rpctest.Echo
		if err := c.Decode(&e); err != nil {
			return err
		}
		times, _ := ran.LoadOrStore(e.Text, new(atomic.Int32))
		times.(*atomic.Int32).Add(1)
		return c.Reply(e)
	}}
	authority := rpctest.NewCA(t)
	conf := rpctest.Configurator(t, authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true))
	var servers []*rpcserver.Server
	var targets []rpcclient.Target
	for i := range 5 {
		s, target := rpctest.Serve(t, rpcserver.Config{TLS: conf, Table: rpcserver.Table{"Count.Call": count, "Status.Ping": count}})
		target.Name = fmt.Sprintf("server%d", i)
		servers, targets = append(servers, s), append(targets, target)
	}
	r := rpcroute.New("dc1", rpctest.Pool(t, conf), rpcroute.Options{})
	r.SetServers("dc1", targets)
	var calls atomic.Int64
	stop := make(chan struct{})
	var callers sync.WaitGroup
	for i := range 16 {
		callers.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				default:
				}
				id := fmt.Sprintf("%d/%d", i, n)
				if err := r.Call(rpctest.WithTimeout(t), "Count.Call", rpctest.Echo{Text: id}, nil, rpcroute.CallOptions{}); err != nil {
					t.Errorf("call %s: %v", id, err)
					return
				}
				if times, ok := ran.Load(id); !ok || times.(*atomic.Int32).Load() != 1 {
					t.Errorf("call %s did not run once", id)
				}
				calls.Add(1)
			}
		})
	}
	for range 4 {
		from := calls.Load()
		expect.Eventually(t, "500 more calls succeed", func() bool { return calls.Load() >= from+500 || t.Failed() })
		used := r.Servers("dc1")[0]
		for i := range targets {
			if targets[i] == used {
				servers[i].Finish(rpctest.WithTimeout(t))
			}
		}
	}
	close(stop)
	callers.Wait()
}

// slowListener takes its time to close, as on a busy machine.
type slowListener struct {
	net.Listener
	closed atomic.Bool
}

func (l *slowListener) Close() error {
	time.Sleep(100 * time.Millisecond) // real time: a slow listener
	defer l.closed.Store(true)
	return l.Listener.Close()
}

// A caller that is sent away connects again at once. The listener must be closed by then: a connection that waits to be accepted
// would be reset together with the call on it.
func TestListenerClosesBeforeCallersAreSentAway(t *testing.T) {
	s, err := rpcserver.New(rpcserver.Config{Table: rpctest.Table()})
	if err != nil {
		t.Fatal(err)
	}
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ln := &slowListener{Listener: tcp}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- s.Serve(ctx, ln) }()
	defer func() { cancel(); <-served }()

	conn, err := net.Dial("tcp", tcp.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte{rpc.ByteMux}); err != nil {
		t.Fatal(err)
	}
	session, err := yamux.Client(conn, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := session.Ping(); err != nil { // the server has begun the session
		t.Fatal(err)
	}
	go s.Finish(rpctest.WithTimeout(t))
	expect.Eventually(t, "the server sends the caller away", func() bool {
		stream, err := session.Open()
		if err == nil {
			stream.Close()
		}
		return err != nil
	})
	if !ln.closed.Load() {
		t.Error("the server still accepts connections")
	}
}

// What runs is answered, what waits ends at once, and nothing new is accepted.
func TestFinish(t *testing.T) {
	entered, gate := make(chan struct{}, 2), make(chan struct{})
	methods := rpctest.Gated(entered, gate)
	methods["Slow.News"] = rpcserver.Row{Access: wire.AllowAll, Handle: func(ctx context.Context, c *rpcserver.Call) error {
		ctx, stop := c.UntilGone(ctx)
		defer stop()
		entered <- struct{}{}
		<-ctx.Done()
		return wire.ErrStopping
	}}
	s, target := rpctest.Serve(t, rpcserver.Config{Table: methods})
	runs, waits := make(chan error, 1), make(chan error, 1)
	p := rpctest.Pool(t, nil)
	go func() { runs <- p.Call(rpctest.WithTimeout(t), target, "Slow.Gate", rpctest.Echo{}, nil) }()
	go func() { waits <- p.Call(rpctest.WithTimeout(t), target, "Slow.News", rpctest.Echo{}, nil) }()
	<-entered
	<-entered
	finished := make(chan struct{})
	go func() { defer close(finished); s.Finish(rpctest.WithTimeout(t)) }()
	var remote rpc.RemoteError
	if err := <-waits; !errors.As(err, &remote) || string(remote) != wire.ErrStopping.Error() {
		t.Errorf("the call that waits: %v", err)
	}
	err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{}, nil)
	if !rpc.NotSent(err) && (!errors.As(err, &remote) || string(remote) != wire.ErrStopping.Error()) {
		t.Errorf("a new call: %v", err)
	}
	select {
	case <-finished:
		t.Error("it has finished while a call runs")
	default:
	}
	close(gate)
	if err := <-runs; err != nil {
		t.Errorf("the call that runs: %v", err)
	}
	<-finished
}
