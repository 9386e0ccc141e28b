package leader_test

import (
	"cmp"
	"fmt"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// The node IDs and the addresses of two machines. The catalog has the node "db" with the first of each.
const (
	dbID, webID     = "11111111-0000-0000-0000-000000000001", "11111111-0000-0000-0000-000000000002"
	dbAddr, webAddr = "10.0.0.1", "10.0.0.2"
)

// The metadata that shows who has written a node.
var (
	byAgent  = map[string]string{"consul-network-segment": "", "consul-version": "1.2.3"}
	byLeader = map[string]string{"consul-version": "1.2.3"}
)

// claimCluster is a cluster of one server, in which members claim the node "db".
type claimCluster struct {
	*servertest.RaftCluster
	t      *testing.T
	leader *servertest.RaftServer
}

func startClaimCluster(t *testing.T, accessControl bool) claimCluster {
	t.Helper()
	c := servertest.NewRaftCluster(t)
	c.Configure = func(cfg *server.Config) { cfg.ACL.Enabled = accessControl }
	return claimCluster{c, t, c.First(nil)}
}

// register writes the node "db" as a caller of the API does. serfHealth is the status of that check, or "" for none.
func (c claimCluster) register(id, addr, serfHealth string, meta map[string]string) {
	c.t.Helper()
	req := &wire.RegisterRequest{
		Node: "db", ID: id, Address: addr, NodeMeta: maps.Clone(meta), Service: &wire.NodeService{ID: "billing", Service: "billing"},
	}
	if serfHealth != "" {
		req.Check = &wire.HealthCheck{CheckID: wire.SerfHealth, Name: "Serf Health Status", Status: serfHealth}
	}
	if serfHealth == wire.HealthCritical {
		req.Check.Output, req.Check.Notes = "Agent not live or unreachable", "since "+time.Now().UTC().Format(time.RFC3339)
	}
	c.leader.Must(c.t, fsm.Register, req)
}

func (c claimCluster) note(changes ...state.MetadataChange) {
	c.t.Helper()
	for _, change := range changes {
		if _, err := c.leader.ApplyEntry(c.t.Context(), fsm.MetadataEntry(change)); err != nil {
			c.t.Fatal(err)
		}
	}
}

// announce puts a member into gossip, and waits until the leader has checked it several times.
func (c claimCluster) announce(m serf.Member) {
	c.t.Helper()
	c.LAN.Set(m, serf.EventMemberUpdate)
	c.settle()
}

func (c claimCluster) settle() {
	c.t.Helper()
	passes := c.LAN.Passes()
	expect.Eventually(c.t, "more passes", func() bool { return c.LAN.Passes() > passes+40 })
}

// catalogNode is what a test compares of a node. The zero value means that there is no such node.
type catalogNode struct {
	id, addr, serfHealth string
	hasService           bool
}

func (c claimCluster) want(name string, want catalogNode) {
	c.t.Helper()
	var got catalogNode
	if n := c.Node(c.leader, name); n != nil {
		status, _ := c.Health(c.leader, name)
		got = catalogNode{n.ID, n.Address, status, len(c.leader.State().ServicesWithID(name, "billing")) > 0}
	}
	if got != want {
		c.t.Errorf("the node %s is %+v, want %+v", name, got, want)
	}
}

func gossipMember(name, id, addr string, status serf.MemberStatus) serf.Member {
	m := servertest.Client(name, addr)
	m.Tags["id"], m.Status = id, status
	return m
}

// rowOf returns the row of a client that has joined as certName, and is now named node.
func rowOf(key, certName, node string) state.MetadataChange {
	return state.RowChange(&wire.RosterRow{Key: key, CertName: certName, Node: node, Since: time.Now()})
}

// foundBy returns the record that an agent has got the name "db" while the catalog had that node.
func foundBy(owners ...string) state.MetadataChange {
	return state.FoundNodeChange(&wire.FoundNode{Node: "db", Index: 1 << 32, Owners: owners})
}

// No member changes or deletes a node that was registered through the API, whatever it copies from that node.
func TestGossipLeavesANodeWithoutSerfHealthAlone(t *testing.T) {
	t.Parallel()
	for _, nodeID := range []string{"", dbID} {
		for _, name := range []string{"db", "DB", "web"} {
			t.Run(fmt.Sprintf("node ID %q, member %s", nodeID, name), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := startClaimCluster(t, true)
					c.register(nodeID, dbAddr, "", nil)
					for _, id := range []string{"", dbID, webID} {
						for _, addr := range []string{dbAddr, webAddr} {
							for _, status := range []serf.MemberStatus{serf.StatusAlive, serf.StatusFailed, serf.StatusLeft} {
								c.announce(gossipMember(name, id, addr, status))
								if c.want("db", catalogNode{nodeID, dbAddr, "", true}); t.Failed() {
									t.Fatalf("that was after the member with the ID %q at %s was %s", id, addr, status)
								}
							}
						}
					}
				})
			})
		}
	}
}

func TestWhatGossipMayDoToANode(t *testing.T) {
	t.Parallel()
	const passing, critical = wire.HealthPassing, wire.HealthCritical
	type notes = []state.MetadataChange
	member := notes{rowOf("key", "db", "db")}
	isDown := catalogNode{dbID, dbAddr, critical, true}
	for name, test := range map[string]struct {
		withoutACLs bool
		// The node "db" before.
		hasNoID    bool
		wasServer  bool
		serfHealth string
		meta       map[string]string
		roster     notes
		// The member in gossip. By default, it is named "db", and is alive.
		name, id, addr string
		status         serf.MemberStatus

		want, wantWeb catalogNode
	}{
		"without access control, gossip takes any node": {
			withoutACLs: true, id: webID, addr: webAddr, want: catalogNode{webID, webAddr, passing, true}},
		"without access control, gossip moves a member": {
			withoutACLs: true, serfHealth: critical, meta: byAgent, roster: member, id: dbID, addr: webAddr, want: catalogNode{dbID, webAddr, passing, true}},

		"an agent registers before it joins":     {meta: byAgent, id: dbID, addr: dbAddr, want: catalogNode{dbID, dbAddr, passing, true}},
		"it fails before the leader sees it":     {meta: byAgent, id: dbID, addr: dbAddr, status: serf.StatusFailed, want: isDown},
		"it leaves before the leader sees it":    {meta: byAgent, id: dbID, addr: dbAddr, status: serf.StatusLeft},
		"another address comes before it":        {meta: byAgent, id: dbID, addr: webAddr, want: catalogNode{dbID, dbAddr, "", true}},
		"another ID comes before it":             {meta: byAgent, id: webID, addr: dbAddr, want: catalogNode{dbID, dbAddr, "", true}},
		"an operator has removed its serfHealth": {meta: byLeader, id: dbID, addr: dbAddr, want: catalogNode{dbID, dbAddr, passing, true}},

		"an agent without a row moves": {serfHealth: critical, meta: byAgent, id: dbID, addr: webAddr, want: catalogNode{dbID, webAddr, passing, true}},
		"an agent without a row is reinstalled": {
			serfHealth: passing, meta: byAgent, id: webID, addr: webAddr, want: catalogNode{webID, webAddr, passing, true}},
		"the row has ended": {
			serfHealth: critical, meta: byAgent, roster: notes{state.RowChange(&wire.RosterRow{Key: "key", Node: "db", Ended: true})},
			id: dbID, addr: webAddr, want: catalogNode{dbID, webAddr, passing, true}},

		"a member returns": {serfHealth: critical, meta: byAgent, roster: member, id: dbID, addr: dbAddr, want: catalogNode{dbID, dbAddr, passing, true}},
		"a member fails":   {serfHealth: passing, meta: byAgent, roster: member, id: dbID, addr: dbAddr, status: serf.StatusFailed, want: isDown},
		"a member leaves":  {serfHealth: passing, meta: byAgent, roster: member, id: dbID, addr: dbAddr, status: serf.StatusLeft},

		"a member's name":                   {serfHealth: critical, meta: byAgent, roster: member, id: webID, addr: webAddr, want: isDown},
		"a member's name and ID":            {serfHealth: critical, meta: byAgent, roster: member, id: dbID, addr: webAddr, want: isDown},
		"a member's name and address":       {serfHealth: critical, meta: byAgent, roster: member, id: webID, addr: dbAddr, want: isDown},
		"a member's name, without an ID":    {serfHealth: critical, meta: byAgent, roster: member, addr: webAddr, want: isDown},
		"a member's name in upper case":     {serfHealth: critical, meta: byAgent, roster: member, name: "DB", id: dbID, addr: webAddr, want: isDown},
		"a member's ID":                     {serfHealth: critical, meta: byAgent, roster: member, name: "web", id: dbID, addr: webAddr, want: isDown},
		"a member whose failure was missed": {serfHealth: passing, meta: byAgent, roster: member, id: dbID, addr: webAddr, want: isDown},
		"a member's name, after a rename in the roster": {
			serfHealth: critical, meta: byAgent, roster: notes{member[0], rowOf("other", "web", "db"), foundBy("key")}, id: webID, addr: webAddr, want: isDown},

		"a member is renamed, and moves": {
			serfHealth: critical, meta: byAgent, roster: notes{rowOf("key", "db", "web")},
			name: "web", id: dbID, addr: webAddr, wantWeb: catalogNode{dbID, webAddr, passing, false}},
		"a member is renamed, and an earlier key keeps the old name": {
			serfHealth: critical, meta: byAgent, roster: notes{member[0], rowOf("later", "db", "web")},
			name: "web", id: dbID, addr: dbAddr, wantWeb: catalogNode{dbID, dbAddr, passing, false}},

		"a program has removed a member's ID": {
			hasNoID: true, serfHealth: critical, roster: member, id: dbID, addr: dbAddr, want: catalogNode{dbID, dbAddr, passing, true}},
		"a program has overwritten a member's address, and its locks stay": {
			hasNoID: true, serfHealth: passing, roster: member, id: dbID, addr: webAddr, want: catalogNode{"", dbAddr, passing, true}},

		"a member moves that has never registered itself": {
			serfHealth: critical, meta: byLeader, roster: member, id: dbID, addr: webAddr, want: catalogNode{dbID, webAddr, passing, false}},
		"it moves after the leader has registered it as failed": {
			hasNoID: true, serfHealth: critical, meta: byLeader, roster: member, id: dbID, addr: webAddr, want: catalogNode{dbID, webAddr, passing, false}},
		"another machine has its name": {serfHealth: critical, meta: byLeader, roster: member, id: webID, addr: webAddr, want: isDown},
		"a server is reinstalled as a client": {
			wasServer: true, serfHealth: critical, meta: byAgent, roster: notes{member[0], rowOf("later", "db", "db"), foundBy("key")},
			id: webID, addr: webAddr, want: catalogNode{webID, webAddr, passing, false}},
		"it keeps its ID and its address, and has not been marked as failed": {
			wasServer: true, serfHealth: passing, meta: byAgent, roster: notes{foundBy()}, id: dbID, addr: dbAddr, want: catalogNode{dbID, dbAddr, passing, false}},
		"a server becomes a client without a join token": {
			wasServer: true, serfHealth: critical, meta: byAgent, roster: member, id: dbID, addr: dbAddr, want: catalogNode{dbID, dbAddr, passing, true}},
		"a client that does not own its node returns": {
			serfHealth: critical, meta: byAgent, roster: notes{member[0], foundBy()}, id: dbID, addr: dbAddr, want: catalogNode{dbID, dbAddr, passing, true}},
		"a join token for a node without serfHealth": {
			roster: notes{member[0], foundBy()}, id: webID, addr: webAddr, want: catalogNode{dbID, dbAddr, "", true}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, nodeID := startClaimCluster(t, !test.withoutACLs), dbID
				if test.hasNoID {
					nodeID = ""
				}
				c.note(test.roster...)
				c.register(nodeID, dbAddr, test.serfHealth, test.meta)
				if test.wasServer {
					consul := &wire.NodeService{ID: wire.ConsulService, Service: wire.ConsulService}
					c.leader.Must(t, fsm.Register, &wire.RegisterRequest{Node: "db", SkipNodeUpdate: true, Service: consul})
				}
				c.announce(gossipMember(cmp.Or(test.name, "db"), test.id, test.addr, cmp.Or(test.status, serf.StatusAlive)))
				c.want("db", test.want)
				c.want("web", test.wantWeb)
				before := c.leader.LastIndex()
				if c.settle(); c.leader.LastIndex() != before {
					t.Errorf("the leader goes on writing: %d more entries", c.leader.LastIndex()-before)
				}
			})
		})
	}
}

// The leader marks a member alive as soon as the member has registered its new address or ID.
func TestMemberChangesItsOwnNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startClaimCluster(t, true)
		c.note(rowOf("key", "db", "db"))
		c.register(dbID, dbAddr, wire.HealthPassing, byAgent)
		for _, id := range []string{dbID, webID} {
			c.announce(gossipMember("db", id, webAddr, serf.StatusAlive))
			c.register(id, webAddr, "", byAgent)
			c.settle()
			c.want("db", catalogNode{id, webAddr, wire.HealthPassing, true})
		}
	})
}

// Gossip can have "DB" beside "db". The member that runs keeps its node, and so its sessions.
func TestAnotherSpellingDoesNotFailAMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startClaimCluster(t, true)
		c.note(rowOf("key", "db", "db"))
		c.register(dbID, dbAddr, "", byAgent)
		c.announce(gossipMember("db", dbID, dbAddr, serf.StatusAlive))
		before := c.leader.LastIndex()
		for _, id := range []string{dbID, webID} {
			c.announce(gossipMember("DB", id, webAddr, serf.StatusAlive))
		}
		if after := c.leader.LastIndex(); after != before {
			t.Errorf("the leader has written %d entries", after-before)
		}
	})
}

// The leader has asked a server at its address. So that server gets its node at once, but not the node of a client.
func TestServerInRaftGetsItsNode(t *testing.T) {
	t.Parallel()
	for _, isServersName := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := startClaimCluster(t, true)
			c.note(state.RowChange(&wire.RosterRow{Key: "key", CertName: "db", Node: "db", Server: isServersName}))
			c.register(dbID, dbAddr, wire.HealthCritical, byAgent)
			s := c.Start(webID, nil)
			m := servertest.ServerMember("db", s.ID, s.Addr)
			c.announce(m)
			if isServersName {
				c.want("db", catalogNode{webID, m.Addr.String(), wire.HealthPassing, true})
			} else {
				c.want("db", catalogNode{dbID, dbAddr, wire.HealthCritical, true})
			}
		})
	}
}
