package leader_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// machine is a client agent whose name changes. Its node ID stays.
type machine struct {
	t *testing.T
	c *servertest.RaftCluster
	n *servertest.RaftServer
}

const machineID = "11111111-2222-3333-4444-555555555555"

func (m machine) member(name string) serf.Member {
	member := servertest.Client(name, "10.1.2.3")
	member.Tags["id"] = machineID
	return member
}

// starts lets the agent start with a name. It registers itself with its service, and joins.
func (m machine) starts(name string) {
	m.registers(name)
	m.c.LAN.Set(m.member(name), serf.EventMemberJoin)
	m.settles()
}

func (m machine) registers(name string) {
	m.n.Must(m.t, fsm.Register, &wire.RegisterRequest{
		Node: name, ID: machineID, Address: "10.1.2.3", Service: &wire.NodeService{ID: "shop", Service: "shop"},
	})
}

// fails lets gossip give a name up.
func (m machine) fails(name string) {
	member := m.member(name)
	member.Status = serf.StatusFailed
	m.c.LAN.Set(member, serf.EventMemberFailed)
	m.settles()
}

// leaves lets gossip say that a name has left.
func (m machine) leaves(name string) {
	m.t.Helper()
	if err := m.c.LAN.ForceLeave(name); err != nil {
		m.t.Fatal(err)
	}
	m.settles()
}

// settles waits until the leader has checked all members twice.
func (m machine) settles() {
	m.t.Helper()
	passes := m.c.LAN.Passes()
	expect.Eventually(m.t, "more passes", func() bool { return m.c.LAN.Passes() > passes+60 })
}

// is checks that the catalog has the machine under one name only, with its service.
func (m machine) is(name string) {
	m.t.Helper()
	_, nodes := m.n.State().Nodes(nil, nil)
	var names []string
	for _, node := range nodes {
		if !strings.HasPrefix(node.Node, "node-") {
			names = append(names, node.Node)
		}
	}
	_, instances := m.n.State().ServiceNodes(nil, "shop", nil, nil)
	if len(names) != 1 || !strings.EqualFold(names[0], name) || len(instances) != 1 || !strings.EqualFold(instances[0].Node, name) {
		m.t.Errorf("the catalog has the nodes %q and %d instances of the service, want them on %s", names, len(instances), name)
	}
}

func newMachine(t *testing.T, change func(*consensus.Config, *leader.Config)) machine {
	t.Helper()
	c := servertest.NewRaftCluster(t)
	m := machine{t, c, c.First(change)}
	m.starts("old")
	m.is("old")
	return m
}

// A machine comes back with another name. It keeps its service when gossip gives the old name up.
func TestRenamedMachineKeepsItsServices(t *testing.T) {
	t.Parallel()
	for name, run := range map[string]func(machine) (now string){
		"crashed": func(m machine) string {
			m.starts("new") // gossip believes for some seconds that the old name is alive, too
			m.is("new")
			m.fails("old")
			return "new"
		},
		"left": func(m machine) string {
			m.leaves("old")
			m.starts("new")
			return "new"
		},
		"forgotten": func(m machine) string {
			m.starts("new")
			m.fails("old")
			m.c.LAN.Reap(m.member("old"))
			return "new"
		},
		"twice": func(m machine) string {
			m.starts("new")
			m.fails("old")
			m.starts("newer")
			m.fails("new")
			return "newer"
		},
		"back": func(m machine) string {
			m.starts("new")
			m.fails("old")
			m.starts("old")
			m.fails("new")
			return "old"
		},
		"gossip is late": func(m machine) string {
			m.registers("new")
			m.c.LAN.Set(m.member("old"), serf.EventMemberUpdate)
			passes := m.c.LAN.Passes()
			for m.c.LAN.Passes() == passes {
				time.Sleep(time.Millisecond)
			}
			synctest.Wait()
			m.c.LAN.Set(m.member("new"), serf.EventMemberJoin)
			return "new"
		},
		"off": func(m machine) string {
			m.starts("new")
			m.fails("old")
			m.fails("new")
			return "new"
		},
		"new leader": func(m machine) string {
			m.fails("old")
			m.starts("new")
			m.n.Duties.Restored() // all duties begin anew
			return "new"
		},
		"in upper case": func(m machine) string { // for the catalog, this is the same name
			m.starts("OLD")
			m.fails("old")
			m.c.LAN.Reap(m.member("old"))
			return "old"
		},
		"by hand": func(m machine) string { // the machine is gone, and an operator has registered its successor
			m.fails("old")
			m.registers("external")
			return "external"
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				m := newMachine(t, nil)
				now := run(m)
				m.settles()
				m.is(now)
				if status, _ := m.c.Health(m.n, now); status == "critical" && name != "off" {
					t.Errorf("%s is %s", now, status)
				}
			})
		})
	}
}

// An agent whose token does not permit it to register itself gets its new name from the leader.
func TestLeaderRenamesNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newMachine(t, nil)
		m.c.LAN.Set(m.member("new"), serf.EventMemberJoin)
		m.settles()
		if m.c.Node(m.n, "old") == nil {
			t.Error("the leader believes the new name although the old one is alive")
		}
		m.fails("old")
		expect.Eventually(t, "the new name is in the catalog", func() bool { return m.c.Node(m.n, "new") != nil && m.c.Node(m.n, "old") == nil })
	})
}

// A name is taken over by another machine or by a node that an operator registers.
func TestNameIsTakenOver(t *testing.T) {
	t.Parallel()
	const other = "99999999-2222-3333-4444-555555555555"
	register := func(m machine, id string) {
		m.n.Must(m.t, fsm.Register, &wire.RegisterRequest{
			Node: "old", ID: id, Address: "10.9.9.9", Service: &wire.NodeService{ID: "shop", Service: "shop"},
		})
	}
	t.Run("by a machine that gossip does not know yet", func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			m := newMachine(t, func(_ *consensus.Config, lc *leader.Config) { lc.Times.Retry = time.Hour })
			m.n.Must(t, fsm.Register, &wire.RegisterRequest{Node: "old", SkipNodeUpdate: true, Check: &wire.HealthCheck{CheckID: wire.SerfHealth, Status: wire.HealthCritical}})
			register(m, other)
			m.leaves("old")
			m.is("old")
			joins := servertest.Client("old", "10.9.9.9")
			joins.Tags["id"] = other
			m.c.LAN.Set(joins, serf.EventMemberJoin)
			m.settles()
			m.is("old")
			if node := m.c.Node(m.n, "old"); node.ID != other || node.Address != "10.9.9.9" {
				t.Errorf("%+v", node)
			}
		})
	})
	// The catalog has the node as it was before: it was restored from a backup, or the machine came back with an
	// empty data directory before gossip missed it.
	for name, want := range map[string]struct {
		member serf.MemberStatus
		id     string
		health string
	}{
		"by a machine that is alive":   {serf.StatusAlive, other, wire.HealthPassing},
		"by a machine that has failed": {serf.StatusFailed, machineID, wire.HealthCritical},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				m := newMachine(t, nil)
				member := servertest.Client("old", "10.9.9.9")
				member.Tags["id"], member.Status = other, want.member
				m.c.LAN.Set(member, serf.EventMemberUpdate)
				expect.Eventually(t, "the catalog has what gossip says", func() bool {
					status, _ := m.c.Health(m.n, "old")
					return m.c.Node(m.n, "old").ID == want.id && status == want.health
				})
				before := m.n.LastIndex()
				m.settles()
				if after := m.n.LastIndex(); after != before {
					t.Errorf("wrote %d more entries", after-before)
				}
			})
		})
	}
	t.Run("by hand", func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			m := newMachine(t, nil)
			m.leaves("old")
			for _, id := range []string{other, ""} {
				if m.c.Node(m.n, "old") != nil {
					t.Fatal("the node is still there")
				}
				register(m, id)
				m.settles()
				m.is("old")
				m.n.Must(t, fsm.Deregister, &wire.DeregisterRequest{Node: "old"})
			}
		})
	})
}

// A server with another name keeps its place in the cluster, even if it is off when gossip forgets
// the old name.
func TestRenamedServerStaysInTheCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		a := c.First(func(_ *consensus.Config, lc *leader.Config) { lc.Autopilot.CleanupDeadServers = false })
		b := c.Start("b", nil)
		c.Join(b)
		expect.Eventually(t, "two servers", func() bool { return len(a.Peers()) == 2 && c.Node(a, "node-b") != nil })
		renamed := servertest.ServerMember("node-new", b.ID, b.Addr)
		a.Must(t, fsm.Register, &wire.RegisterRequest{Node: "node-new", ID: b.ID, Address: "127.0.0.1"})
		c.LAN.Set(renamed, serf.EventMemberJoin)
		old := servertest.ServerMember("node-b", b.ID, b.Addr)
		old.Status = serf.StatusFailed
		c.LAN.Set(old, serf.EventMemberFailed)
		expect.Eventually(t, "the new name has the service consul", func() bool {
			_, s := a.State().NodeServices(nil, "node-new")
			return s != nil && s.Services["consul"] != nil && c.Node(a, "node-b") == nil
		})
		renamed.Status = serf.StatusFailed
		c.LAN.Set(renamed, serf.EventMemberFailed)
		c.Mu.Lock()
		delete(c.Nodes, b.Addr) // it does not answer
		c.Mu.Unlock()
		c.LAN.Reap(old)
		passes := c.LAN.Passes()
		expect.Eventually(t, "more passes", func() bool { return c.LAN.Passes() > passes+60 })
		if len(a.Peers()) != 2 {
			t.Errorf("the cluster is %q", a.Peers())
		}
	})
}
