package trust

import (
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/enroll"
	"lictor/gossip"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A datacenter generates its first gossip key, unless the change began in another datacenter of its WAN pool.
func TestFirstGossipKeys(t *testing.T) {
	t.Parallel()
	wan := lonePool(t)
	must(t, wan.SetTags(map[string]string{"role": "consul", "dc": "dc1", "id": "1", "port": "8300", "vsn": "2", "build": "1.21.4:lictor-0.1.0"}))
	reconcilerIn := func(dc string, wan *gossip.Pool) *Reconciler {
		return New(Config{
			Settings: func() *Settings { return &Settings{Self: enroll.Agent{Datacenter: dc, Domain: "consul"}} },
			WAN:      wan, Router: rpcroute.New(dc, nil, rpcroute.Options{}), Log: hclog.NewNullLogger(),
		})
	}
	for name, row := range map[string]struct {
		reconciler *Reconciler
		origin     string
	}{
		"the change began here":             {reconcilerIn("dc1", wan), "dc1"},
		"there is no WAN pool":              {reconcilerIn("dc2", nil), "dc1"},
		"the origin is not in the WAN pool": {reconcilerIn("dc1", wan), "dc3"},
	} {
		keys, err := row.reconciler.firstGossipKeys(t.Context(), &wire.SecurePlan{Origin: row.origin}, nil)
		if err != nil || len(keys) != 1 || len(keys[0]) != len(gossip.NewKey()) {
			t.Errorf("%s: got the keys %x and the error %v, want one new key", name, keys, err)
		}
	}

	// A second key would split the WAN pool, so none is generated even if the origin cannot be asked.
	rec, plan := reconcilerIn("dc2", wan), &wire.SecurePlan{Origin: "dc1"}
	if _, err := rec.firstGossipKeys(t.Context(), plan, nil); err == nil || !strings.Contains(err.Error(), "does not know datacenter") {
		t.Errorf("without the CA of the origin: %v", err)
	}
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1})
	must(t, err)
	plan.Datacenters = []wire.SecureDatacenter{{Name: "dc1", CAs: string(ca.Cert)}}
	if _, err := rec.firstGossipKeys(t.Context(), plan, nil); !errors.Is(err, wire.ErrRemoteDCUnreachable) {
		t.Errorf("without a route to the origin: %v", err)
	}
}
