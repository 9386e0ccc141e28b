package leader_test

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// The leader registers a member whose tag does not name a cluster yet. Then the tag names another cluster.
func TestAForeignMemberDoesNotStayInTheCatalog(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		isServer, hasSession bool
		service              *wire.NodeService
		check                *wire.HealthCheck
		restoredFrom         string
		stays                bool
	}{
		"a client":                      {},
		"a server that does not answer": {isServer: true},
		"with a service":                {service: &wire.NodeService{ID: "web", Service: "web"}, stays: true},
		"with a check":                  {check: &wire.HealthCheck{Node: "z", CheckID: "disk", Status: wire.HealthPassing}, stays: true},
		"with a session":                {hasSession: true, stays: true},
		"its cluster was restored here": {restoredFrom: "other", stays: true},
		"some cluster was restored":     {restoredFrom: wire.FromUnknown, stays: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := servertest.NewRaftCluster(t)
				a, m := cluster.First(nil), servertest.Client("z", "127.0.0.1")
				if c.isServer {
					m = servertest.ServerMember("z", "z", "127.0.0.1:1")
				}
				cluster.LAN.Set(m, serf.EventMemberJoin)
				expect.Eventually(t, "it is registered", func() bool { return cluster.Node(a, "z") != nil })
				a.Must(t, fsm.Register, &wire.RegisterRequest{Node: "z", SkipNodeUpdate: true, Service: c.service, Check: c.check})
				if c.hasSession {
					a.Must(t, fsm.Session, &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{ID: servertest.RootSecret, Node: "z"}})
				}
				identity := wire.ClusterIdentity{ID: a.State().Identity(nil).ID, From: c.restoredFrom}
				if _, err := a.ApplyEntry(t.Context(), fsm.MetadataEntry(state.IdentityChange(identity))); err != nil {
					t.Fatal(err)
				}

				m.Tags["lictor_in"] = "other"
				cluster.LAN.Set(m, serf.EventMemberUpdate)
				passes := cluster.LAN.Passes()
				expect.Eventually(t, "more passes", func() bool { return cluster.LAN.Passes() > passes+40 })
				if node := cluster.Node(a, "z"); (node != nil) != c.stays {
					t.Errorf("its node is %+v", node)
				}
			})
		})
	}
}
