package access_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/internal/limit"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// A secondary datacenter gives every unknown token the same answer, however many there are.
func TestFloodOfUnknownTokensInASecondary(t *testing.T) {
	t.Parallel()
	d := startDatacenters(t, nil)
	d.lead(d.west[0])
	useIn(t, d.west[0].Methods, servertest.RootSecret)
	var callers sync.WaitGroup
	var wrong atomic.Int32
	for i := range 4 * acl.MaxLookups {
		callers.Go(func() {
			_, err := d.west[0].Access.Authorize(servertest.Context(t), fmt.Sprint("unknown ", i))
			if !errors.Is(err, wire.ErrACLNotFound) {
				wrong.Add(1)
			}
		})
	}
	useIn(t, d.west[0].Methods, newToken(t, d.east.Methods, wire.ACLToken{}).SecretID)
	callers.Wait()
	if n := wrong.Load(); n > 0 {
		t.Errorf("%d unknown tokens were not refused as unknown", n)
	}
}

// patience is longer than a call may wait for the lookup of its token, in simulated time.
const patience = 15 * time.Second

// While the primary datacenter hangs, calls with unknown tokens do not pile up, and calls with the same token share one slot.
func TestFloodWhileThePrimaryHangs(t *testing.T) {
	const callers = 8 * acl.MaxLookups
	for name, c := range map[string]struct{ server, tokens int }{
		"one token at the leader": {0, 1}, "many tokens at the leader": {0, callers},
		"one token at a follower": {1, 1}, "many tokens at a follower": {1, callers},
	} {
		t.Run(name, func(t *testing.T) {
			expect.BubbleWithYamux(t, func(t *testing.T) {
				network := &servertest.Network{}
				d := startDatacentersOn(t, network, nil)
				d.westC.Lead(d.west[0].Raft)
				hangs, err := network.Listen() // it takes no connection
				if err != nil {
					t.Fatal(err)
				}
				defer hangs.Close()
				for _, n := range d.west {
					n.Router.SetServers("dc1", []rpcclient.Target{{Addr: hangs.Addr().String(), Datacenter: "dc1", Name: "hangs"}})
				}
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				server := d.west[c.server].Access
				var running sync.WaitGroup
				var wrong atomic.Int32
				for i := range callers {
					running.Go(func() {
						if _, err := server.Authorize(ctx, fmt.Sprint("dead ", i%c.tokens)); !errors.Is(err, wire.ErrACLNotFound) {
							wrong.Add(1)
						}
					})
				}
				synctest.Wait()
				if taken := len(server.LookupSlots()); taken != min(c.tokens, acl.MaxLookups) {
					t.Errorf("%d tokens have taken %d slots", c.tokens, taken)
				}
				running.Wait()
				if n := wrong.Load(); n > 0 {
					t.Errorf("%d of %d calls were not refused as unknown", n, callers)
				}
			})
		})
	}
}

// If the primary datacenter answers, a call that gets no slot is refused by a limit. It is not told that its token is unknown.
func TestTheWaitForALookupSlotEnds(t *testing.T) {
	for _, replicates := range []bool{true, false} {
		t.Run(fmt.Sprint("token replication=", replicates), func(t *testing.T) {
			expect.BubbleWithYamux(t, func(t *testing.T) {
				d := startDatacentersOn(t, &servertest.Network{}, func(s *access.Settings) {
					s.ReplicateTokens = replicates
					s.Primary = func(ctx context.Context, _ string) (*acl.Caller, error) { // a resolver without a free slot
						<-ctx.Done()
						return nil, ctx.Err()
					}
				})
				d.lead(d.west[0])
				server := d.west[0].Access
				for server.LookupSlots().TryAcquire() {
				}
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				if _, err := server.Authorize(ctx, "new"); !errors.Is(err, wire.ErrBusy) || limit.Of(err) != limit.TokenLookups {
					t.Errorf("a token that has got no slot: %v", err)
				}
			})
		})
	}
}

// While all slots are taken, only ordinary requests with a token that the server lacks have to wait. The calls with which a client agent
// resolves a token do not, because the client would apply its down policy.
func TestWhoWaitsForALookupSlot(t *testing.T) {
	t.Parallel()
	d := startDatacenters(t, nil)
	d.lead(d.west[0])
	for _, n := range d.west {
		useIn(t, n.Methods, servertest.RootSecret)
		for n.Access.LookupSlots().TryAcquire() {
		}
	}
	for _, n := range d.west {
		useIn(t, n.Methods, servertest.RootSecret)
		options := wire.QueryOptions{Token: "unknown", AllowStale: true}
		for _, dc := range []string{"dc1", "dc2"} {
			for method, req := range map[string]any{
				wire.MethodACLTokenRead:     &wire.ACLTokenReadRequest{TokenID: "unknown", TokenIDType: "secret", Datacenter: dc, QueryOptions: options},
				wire.MethodACLRoleResolve:   &wire.ACLRoleResolveRequest{Datacenter: dc, QueryOptions: options},
				wire.MethodACLPolicyResolve: &wire.ACLPolicyResolveRequest{Datacenter: dc, QueryOptions: options},
			} {
				fails(t, n.Methods, method, req, "ACL not found")
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond) // real time: the patience of the caller
		defer cancel()
		if _, err := n.Access.Authorize(ctx, "unknown"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("an ordinary request with an unknown token: %v", err)
		}
	}

	const secret = "aaaaaaaa-2222-3333-4444-555555555555"
	follower, result := d.west[1].Access, make(chan error)
	newToken(t, d.east.Methods, wire.ACLToken{SecretID: secret})
	go func() { _, err := follower.Authorize(servertest.Context(t), secret); result <- err }()
	follower.LookupSlots().Release()
	if err := <-result; err != nil {
		t.Errorf("a new token, after a slot has become free: %v", err)
	}
}
