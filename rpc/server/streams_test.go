package server_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/yamux"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/test/harness/memnet"
)

// site is a server on a simulated network, on which every address is that of a member. It must be used in a bubble.
type site struct {
	t       *testing.T
	network *memnet.Network
	server  *rpcserver.Server
	target  rpcclient.Target
	held    atomic.Int64 // the calls that hang in a handler
	refused atomic.Int64 // the refusals that the server has reported for limit.Calls
}

func newSite(t *testing.T, cfg rpcserver.Config) *site {
	s := &site{t: t, network: &memnet.Network{}}
	hang := func(admit func(*rpcserver.Call) (func(), error)) rpcserver.Row {
		return rpcserver.Row{Access: wire.AllowAll, Handle: func(ctx context.Context, c *rpcserver.Call) error {
			done, err := admit(c)
			if err != nil {
				return err
			}
			defer done()
			s.held.Add(1)
			<-ctx.Done()
			return ctx.Err()
		}}
	}
	cfg.Table = rpctest.Table()
	cfg.Table["Hang.Blocking"], cfg.Table["Hang.Remote"] = hang((*rpcserver.Call).AdmitWait), hang(toDatacenter("dead"))
	cfg.Table["Hang.Short"] = hang(func(*rpcserver.Call) (func(), error) { return func() {}, nil })
	answer := func(admit func(*rpcserver.Call) (func(), error)) rpcserver.Row {
		return rpcserver.Row{Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error {
			done, err := admit(c)
			if err == nil {
				time.Sleep(time.Millisecond)
				done()
			}
			return err
		}}
	}
	cfg.Table["Answer.Blocking"], cfg.Table["Answer.Remote"] = answer((*rpcserver.Call).AdmitWait), answer(toDatacenter("healthy"))
	cfg.Table[wire.MethodACLTokenRead] = answer(toDatacenter("dead"))
	cfg.NameOf = func(netip.Addr) string { return "a member" }
	cfg.OnLimit = func(name limit.Name, _ error) {
		if name == limit.Calls {
			s.refused.Add(1)
		}
	}
	ln, err := s.network.Listen(netip.MustParseAddrPort("10.0.0.1:8300"))
	if err != nil {
		t.Fatal(err)
	}
	s.server, s.target = rpctest.ServeOn(t, ln, cfg)
	return s
}

func toDatacenter(dc string) func(*rpcserver.Call) (func(), error) {
	return func(c *rpcserver.Call) (func(), error) { return c.AdmitRemote(dc) }
}

// siteHost is the machine with a number.
type siteHost struct {
	network *memnet.Network
	number  int
}

func (h siteHost) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return h.network.Dial(ctx, netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 1, 0, byte(h.number)}), 1), addr)
}

func (s *site) agentAt(host int) *rpcclient.Pool {
	p := rpcclient.NewPool(rpcclient.PoolConfig{Dialer: siteHost{s.network, host}})
	s.t.Cleanup(func() { p.Close() })
	return p
}

// spread says how many agents make calls, and from how many addresses.
type spread struct{ agents, addresses int }

var spreads = map[string]spread{"one agent": {1, 1}, "agents behind NAT": {4, 1}, "many addresses": {4, 4}}

// flood makes n calls at once, and returns the agents when each call hangs or is refused. A refusal must say that the call has not run.
func (s *site) flood(from spread, method string, n int) (agents []*rpcclient.Pool) {
	for i := range from.agents {
		agents = append(agents, s.agentAt(i%from.addresses))
	}
	for i := range n {
		go func() {
			err := agents[i%from.agents].Call(s.t.Context(), s.target, method, rpctest.Echo{}, nil)
			if err != nil && s.t.Context().Err() == nil && !errors.Is(err, wire.ErrBusy) {
				s.t.Errorf("%s: %v", method, err)
			}
		}()
	}
	time.Sleep(time.Second)
	return agents
}

func (s *site) call(agent *rpcclient.Pool) error {
	return agent.Call(s.t.Context(), s.target, "Status.Ping", rpctest.Echo{}, nil)
}

// While the server has room, no session and no address has a limit of its own.
func TestCallsHaveNoQuotaPerCaller(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		const calls = 8300
		s := newSite(t, rpcserver.Config{})
		agents := s.flood(spreads["one agent"], "Hang.Blocking", calls)
		if err := s.call(agents[0]); err != nil || s.held.Load() != calls {
			t.Errorf("%d of %d blocking queries wait, and another call returns %v", s.held.Load(), calls, err)
		}
	})
}

// When calls run short, the calls that wait are refused, and the same agents can still write. Calls that hang for another reason hold up
// only their own agents.
func TestWhenCallsRunShort(t *testing.T) {
	const room, calls = 160, 400
	for name, from := range spreads {
		for method, most := range map[string]int64{"Hang.Blocking": 120, "Hang.Remote": 80, "Hang.Short": 150 + 4*4} {
			t.Run(name+", "+method, func(t *testing.T) {
				expect.BubbleWithYamux(t, func(t *testing.T) {
					s := newSite(t, rpcserver.Config{Calls: connlimit.NewCalls(room)})
					agents := s.flood(from, method, calls)
					if held, refused := s.held.Load(), s.refused.Load(); held == 0 || held > most || held+refused != calls {
						t.Errorf("%d calls hang, want at most %d; %d refusals are reported", held, most, refused)
					}
					if err := s.call(agents[0]); (err == nil) != (method != "Hang.Short") {
						t.Errorf("a call of the same agent: %v", err)
					}
					if err := s.call(s.agentAt(0)); err != nil {
						t.Errorf("a call of another agent at the same address: %v", err)
					}
					mustWork := []string{wire.MethodACLTokenRead} // or the agent would apply acl.down_policy
					if method == "Hang.Remote" {
						mustWork = append(mustWork, "Answer.Remote", "Answer.Blocking")
					}
					for _, other := range mustWork {
						if err := agents[0].Call(t.Context(), s.target, other, rpctest.Echo{}, nil); err != nil {
							t.Errorf("%s of the same agent: %v", other, err)
						}
					}
				})
			})
		}
	}
}

// Agents keep the streams of a burst for their next calls. Such streams take no room from calls, but they have a limit, too.
func TestIdleStreamsAreNoCalls(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		const room, burst = 160, 60
		s := newSite(t, rpcserver.Config{Calls: connlimit.NewCalls(room)})
		for range 6 {
			s.flood(spreads["one agent"], "Answer.Blocking", burst)
		}
		if open := s.server.Stats().Streams; open <= room || s.refused.Load() > 0 {
			t.Errorf("%d streams are open, and %d calls were refused", open, s.refused.Load())
		}
		for range 6 {
			s.flood(spreads["one agent"], "Answer.Blocking", burst)
		}
		if open := s.server.Stats().Streams; open > 3*room || s.refused.Load() == 0 {
			t.Errorf("%d streams are open, and %d calls were refused", open, s.refused.Load())
		}
	})
}

// The unread bodies of refused streams do not end the session, which carries other calls too.
func TestRefusalsOfLargeRequests(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		s := newSite(t, rpcserver.Config{Limits: rpcserver.Limits{MaxStreams: 1}})
		agent := s.flood(spreads["one agent"], "Hang.Blocking", 1)[0]
		var calls sync.WaitGroup
		for range 60 {
			calls.Go(func() {
				if err := agent.Call(t.Context(), s.target, "Status.Ping", rpctest.Echo{Bytes: make([]byte, 400<<10)}, nil); !errors.Is(err, wire.ErrBusy) {
					t.Errorf("got %v, want a refusal", err)
				}
			})
		}
		calls.Wait()
	})
}

// An agent must learn of a refused token lookup before it takes the silence for an outage.
func TestRefusedTokenLookupsFailAtOnce(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		s := newSite(t, rpcserver.Config{Limits: rpcserver.Limits{MaxStreams: 1}})
		r := rpcroute.New("dc1", s.flood(spreads["one agent"], "Hang.Blocking", 1)[0], rpcroute.Options{})
		r.SetServers("dc1", []rpcclient.Target{s.target})
		err := r.Call(t.Context(), wire.MethodACLTokenRead, &wire.ACLTokenReadRequest{}, nil, rpcroute.CallOptions{})
		if !errors.Is(err, wire.ErrBusy) || s.refused.Load() != 1 {
			t.Errorf("after %d attempts: %v", s.refused.Load(), err)
		}
	})
}

func TestOptionalLimitsOfStreams(t *testing.T) {
	for _, row := range []struct {
		limits rpcserver.Limits
		want   map[string]int64 // by spread
	}{
		{rpcserver.Limits{MaxStreams: 2}, map[string]int64{"one agent": 2, "agents behind NAT": 8, "many addresses": 8}},
		{rpcserver.Limits{MaxStreamsPerClient: 2}, map[string]int64{"one agent": 2, "agents behind NAT": 2, "many addresses": 8}},
		{rpcserver.Limits{MaxTotalStreams: 2}, map[string]int64{"one agent": 2, "agents behind NAT": 2, "many addresses": 2}},
	} {
		for name, want := range row.want {
			expect.BubbleWithYamux(t, func(t *testing.T) {
				s := newSite(t, rpcserver.Config{Limits: row.limits})
				if s.flood(spreads[name], "Hang.Blocking", 20); s.held.Load() != want {
					t.Errorf("%+v, %s: %d calls, want %d", row.limits, name, s.held.Load(), want)
				}
			})
		}
	}
}

// yamux keeps a stream until both ends have closed it. A peer cannot fill the memory with such streams.
func TestStreamsThatThePeerDoesNotClose(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		s := newSite(t, rpcserver.Config{})
		conn, err := siteHost{s.network, 0}.Dial(t.Context(), s.target.Addr)
		if err != nil {
			t.Fatal(err)
		}
		conn.Write([]byte{rpc.ByteMux})
		conf := yamux.DefaultConfig()
		conf.LogOutput = io.Discard
		session, _ := yamux.Client(conn, conf)
		defer session.Close()
		const unknownMethod = "No.Method" // the server closes the stream after its answer
		request := fmt.Appendf(nil, "\x81\xadServiceMethod\xa9%s\x80", unknownMethod)
		for opened := 0; ; opened++ {
			stream, err := session.Open()
			if err != nil {
				break
			}
			if opened > 1000 {
				t.Fatal("the session is still open")
			}
			stream.Write(request)
			synctest.Wait()
		}
	})
}

// The connections of other ports keep out neither members nor servers, and silent ones keep out nobody.
func TestConnectionsOfOtherPorts(t *testing.T) {
	for _, row := range []struct{ othersAreBusy, isMember, served bool }{{false, false, true}, {false, true, true}, {true, true, true}, {true, false, false}} {
		expect.BubbleWithYamux(t, func(t *testing.T) {
			const room = 32
			conns, network := connlimit.NewConns(room, nil), &memnet.Network{}
			for range room {
				if slot, _ := conns.Admit(netip.Addr{}, func() {}); row.othersAreBusy {
					slot.MarkBusy()
				}
			}
			ln, _ := network.Listen(netip.MustParseAddrPort("10.0.0.1:8300"))
			name := map[bool]string{true: "a member"}[row.isMember]
			s := &site{t: t, network: network}
			s.server, s.target = rpctest.ServeOn(t, ln, rpcserver.Config{Conns: conns, NameOf: func(netip.Addr) string { return name }})
			agent := s.agentAt(0)
			if err := s.call(agent); (err == nil) != row.served || conns.Open() != room {
				t.Errorf("%+v: %v, with %d connections", row, err, conns.Open())
			}
			agent.Close()
			if synctest.Wait(); row.served && conns.Open() != room-1 {
				t.Errorf("%+v: %d connections are left", row, conns.Open())
			}
		})
	}
}

// A timeout is reported under its name if it ends a request, and not if the peer only pauses.
func TestTimeoutsAreReported(t *testing.T) {
	const ping = "\x81\xadServiceMethod\xabStatus.Ping\x80"
	for send, want := range map[string][]limit.Name{
		"\x00":                   {limit.RPCHandshakeTimeout},
		"\x00" + ping[:5]:        {limit.RPCHandshakeTimeout},
		"\x00" + ping:            nil,
		"\x00" + ping + ping[:5]: {limit.RPCStall},
	} {
		synctest.Test(t, func(t *testing.T) {
			var got []limit.Name
			network := &memnet.Network{}
			ln, _ := network.Listen(netip.MustParseAddrPort("10.0.0.1:8300"))
			_, target := rpctest.ServeOn(t, ln, rpcserver.Config{OnLimit: func(name limit.Name, _ error) { got = append(got, name) }})
			conn, err := siteHost{network, 0}.Dial(t.Context(), target.Addr)
			if err != nil {
				t.Fatal(err)
			}
			io.WriteString(conn, send)
			io.Copy(io.Discard, conn)
			conn.Close()
			if synctest.Wait(); !slices.Equal(got, want) {
				t.Errorf("%q: %v are reported, want %v", send, got, want)
			}
		})
	}
}
