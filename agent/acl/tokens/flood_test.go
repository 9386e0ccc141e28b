package tokens_test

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
	"lictor/agent/acl/tokens"
	"lictor/rpc/wire"
)

// countingRPC records the largest number of concurrent calls.
type countingRPC struct {
	tokens.RPC
	mu            sync.Mutex
	running, peak int
}

func (c *countingRPC) Call(ctx context.Context, method string, args, reply any) error {
	c.add(1)
	defer c.add(-1)
	return c.RPC.Call(ctx, method, args, reply)
}

func (c *countingRPC) add(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running += n
	c.peak = max(c.peak, c.running)
}

// The flood is so large that its last token waits longer than any timeout of the resolver.
const (
	floodSize  = 30 * acl.MaxLookups
	lookupTime = 800 * time.Millisecond // of a valid token; an unknown token takes half as long
)

var downPolicies = []string{"allow", "deny", "extend-cache", "async-cache"}

// flood resolves floodSize unknown tokens at once, and passes each result to check. It returns when all callers wait.
func flood(t *testing.T, r *tokens.Resolver, check func(*acl.Caller, error)) (callers *sync.WaitGroup) {
	callers = &sync.WaitGroup{}
	for i := range floodSize {
		callers.Go(func() { check(r.Resolve(t.Context(), fmt.Sprint("unknown ", i))) })
	}
	synctest.Wait()
	return callers
}

// During a flood of unknown tokens, every caller gets the verdict of the servers. Only tokens that are new to the agent wait.
func TestFloodOfUnknownTokens(t *testing.T) {
	for _, policy := range downPolicies {
		t.Run(policy, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, slots := newServers(), &tokens.Slots{}
				for _, secret := range []string{"new", "cached", "deleted", "default"} {
					s.grant(secret, "web")
				}
				set(t, slots, tokens.Default, "default")
				set(t, slots, tokens.Recovery, "recovery")
				calls := &countingRPC{RPC: s}
				r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.DownPolicy, c.RPC, c.Slots = policy, calls, slots })
				resolve(t, r, "cached")
				resolve(t, r, "deleted")
				time.Sleep(time.Hour)
				s.with(func() { s.slow = lookupTime; delete(s.tokens, "dc1 deleted") })

				var wrong atomic.Int32
				callers := flood(t, r, func(_ *acl.Caller, err error) {
					if !errors.Is(err, wire.ErrACLNotFound) {
						wrong.Add(1)
					}
				})
				callers.Go(func() {
					if c, err := r.Resolve(t.Context(), "new"); err != nil || c.Accessor != "accessor of new" {
						t.Errorf("a new token: %+v, %v", c, err)
					}
				})
				if policy == "async-cache" { // the first caller after the TTL does not wait for the verdict
					resolve(t, r, "deleted")
					time.Sleep(lookupTime)
				} else if c, err := r.Resolve(t.Context(), "deleted"); !errors.Is(err, wire.ErrACLNotFound) {
					t.Errorf("a deleted token: %+v, %v", c, err)
				}
				for secret, accessor := range map[string]string{
					"cached": "accessor of cached", "default": "accessor of default", "recovery": "agent-recovery:n1", "": wire.ACLAnonymousAccessor,
				} {
					begun := time.Now()
					c, err := r.Resolve(t.Context(), secret)
					if took := time.Since(begun); err != nil || c.Accessor != accessor || took > 2*lookupTime {
						t.Errorf("the token %q after %v: %+v, %v", secret, took, c, err)
					}
				}
				for _, secret := range []string{"deleted", "another"} {
					if c := r.Known(secret); c != nil {
						t.Errorf("the token %q has rights without a verdict: %+v", secret, c)
					}
				}
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
				defer cancel()
				if c, err := r.Resolve(ctx, "impatient"); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("a caller that gives up: %+v, %v", c, err)
				}

				callers.Wait()
				if n := wrong.Load(); n > 0 {
					t.Errorf("%d of %d unknown tokens were not refused as unknown", n, floodSize)
				}
				const withoutSlot = 5 // the deleted token, and the four that do not wait
				if calls.peak > acl.MaxLookups+withoutSlot {
					t.Errorf("the servers got %d calls at once", calls.peak)
				}
			})
		})
	}
}

// If the servers really are down, the down policy reaches the callers in the queue too. No slot is lost.
func TestOutageDuringAFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers()
		s.hang = true
		calls := &countingRPC{RPC: s}
		r := newResolver(t, s, func(c *tokens.ResolverConfig) { c.DownPolicy, c.RPC = "allow", calls })
		begun := time.Now()
		var refused atomic.Int32
		flood(t, r, func(c *acl.Caller, err error) {
			if err != nil || !c.May(acl.Service, "web", acl.Write) {
				refused.Add(1)
			}
		}).Wait()
		if took := time.Since(begun); refused.Load() > 0 || took > 7*time.Second {
			t.Errorf("%d callers were refused, and the last one has waited for %v", refused.Load(), took)
		}

		time.Sleep(time.Minute)
		s.with(func() { s.hang = false })
		resolve(t, r, "")
		calls.peak = 0
		flood(t, r, func(*acl.Caller, error) {}).Wait()
		if calls.peak != acl.MaxLookups {
			t.Errorf("%d lookups at once after the outage, want %d", calls.peak, acl.MaxLookups)
		}
	})
}
