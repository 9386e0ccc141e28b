package leaf

import (
	"context"
	"testing"
	"time"

	"lictor/rpc/wire"
)

// Go compares two times by the monotonic clock if both have a reading of it. That clock stops while the machine is suspended.
func TestRenewalTimeHasNoMonotonicReading(t *testing.T) {
	t.Parallel()
	var failure error
	c := New(Config{Datacenter: "dc1", RPC: func(_ context.Context, _ string, _, reply any) error {
		switch reply := reply.(type) {
		case *wire.IndexedCARoots:
			reply.TrustDomain = "id.consul"
		case *wire.IssuedCert:
			reply.ValidBefore = time.Now().Add(time.Hour)
		}
		return failure
	}})
	for _, failure = range []error{nil, wire.ErrNoServers} {
		e, err := c.getOrRenew(t.Context(), "web", "")
		if err != nil {
			t.Fatal(err)
		}
		if e.renewAt.String() != e.renewAt.Round(0).String() {
			t.Errorf("after the result %v, the next renewal is at %s", failure, e.renewAt)
		}
		e.renewAt = time.Time{}
	}
}
