package server_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	userdata "lictor/agent/server/data"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// lagAge is the age of the state of a server that is behind.
const lagAge = 4 * time.Second

// trio has the servers a, b and c, with the objects of fill. The leader is a. A server notices a change only when the test
// calls Observe.
type trio struct {
	t       *testing.T
	cluster *servertest.Cluster
	network servertest.Network
	a, b, c *servertest.Node
	reads   map[*servertest.Node]*atomic.Int64 // of the state
	streams map[string]*userdata.Subscriptions // by the name of the server
	client  *subscribe.Client
}

// withTrio runs a test with a trio on a simulated clock. The test must not be parallel.
func withTrio(t *testing.T, test func(*testing.T, *trio)) {
	expect.BubbleWithYamux(t, func(t *testing.T) { test(t, startTrio(t)) })
}

func startTrio(t *testing.T) *trio {
	s := &trio{t: t, cluster: &servertest.Cluster{}, reads: map[*servertest.Node]*atomic.Int64{}, streams: map[string]*userdata.Subscriptions{}}
	s.client = subscribe.NewClient(s.dial)
	start := func(id string) (n *servertest.Node) {
		reads := new(atomic.Int64)
		n = servertest.StartNode(t, s.cluster, id, servertest.Options{
			Network: &s.network, ACL: access.Settings{Enabled: true, Node: "a"}, Reads: reads, NoMonitor: true, Hold: servertest.Patience,
			Subscribe: func(ctx context.Context, _ int, req *subscribe.Request) (*subscribe.Stream, error) {
				return s.client.Subscribe(ctx, n.Router.Servers("dc1")[0], req)
			},
		})
		fill(t, n.Raft.FSM.State())
		s.reads[n], s.streams[id] = reads, userdata.NewSubscriptions(n.Data)
		t.Cleanup(s.streams[id].Close)
		return n
	}
	s.a, s.b, s.c = start("a"), start("b"), start("c")
	t.Cleanup(s.client.Reset)
	s.b.Router.SetServers("dc1", []rpcclient.Target{s.a.Target, s.c.Target})
	s.cluster.Lead(s.a.Raft)
	s.cluster.SkipTo(filledAt)
	return s
}

// dial opens a connection for streams.
func (s *trio) dial(_ context.Context, to rpcclient.Target, _ byte) (net.Conn, error) {
	near, far := net.Pipe()
	go s.streams[to.Name].Accept(far, func(string, wire.Access) error { return nil })
	return near, nil
}

// lag makes a server fall behind. It returns when the server has noticed that.
func (s *trio) lag(n *servertest.Node) {
	n.Raft.Locked(func() { n.Raft.Deaf, n.Raft.Lags, n.Raft.Contact = true, true, lagAge })
	expect.Eventually(s.t, "the server finds the leader", func() bool {
		n.Observe(s.t.Context())
		return n.ViewFor(servertest.RootSecret).Rights() == 0
	})
}

// catchUp makes a server believe that it is up to date.
func (s *trio) catchUp(n *servertest.Node) {
	n.Raft.Locked(func() { n.Raft.Lags, n.Raft.Contact = false, 0 })
	n.Observe(s.t.Context())
}

func (s *trio) write(t fsm.MessageType, msg any) {
	s.t.Helper()
	if _, err := s.a.Raft.Apply(s.t.Context(), t, msg); err != nil {
		s.t.Fatal(err)
	}
}

// withOptions returns a copy of a request with other options. It has the management token, unless the request has a token.
func withOptions(request any, o wire.QueryOptions) wire.ReadRequest {
	req := asManager(request).(wire.ReadRequest)
	o.Token = req.Options().Token
	*req.Options() = o
	return req
}

// staleAnswers calls each method that the leader or the state answers, and whose request can ask for a stale read.
func staleAnswers(t *testing.T, n *servertest.Node) map[string]string {
	answers := map[string]string{}
	table := methodTable()
	for method, m := range requestExamples() {
		request := m.requests[0]
		if m.shuffles {
			request = m.requests[len(m.requests)-1] // its answer has one order
		}
		_, isRead := request.(wire.ReadRequest)
		usesState := wire.Methods[method].Leader || method == wire.MethodACLAuthorize
		if !isRead || !usesState || m.reply == nil {
			continue
		}
		reply := m.reply()
		if method == wire.MethodOperatorUsage {
			reply = &wire.UsageResponse{}
		}
		if reply == nil || table[method].neverStale {
			continue
		}
		err := n.Call(t.Context(), method, withOptions(request, wire.QueryOptions{AllowStale: true}), reply)
		if r, ok := reply.(interface{ Meta() *wire.QueryMeta }); ok {
			r.Meta().KnownLeader = false
		}
		text, _ := json.Marshal(reply)
		empty := strings.NewReplacer("[]", "null", "{}", "null", "rpc error making call: ", "") // the network does not keep these apart
		answers[method] = empty.Replace(fmt.Sprint(err, " ", string(text)))
	}
	return answers
}

// A server that is behind passes every stale read on to the leader. Without a leader, it answers with what it has.
func TestStaleReadsOfAServerThatIsBehind(t *testing.T) {
	withTrio(t, func(t *testing.T, s *trio) {
		s.b.Raft.Locked(func() { s.b.Raft.Deaf, s.b.Raft.Contact = true, lagAge })
		// These changes are for the replies that do not say how old they are.
		s.a.Raft.Operators.Servers = []*wire.RaftServer{{ID: "a"}}
		s.write(fsm.ACLPolicy, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: somePolicy, Name: "p"}}})
		w := s.a.Raft.FSM.State().Begin()
		w.PutConsulObject(filledAt+1, state.KindConfigEntry, "service-intentions/web", map[string]any{"Name": "web", "Sources": []any{
			map[string]any{"Name": "db", "Action": "deny", "LegacyID": someRule},
		}})
		w.PutConsulObject(filledAt+1, state.KindCAConfig, "", map[string]any{"Provider": "consul"})
		w.Commit()

		old, fresh := staleAnswers(t, s.b), staleAnswers(t, s.a)
		for method := range fresh {
			if old[method] == fresh[method] {
				t.Errorf("%s: the test cannot tell which server answers: %s", method, old[method])
			}
		}
		if len(fresh) < 52 {
			t.Errorf("found only %d methods", len(fresh))
		}
		want := func(when string, answers map[string]string) {
			t.Helper()
			got := staleAnswers(t, s.b)
			for _, method := range slices.Sorted(maps.Keys(answers)) {
				if got[method] != answers[method] {
					t.Errorf("%s, %s:\n got %s\nwant %s", when, method, got[method], answers[method])
				}
			}
		}
		s.lag(s.b)
		want("behind", fresh)

		s.cluster.Lead(nil)
		s.b.Observe(t.Context())
		want("without a leader", old)

		s.cluster.Lead(s.a.Raft)
		s.lag(s.b)
		s.a.Stop()
		s.b.Observe(t.Context())
		want("the leader cannot be reached", old)
		t.Logf("%d methods", len(fresh))
	})
}

// If the leader fails before the server has noticed that, the server still answers, and says how old the answer is.
func TestStaleReadWhenTheLeaderHasJustFailed(t *testing.T) {
	withTrio(t, func(t *testing.T, s *trio) {
		s.lag(s.b)
		s.a.Stop()
		for _, index := range []uint64{0, 1} {
			o := wire.QueryOptions{Token: servertest.RootSecret, AllowStale: true, MinQueryIndex: index}
			if got := servertest.Get(t, s.b.Methods, wire.KeyRequest{Key: "dir/a", QueryOptions: o}); len(got.Entries) != 1 || got.LastContact != lagAge {
				t.Errorf("after index %d: %+v", index, got)
			}
		}
	})
}

// Every blocking query moves to the server that must answer it now.
func TestWaitingQueriesMove(t *testing.T) {
	// Each move has the server that is called, the one on which the query waits at first, and the one on which it must end.
	type move struct {
		called, first, last *servertest.Node
		stale               bool
		change              func()
	}
	// For these moves the queries come from a client agent, which also knows the last server.
	const fromClient = "a client's "
	manager := &wire.ACLToken{
		AccessorID: rootToken, SecretID: servertest.RootSecret, Policies: []wire.ACLLink{{ID: rootToken}, {ID: wire.ACLManagementPolicy}},
	}
	for name, prepare := range map[string]func(s *trio) move{
		"a follower falls behind": func(s *trio) move { return move{s.b, s.b, s.a, true, func() { s.lag(s.b) }} },
		"a follower catches up": func(s *trio) move {
			s.lag(s.b)
			return move{s.b, s.a, s.b, true, func() { s.catchUp(s.b) }}
		},
		"a follower that is behind loses the leader": func(s *trio) move {
			s.lag(s.b)
			return move{s.b, s.a, s.b, true, func() { s.cluster.Lead(nil) }}
		},
		"a follower that is behind gets another leader": func(s *trio) move {
			s.lag(s.b)
			return move{s.b, s.a, s.c, true, func() { s.cluster.Lead(s.c.Raft) }}
		},
		"the leader resigns": func(s *trio) move { return move{s.a, s.a, s.c, false, func() { s.cluster.Lead(s.c.Raft) }} },
		"the leader resigns and falls behind": func(s *trio) move {
			return move{s.a, s.a, s.c, true, func() { s.cluster.Lead(s.c.Raft); s.lag(s.a) }}
		},
		"a follower has forwarded to a leader that hangs": func(s *trio) move {
			return move{s.b, s.a, s.c, false, func() { s.cluster.Lead(s.c.Raft) }}
		},
		"a follower has forwarded, and becomes the leader": func(s *trio) move {
			return move{s.b, s.a, s.b, false, func() { s.cluster.Lead(s.b.Raft) }}
		},
		"a follower is cut off from the leader, and reaches another follower": func(s *trio) move {
			s.b.Raft.See(servertest.ServerMember("c", "c", s.c.Raft.Addr))
			return move{s.b, s.b, s.c, true, func() { s.cutOff(s.b) }}
		},
		fromClient + "follower is cut off": func(s *trio) move { return move{s.b, s.b, s.c, true, func() { s.cutOff(s.b) }} },
		fromClient + "follower has forwarded, and is cut off": func(s *trio) move {
			return move{s.b, s.a, s.c, false, func() { s.cluster.Lead(s.c.Raft); s.cutOff(s.b) }}
		},
		fromClient + "leader is cut off": func(s *trio) move {
			return move{s.a, s.a, s.c, false, func() { s.cluster.Lead(s.c.Raft); s.cutOff(s.a) }}
		},
		fromClient + "leader is cut off, and the queries are stale": func(s *trio) move {
			return move{s.a, s.a, s.c, true, func() { s.cluster.Lead(s.c.Raft); s.cutOff(s.a) }}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTrio(t, func(t *testing.T, s *trio) {
				s.write(fsm.ACLPolicy, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: wire.ACLManagementPolicy, Name: "global-management"}}})
				s.write(fsm.ACLToken, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{manager}})
				m := prepare(s)
				send := m.called.Call
				if strings.HasPrefix(name, fromClient) {
					client := s.clientOf(m.called, m.last, servertest.Patience)
					send = func(ctx context.Context, method string, req, reply any) error {
						return client.Call(ctx, method, req, reply, rpcroute.CallOptions{})
					}
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // without a deadline, a call has that of its pool
				var calls sync.WaitGroup
				defer calls.Wait()
				defer cancel()
				var waiting atomic.Int64
				waits := blockingQueries()
				for _, q := range waits {
					req := withOptions(q.req, wire.QueryOptions{AllowStale: m.stale, MinQueryIndex: 1 << 40})
					before := s.reads[m.first].Load()
					waiting.Add(1)
					calls.Go(func() {
						defer waiting.Add(-1)
						err := send(ctx, q.method, req, nil)
						notFound := errors.Is(err, wire.ErrQueryNotFound) || errors.Is(err, wire.ErrNoIntention)
						if err != nil && ctx.Err() == nil && !notFound {
							t.Errorf("%s: %v", q.method, err)
						}
					})
					expect.Eventually(t, "the query arrives", func() bool { return s.reads[m.first].Load() != before || t.Failed() })
				}
				if n := waiting.Load(); n != int64(len(waits)) {
					t.Fatalf("%d of %d queries wait", n, len(waits))
				}
				m.change()
				expect.Eventually(t, "all queries have ended on the right server", func() bool {
					m.called.Observe(ctx)
					replaceState(t, m.last.Raft) // ends the queries that wait there, and no others
					return waiting.Load() == 0
				})
			})
		})
	}
}

// A client of Lictor takes the answer of a server that is behind, and calls another server next.
func TestClientsLeaveAServerThatIsBehind(t *testing.T) {
	withTrio(t, func(t *testing.T, s *trio) {
		router := rpcroute.New("dc1", s.c.Pool, rpcroute.Options{})
		router.SetServers("dc1", []rpcclient.Target{s.b.Target, s.c.Target})
		router.Avoid("dc1", "c")
		readThenUse := func(want *servertest.Node) {
			t.Helper()
			req := withOptions(&wire.KeyRequest{Key: "dir/a"}, wire.QueryOptions{AllowStale: true})
			var reply wire.IndexedDirEntries
			if err := router.Call(t.Context(), wire.MethodKVSGet, req, &reply, rpcroute.CallOptions{}); err != nil || reply.LastContact != 0 {
				t.Fatalf("%+v, %v", reply, err)
			}
			if next := router.Servers("dc1")[0]; next != want.Target {
				t.Errorf("the next call goes to %s, want %s", next.Name, want.Target.Name)
			}
		}
		readThenUse(s.b)
		s.lag(s.b)
		readThenUse(s.c)
		readThenUse(s.c)
	})
}

// What was taken away at the leader does not live on at a server that is behind.
func TestRightsAtAServerThatIsBehind(t *testing.T) {
	withTrio(t, func(t *testing.T, s *trio) {
		s.b.Raft.Locked(func() { s.b.Raft.Deaf = true })
		s.write(fsm.ACLTokenDelete, &state.ACLTokenDeleteRequest{TokenIDs: []string{loginToken}})
		s.write(fsm.ACLPolicy, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: somePolicy, Name: "p", Rules: `key "new" { policy = "read" }`}}})
		s.write(fsm.Revocation, &wire.Revocation{Node: "stolen", Time: time.Now(), Until: time.Now().Add(time.Hour)})
		made := servertest.GiveToken(t, s.a.Raft, "made", `key "new" { policy = "read" }`)
		revoked := func() int { return len(s.b.Revocations(s.b.State(), nil)) }
		waiting := state.NewWatchSet()
		if _, err := s.b.Access.Caller(t.Context(), waiting, loginSecret); err != nil || revoked() != 0 {
			t.Fatalf("the server has got the changes: %v", err)
		}

		s.lag(s.b)
		if !waiting.Changed() {
			t.Error("requests that wait do not look at their rights again")
		}
		if _, err := s.b.Access.Authorize(t.Context(), loginSecret); !errors.Is(err, wire.ErrACLNotFound) || s.b.Access.Known(loginSecret) != nil {
			t.Errorf("a deleted token: %v", err)
		}
		for _, secret := range []string{someSecret, made} {
			c, err := s.b.Access.Authorize(t.Context(), secret)
			if err != nil || c.May(acl.Key, "dir/a", acl.Read) || !c.May(acl.Key, "new", acl.Read) || c.Until.IsZero() {
				t.Errorf("%s: %+v, %v", secret, c, err)
			}
			if at, _ := s.a.Access.Authorize(t.Context(), secret); err == nil && at.Stamp() != c.Stamp() {
				t.Errorf("%s has another stamp than at the leader", secret)
			}
		}
		if c, err := s.b.Access.Authorize(t.Context(), ""); err != nil || !c.Anonymous {
			t.Errorf("no token: %+v, %v", c, err)
		}
		if revoked() != 1 {
			t.Error("a revoked certificate is accepted")
		}
		for _, method := range []string{wire.MethodSecureGossipKey, wire.MethodAuthorityKey, wire.MethodConnectCASign} {
			if err := s.c.Pool.Call(t.Context(), s.b.Target, method, &wire.Empty{}, nil); !rpc.Retryable(err) {
				t.Errorf("%s does not send the caller to another server: %v", method, err)
			}
		}

		s.a.Stop()
		if _, err := s.b.Access.Authorize(t.Context(), servertest.RootSecret); err != nil {
			t.Errorf("the leader does not answer: %v", err)
		}
		if s.b.Observe(t.Context()); revoked() != 1 {
			t.Error("the revocation is forgotten when the leader does not answer")
		}
	})
}

// follow subscribes to the service web at a server. It returns a function that reads the next event.
func (s *trio) follow(n *servertest.Node, asConsul bool) (next func() (*subscribe.Event, error)) {
	ctx, cancel := servertest.WithDeadline(servertest.Patience)
	s.t.Cleanup(cancel)
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: protocols, DialContext: func(context.Context, string, string) (net.Conn, error) {
		return s.dial(ctx, n.Target, 0)
	}}
	body := subscribe.AppendRequest(nil, &subscribe.Request{Topic: subscribe.ServiceHealth, Key: "web", Token: servertest.RootSecret})
	req, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://server"+subscribe.Method, bytes.NewReader(body))
	if !asConsul {
		req.Header.Set(subscribe.ContactHeader, "1")
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		s.t.Fatal(err)
	}
	return func() (*subscribe.Event, error) {
		b, err := subscribe.ReadMessage(resp.Body, subscribe.MaxMessage)
		if err != nil {
			return nil, cmp.Or(subscribe.ReadStatus(resp.Trailer), err)
		}
		return subscribe.DecodeEvent(b)
	}
}

// instances reads a snapshot from a stream, and returns how many instances it has.
func instances(next func() (*subscribe.Event, error)) (n int, err error) {
	for ; ; n++ {
		if event, err := next(); err != nil || event.EndOfSnapshot {
			return n, err
		}
	}
}

// No stream sleeps on a server that is behind. Clients of Lictor go elsewhere, and those of Consul get another server's events.
func TestStreamsOfAServerThatIsBehind(t *testing.T) {
	withTrio(t, func(t *testing.T, s *trio) {
		open := func(asConsul bool, want int) func() (*subscribe.Event, error) {
			t.Helper()
			next := s.follow(s.b, asConsul)
			if n, err := instances(next); n != want || err != nil {
				t.Fatalf("%d instances, want %d: %v", n, want, err)
			}
			return next
		}
		ends := func(what string, next func() (*subscribe.Event, error), code subscribe.Code) {
			t.Helper()
			event, err := next()
			if status, ok := errors.AsType[*subscribe.StatusError](err); !ok || status.Code != code {
				t.Errorf("%s: got %+v, %v; want the status %d", what, event, err, code)
			}
		}
		register := func(node string) {
			s.write(fsm.Register, &wire.RegisterRequest{Node: node, Address: "10.0.0.9", Service: &wire.NodeService{ID: "web", Service: "web"}})
		}
		ours, consuls := open(false, 3), open(true, 3)
		s.lag(s.b)
		register("n4")
		ends("an open stream of Lictor", ours, subscribe.Unavailable)
		ends("an open stream of Consul", consuls, subscribe.Aborted)
		ends("a new stream of Lictor", s.follow(s.b, false), subscribe.Unavailable)

		s.lag(s.c)
		s.b.Router.Avoid("dc1", "a")
		ends("a stream that is passed on to a server that is behind, too", s.follow(s.b, true), subscribe.Unavailable)
		consuls = open(true, 4)
		register("n5")
		if event, err := consuls(); err != nil || event.Health.Instance.Node.Node != "n5" {
			t.Errorf("a stream that is passed on: %+v, %v", event, err)
		}

		s.cluster.Lead(nil)
		s.b.Observe(t.Context())
		ends("a stream that is passed on, without a leader", consuls, subscribe.Aborted)
		open(true, 3)
		s.b.Raft.Locked(func() { s.b.Raft.Contact = 0 })
		ours = open(false, 3) // at once, as after a start: the stream does not wait for the monitor
		s.b.Raft.Locked(func() { s.b.Raft.Contact = lagAge })
		s.b.Observe(t.Context())
		ends("a stream of Lictor, after an election has taken too long", ours, subscribe.Unavailable)
		ends("a new stream of Lictor, without a leader", s.follow(s.b, false), subscribe.Unavailable)
		open(true, 3)

		s.cluster.Lead(s.a.Raft)
		s.catchUp(s.b)
		ours = open(false, 3)
		s.b.Raft.Locked(func() { s.b.Raft.Contact = 2 * call.OutdatedAfter })
		s.b.Observe(t.Context())
		ends("a stream of Lictor, long after the server was up to date", ours, subscribe.Unavailable)
	})
}
