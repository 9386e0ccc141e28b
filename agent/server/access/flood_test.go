package access_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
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
