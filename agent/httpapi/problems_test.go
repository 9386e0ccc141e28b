package httpapi

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc"
	"lictor/rpc/wire"
)

const (
	longestWaitForProblems = 6 * time.Second // five for the servers, and one for a last read
	pollInterval           = 2 * time.Second // of a blocking query, for problems
)

// intercepted is a backend whose calls a test can answer. If answer returns false, the servers do.
type intercepted struct {
	Backend
	answer func(ctx context.Context, method string, args, reply any) (bool, error)
}

func (b intercepted) RPC(ctx context.Context, method string, args, reply any) error {
	if done, err := b.answer(ctx, method, args, reply); done {
		return err
	}
	return b.Backend.RPC(ctx, method, args, reply)
}

func TestFailingWithoutAnAnswer(t *testing.T) {
	const far = wire.ErrRemoteDCUnreachable
	refused := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	for name, row := range map[string]struct {
		server serf.MemberStatus // of the only one in gossip
		err    error             // of each call; nil hangs
		consul bool              // the servers lack Health.Servers
		hidden bool              // the token cannot be looked up
		query  string
		kind   wire.ProblemKind
		says   string
		words  wire.Error // of the error without ?explain, if not ErrNoServers
	}{
		"no server":             {err: wire.ErrNoServers, kind: wire.ProblemNoServer, says: "lictor join"},
		"all have left":         {server: serf.StatusLeft, err: wire.ErrNoServers, kind: wire.ProblemNoServer},
		"all have failed":       {server: serf.StatusFailed, err: wire.ErrNoServers, kind: wire.ProblemUnreachable, says: "Known servers: s1."},
		"refused":               {server: serf.StatusAlive, err: refused, kind: wire.ProblemUnreachable, says: "RPC port"},
		"all hang":              {server: serf.StatusAlive, kind: wire.ProblemUnreachable, says: "Known servers: s1."},
		"hidden servers":        {server: serf.StatusAlive, err: refused, hidden: true, kind: wire.ProblemUnreachable, says: "cannot check it"},
		"another datacenter":    {err: far, query: "dc=dc2", kind: wire.ProblemUnreachable, says: "datacenter dc2", words: far},
		"Consul, and they wait": {consul: true, kind: wire.ProblemNoLeader, words: wire.ErrNoLeader},
		"Consul, and no leader": {err: rpc.RemoteError(wire.ErrNoLeader), consul: true, kind: wire.ProblemNoLeader, words: wire.ErrNoLeader},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, f := cachedAPI(t, Data{})
				f.members, f.control.Enabled = []serf.Member{{Name: "c1", Status: serf.StatusAlive}}, row.hidden
				if row.server != serf.StatusNone {
					f.members = append(f.members, serf.Member{Name: "s1", Status: row.server, Tags: map[string]string{"role": "consul"}})
				}
				a = withBackend(t, a, intercepted{f, func(ctx context.Context, method string, _, _ any) (bool, error) {
					switch {
					case row.consul && method == wire.MethodHealthServers:
						return true, wire.ErrNoMethod
					case row.consul && method == wire.MethodStatusLeader:
						return true, nil
					case row.err == nil:
						<-ctx.Done()
						return true, ctx.Err()
					}
					return true, row.err
				}})
				wantFailingError(t, a, "?"+row.query, cmp.Or(row.words, wire.ErrNoServers))
				wantFailingError(t, a, "?stale&"+row.query, cmp.Or(row.words, wire.ErrNoServers))
				begun := time.Now()
				got, _ := getFailing(t, a, "?explain&"+row.query)
				if len(got.Problems) != 1 || len(got.Services) != 1 || !got.CatalogNotRead || time.Since(begun) > longestWaitForProblems {
					t.Fatalf("after %s: %+v", time.Since(begun), got)
				}
				p := got.Problems[0]
				if p.Kind != row.kind || !p.StopsWrites || !strings.Contains(p.Text+p.Advice, row.says) {
					t.Errorf("%+v", p)
				}
				if row.hidden && strings.Contains(p.Text+p.Detail+strings.Join(p.Others, ""), "s1") {
					t.Errorf("a hidden server is named: %+v", p)
				}
			})
		})
	}
}

func wantFailingError(t *testing.T, a *API, query string, words wire.Error) {
	t.Helper()
	resp := serveOne(t, a, "/v1/health/failing"+query)
	body, _ := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusInternalServerError || !strings.HasPrefix(string(body), string(words)) {
		t.Errorf("%s: %s %s, want 500 %s", query, resp.Status, body, words)
	}
}

// Like any other read, the request fails without a leader, unless it permits a stale answer.
func TestFailingNeedsTheLeader(t *testing.T) {
	needs := []wire.ProblemKind{
		wire.ProblemNoServer, wire.ProblemUnreachable, wire.ProblemNoLeader, wire.ProblemCutOff, wire.ProblemNoMajority, wire.ProblemNotReady,
		wire.ProblemKeptOut,
	}
	for kind := range wire.ProblemKinds {
		t.Run(string(kind), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, f := cachedAPI(t, Data{})
				a = withBackend(t, a, intercepted{f, func(_ context.Context, method string, _, reply any) (bool, error) {
					if method == wire.MethodHealthServers {
						reply.(*wire.ServerProblems).Problems = wire.Problems{{Kind: kind, StopsWrites: true}}
					}
					return method == wire.MethodHealthServers, nil
				}})
				got, _ := getFailing(t, a, "?explain")
				if got.Unanswered != slices.Contains(needs, kind) {
					t.Errorf("%+v", got)
				}
				switch {
				case got.CatalogNotRead:
					wantFailingError(t, a, "", wire.ErrNoServers)
				case got.Unanswered:
					wantFailingError(t, a, "", wire.ErrNoLeader)
					getFailing(t, a, "?stale")
				default:
					getFailing(t, a, "")
				}
			})
		})
	}
}

// A blocking query ends when a problem begins or ends, also between two queries, and although the leader hangs.
func TestFailingFollowsProblems(t *testing.T) {
	for name, stops := range map[string]bool{"a follower": false, "the leader": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, f := cachedAPI(t, Data{})
				fill(t, f.servers, "n1", &wire.HealthCheck{Status: wire.HealthCritical}, nil)
				var sick atomic.Bool
				a = withBackend(t, a, intercepted{f, func(ctx context.Context, method string, args, reply any) (bool, error) {
					switch {
					case !sick.Load():
					case method == wire.MethodHealthServers:
						reply.(*wire.ServerProblems).Problems = wire.Problems{{Kind: wire.ProblemDisk, Node: "s1", StopsWrites: stops}}
						return true, nil
					case stops && !args.(wire.ReadRequest).Options().AllowStale:
						<-ctx.Done()
						return true, ctx.Err()
					}
					return false, nil
				}})
				_, index := getFailing(t, a, "")
				next := func(when string, problems int, least, most time.Duration) {
					t.Helper()
					var got wire.Failing
					begun := time.Now()
					got, index = getFailing(t, a, "?wait=5m&index="+index)
					hasNode := slices.ContainsFunc(got.Nodes, func(n *wire.FailingNode) bool { return n.Node == "n1" })
					if took := time.Since(begun); len(got.Problems) != problems || !hasNode || took < least || took > most {
						t.Errorf("%s, after %s: %+v", when, took, got)
					}
				}
				time.AfterFunc(time.Minute+time.Second, func() { sick.Store(true) })
				next("it begins", 1, time.Minute, time.Minute+time.Second+pollInterval)
				next("it lasts", 1, pollInterval, pollInterval)
				sick.Store(false)
				next("it has ended", 0, 0, 0)
				next("nothing happens", 0, 5*time.Minute, 6*time.Minute)
			})
		})
	}
}

// An agent reports its own problems also if it may not call a server, or is told not to.
func TestFailingWithoutCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		own := func() wire.Problems {
			return wire.Problems{{Kind: wire.ProblemLimit, Node: "c1"}, {Kind: wire.ProblemExpiry, Node: "c1"}}
		}
		a.cfg.OwnProblems, a.cfg.KnownProblems = own, own
		var calls atomic.Int64
		a = withBackend(t, a, intercepted{f, func(context.Context, string, any, any) (bool, error) {
			calls.Add(1)
			return true, wire.ErrRateLimited
		}})
		for query, wantCalls := range map[string]int64{"?explain": 1, "?local": 0} {
			got, _ := getFailing(t, a, query)
			if made := calls.Swap(0); len(got.Problems) != 1 || len(got.Notices) != 1 || !got.CatalogNotRead || made != wantCalls {
				t.Errorf("%s, after %d calls: %+v", query, made, got)
			}
		}
	})
}
