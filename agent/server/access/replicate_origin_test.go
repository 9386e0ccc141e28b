package access_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// replicatedKinds has, for each kind of object, the log entries that create and delete the object "app".
var replicatedKinds = map[string]struct {
	setType, deleteType fsm.MessageType
	set, delete         any
	exists              func(*state.Store) bool
}{
	"policy": {
		fsm.ACLPolicy, fsm.ACLPolicyDelete,
		&state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: "app", Name: "app"}}}, &state.ACLPolicyDeleteRequest{PolicyIDs: []string{"app"}},
		func(s *state.Store) bool { _, o := s.ACLPolicy(nil, "app"); return o != nil },
	},
	"role": {
		fsm.ACLRole, fsm.ACLRoleDelete,
		&state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "app", Name: "app"}}}, &state.ACLRoleDeleteRequest{RoleIDs: []string{"app"}},
		func(s *state.Store) bool { _, o := s.ACLRole(nil, "app"); return o != nil },
	},
	"token": {
		fsm.ACLToken, fsm.ACLTokenDelete,
		&state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{{AccessorID: "app", SecretID: "app"}}}, &state.ACLTokenDeleteRequest{TokenIDs: []string{"app"}},
		func(s *state.Store) bool { _, o := s.ACLToken(nil, "app"); return o != nil },
	},
}

// The primary datacenter loses its data, and starts again with the same configuration. The copies may be the last ones, so they stay until
// the primary has them back, or the operator wants those of the new one.
func TestPrimaryIsFoundedAnew(t *testing.T) {
	for name, kind := range replicatedKinds {
		for _, replicatesTokens := range []bool{false, true} {
			for _, then := range []string{"restored", "copied back", "discarded"} {
				if name == "token" && !replicatesTokens {
					continue
				}
				t.Run(fmt.Sprintf("%s, tokens %t, %s", name, replicatesTokens, then), func(t *testing.T) {
					expect.BubbleWithYamux(t, func(t *testing.T) {
						network := &servertest.Network{}
						d := startDatacentersOn(t, network, func(s *access.Settings) { s.ReplicateTokens = replicatesTokens })
						asPrimary := servertest.Options{Datacenter: "dc2", Network: network, ACL: access.Settings{Enabled: true}}
						promoted := servertest.StartNode(t, d.westC, "w3", asPrimary)
						want := func(when string, hasCopy, runs bool) {
							t.Helper()
							d.lead(d.west[0])
							time.Sleep(5 * time.Second) // of the fake clock
							synctest.Wait()
							s, got := d.status(), kind.exists(d.west[0].Raft.FSM.State())
							if got != hasCopy || s.Running != runs || !runs && !strings.Contains(s.LastErrorMessage, "restore a snapshot of dc1 there") {
								t.Fatalf("%s: the copy exists: %t; the status is %+v", when, got, s)
							}
							d.lead(nil)
						}
						applyTo(t, d.east.Raft, kind.setType, kind.set)
						want("at first", true, true)
						old := d.replacePrimary(network)
						want("with an empty primary", true, false)

						switch then {
						case "restored":
							d.east = old
							d.connect()
						case "copied back":
							applyTo(t, d.east.Raft, kind.setType, kind.set)
						case "discarded":
							d.westC.Lead(promoted.Raft)
							if err := promoted.Access.Seed(servertest.Context(t)); err != nil {
								t.Fatal(err)
							}
							want("after it has been the primary", false, true)
							applyTo(t, d.east.Raft, kind.setType, kind.set)
							want("with a new object", true, true)
							d.replacePrimary(network)
							want("after a second loss", true, false)
							return
						}
						want("when the primary has the object again", true, true)
						applyTo(t, d.east.Raft, kind.deleteType, kind.delete)
						want("when an operator has deleted the last object", false, true)
					})
				})
			}
		}
	}
}

// Consul and earlier builds have stored no origin.
func TestReplicatedTokensShowTheirOrigin(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		network := &servertest.Network{}
		d := startDatacentersOn(t, network, nil)
		_, tokens := d.east.Raft.FSM.State().ACLTokens(nil, &wire.ACLListRequest{})
		d.westC.Lead(d.west[0].Raft)
		applyTo(t, d.west[0].Raft, fsm.ACLToken, &state.ACLTokenSetRequest{
			Tokens: slices.Clone(tokens), ACLTokenOptions: state.ACLTokenOptions{AllowMissingLinks: true, FromReplication: true},
		})
		d.replacePrimary(network)
		d.lead(d.west[0])
		time.Sleep(5 * time.Second) // of the fake clock
		if s := d.status(); s.Running || !strings.Contains(s.LastErrorMessage, "has lost its data") {
			t.Errorf("status: %+v", s)
		}
	})
}

// replacePrimary starts an empty primary datacenter that accepts the replication token, and returns the server of the old one.
func (d *datacenters) replacePrimary(network *servertest.Network) (old *servertest.Node) {
	d.t.Helper()
	time.Sleep(time.Second) // of the fake clock, so that the new anonymous token has another creation time
	old, c := d.east, &servertest.Cluster{}
	d.east = servertest.StartNode(d.t, c, "e", servertest.Options{
		Datacenter: "dc1", Network: network, ACL: access.Settings{Enabled: true, PrimaryDatacenter: "dc1", InitialManagement: servertest.RootSecret},
	})
	c.Lead(d.east.Raft)
	if err := d.east.Access.Seed(servertest.Context(d.t)); err != nil {
		d.t.Fatal(err)
	}
	d.connect()
	return old
}
