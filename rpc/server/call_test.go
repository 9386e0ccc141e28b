package server_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// waiting has a method that waits for its caller to go, and tells when it began
// and how it ended; and one that answers while it watches.
func waiting(began chan<- struct{}, ended chan<- error) rpcserver.Table {
	tbl := rpctest.Table()
	tbl["Wait.Gone"] = rpcserver.Row{Access: wire.AllowAll, Handle: func(ctx context.Context, c *rpcserver.Call) error {
		ctx, stop := c.UntilGone(ctx)
		defer stop()
		began <- struct{}{}
		<-ctx.Done()
		ended <- ctx.Err()
		return ctx.Err()
	}}
	tbl["Wait.Not"] = rpcserver.Row{Access: wire.AllowAll, Handle: func(ctx context.Context, c *rpcserver.Call) error {
		ctx, stop := c.UntilGone(ctx)
		defer stop()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return c.Reply(rpctest.Echo{Text: "here"})
	}}
	return tbl
}

func TestHandlerHearsThatItsCallerHasGone(t *testing.T) {
	began, ended := make(chan struct{}, 1), make(chan error, 1)
	s, target := rpctest.Serve(t, rpcserver.Config{Table: waiting(began, ended)})
	p := rpctest.Pool(t, nil)

	// A call that was given up ends alone: its session goes on.
	ctx, cancel := context.WithCancel(rpctest.WithTimeout(t))
	go p.Call(ctx, target, "Wait.Gone", rpctest.Echo{}, nil)
	<-began
	cancel()
	wait(t, ended)
	if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{}, nil); err != nil {
		t.Errorf("the session did not survive: %v", err)
	}
	if st := s.Stats(); st.Accepted != 1 {
		t.Errorf("%d connections, want 1", st.Accepted)
	}

	// A single conversation whose connection is lost.
	c, err := net.Dial("tcp", target.Addr)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Write(append([]byte{rpc.ByteRPC}, "\x82\xa3Seq\x01\xadServiceMethod\xa9Wait.Gone\x80"...)); err != nil {
		t.Fatal(err)
	}
	<-began
	c.Close()
	wait(t, ended)
}

func wait(t *testing.T, ended <-chan error) {
	t.Helper()
	select {
	case err := <-ended:
		if !errors.Is(err, context.Canceled) {
			t.Errorf("ended with %v", err)
		}
	case <-time.After(rpctest.Patience):
		t.Fatal("the handler still waits for a caller that has gone")
	}
}

// The stream of a watched call carries the next one.
func TestUntilGoneLeavesTheStreamAsItWas(t *testing.T) {
	s, target := rpctest.Serve(t, rpcserver.Config{Table: waiting(nil, nil)})
	p := rpctest.Pool(t, nil)
	for range 200 {
		var got rpctest.Echo
		if err := p.Call(rpctest.WithTimeout(t), target, "Wait.Not", rpctest.Echo{}, &got); err != nil || got.Text != "here" {
			t.Fatalf("got %q, %v", got.Text, err)
		}
	}
	if st := s.Stats(); st.Streams != 1 {
		t.Errorf("%d streams, want the one that is used again", st.Streams)
	}

	// Requests that are sent before the answer to the last one are answered too.
	c, err := net.Dial("tcp", target.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(rpctest.Patience))
	request := "\x82\xa3Seq\x01\xadServiceMethod\xa8Wait.Not\x80"
	if _, err := c.Write([]byte("\x00" + strings.Repeat(request, 3))); err != nil {
		t.Fatal(err)
	}
	var answers strings.Builder
	for buf := make([]byte, 512); strings.Count(answers.String(), "here") < 3; {
		n, err := c.Read(buf)
		if err != nil {
			t.Fatalf("after %q: %v", answers.String(), err)
		}
		answers.Write(buf[:n])
	}
}

func TestCallServer(t *testing.T) {
	_, first := rpctest.Serve(t, rpcserver.Config{})
	_, second := rpctest.Serve(t, rpcserver.Config{})
	second.Name = "second"
	p := rpctest.Pool(t, nil)
	router := rpcroute.New("dc1", p, rpcroute.Options{Rate: 0.001, Burst: 1})
	router.SetServers("dc1", []rpcclient.Target{first, second})
	for _, target := range []rpcclient.Target{first, second, second} { // and the rate limit is not for it
		if err := router.CallServer(rpctest.WithTimeout(t), "dc1", target.Addr, "Status.Ping", rpctest.Echo{}, nil); err != nil {
			t.Errorf("%s: %v", target.Name, err)
		}
	}
	dead, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	dead.Close()
	if err := router.CallServer(rpctest.WithTimeout(t), "dc1", dead.Addr().String(), "Status.Ping", rpctest.Echo{}, nil); !rpc.NotSent(err) {
		t.Errorf("nobody there: %v, want an error that says it was not sent", err)
	}
}
