package trust_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// saveSnapshot returns a function that restores the present state with its ACLs, as lictor snapshot restore -acl does.
func (c *rosterCluster) saveSnapshot() (restore func()) {
	c.t.Helper()
	snapshot, err := c.leader.Raft.FSM.Snapshot()
	must(c.t, err)
	defer snapshot.Release()
	var saved servertest.Sink
	must(c.t, snapshot.Persist(&saved))
	return func() {
		c.t.Helper()
		c.leader.Raft.Locked(func() { // the agents write nothing meanwhile
			const withACL = true
			current := c.state().Snapshot()
			defer current.Close()
			var merged bytes.Buffer
			_, err := fsm.Merge(&merged, bytes.NewReader(saved.Bytes()), current, withACL, c.leader.Raft.Applied)
			must(c.t, err)
			for _, server := range []*servertest.Node{c.leader, c.follower} {
				must(c.t, server.Raft.FSM.Restore(io.NopCloser(bytes.NewReader(merged.Bytes()))))
			}
		})
	}
}

// leadOneTerm runs the leader's duties until end is called, or the test ends.
func (c *rosterCluster) leadOneTerm() (end func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var duties sync.WaitGroup
	duties.Go(func() { c.leader.Trust.Lead(ctx) })
	end = func() { cancel(); duties.Wait() }
	c.t.Cleanup(end)
	return end
}

// A restore brings back a token that an evicted machine knows. Neither lictor health nor lictor evict is content until it is deleted again.
func TestRestoreReopensEviction(t *testing.T) {
	t.Parallel()
	const ownNode, allNodes = `node "web" { policy = "write" }`, `node_prefix "" { policy = "write" }`
	for name, test := range map[string]struct {
		node, rules   string
		isDeletedLate bool   // the operator deletes the token after the eviction, and not before it
		want          string // in lictor health after the restore
	}{
		"a client's own token":                   {"web", ownNode, true, "1 ACL token known to web"},
		"a client's own token, deleted earlier":  {"web", ownNode, false, "1 ACL token known to web"},
		"a shared agent token":                   {"web", allNodes, true, "other nodes can use too: old"},
		"a shared agent token, deleted earlier":  {"web", allNodes, false, "other nodes can use too: old"},
		"a token that a server has seen":         {"c", "", true, "ACL tokens known to c"},
		"a token that the client has never seen": {"web", `node "db" { policy = "write" }`, true, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{ACL: access.Settings{Enabled: true}})
			c.addToken("operator", `operator = "write" keyring = "write"`)
			c.runAgents()
			endTerm := c.leadOneTerm()
			must(t, c.enlist(c.forge("web", tlsutil.RoleClient), wire.EnlistRequest{Node: "web"}))
			c.addToken(wire.ACLAnonymousAccessor, "")
			_, err := c.leader.Raft.Apply(t.Context(), fsm.ACLBootstrap, &state.ACLBootstrapRequest{
				Token: wire.ACLToken{AccessorID: "root", SecretID: "secret-of-root"},
			})
			must(t, err)
			c.addToken("old", test.rules)
			restore := c.saveSnapshot()
			isComplete := func() bool {
				reply, err := c.evictAsOperator(test.node)
				must(t, err)
				return len(reply.WaysIn)+reply.TokensLeft+reply.OldTokenCount == 0
			}
			replaceTokens := func() {
				t.Helper()
				c.deleteTokens("old", "root", "operator")
				c.addToken("operator", `operator = "write" keyring = "write"`)
				if !isComplete() {
					t.Fatal("the eviction is not complete without the old tokens")
				}
				c.wantProblem("")
			}
			if !test.isDeletedLate {
				c.deleteTokens("old")
			}
			isComplete()
			replaceTokens()

			endTerm()
			restore()
			c.leadOneTerm()
			if test.want != "" { // without a repeated eviction
				expect.Eventually(t, "a problem", func() bool { return len(criticalProblems(c.leader)) > 0 })
			}
			if got := isComplete(); got != (test.want == "") {
				t.Errorf("after the restore, the repeated eviction is complete: %t", got)
			}
			c.wantProblem(test.want)
			replaceTokens()
		})
	}
}

// A snapshot from before an eviction has the machine's node. The cluster does not keep it, however late the restore comes. It keeps any other
// node with that name.
func TestRestoreDoesNotBringBackAnEvictedNode(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		history string
		stays   bool
	}{
		"before the eviction":   {"register save revoke forget restore", false},
		"during the eviction":   {"register revoke save forget restore", false},
		"between two evictions": {"revoke register save revoke forget restore", false},
		"twice":                 {"register save revoke forget restore lead restore", false},
		"before the eviction and a new registration":  {"register save revoke forget register restore", false},
		"the name is registered anew":                 {"register revoke forget register", true},
		"after a new registration":                    {"register revoke forget register save restore", true},
		"after a new registration that is gone again": {"register revoke forget register save forget restore", true},
		"a new registration follows the restore":      {"register save revoke forget restore lead register", true},
		"it comes before the leader's duties":         {"register save revoke forget restore register", true},
		"the name is admitted again":                  {"register save revoke forget admit restore", true},
		"an agent with the name runs":                 {"register save revoke forget gossip restore", true},
	} {
		for when, age := range map[string]time.Duration{"at once": 0, "two hours later": 2 * time.Hour} {
			t.Run(when+"/"+name, func(t *testing.T) {
				t.Parallel()
				c := startRoster(t, servertest.Options{})
				c.playRestore(test.history+" lead", age)
				if _, node := c.state().Node(nil, "web"); (node != nil) != test.stays {
					t.Errorf("the node is %+v", node)
				}
			})
		}
	}
}

// A member that was down during an eviction can meet the evicted machine first, and then tell the others that the machine is alive. The
// leader registers whatever gossip has. It removes such a node however late that happens, but not one that anybody uses.
func TestHearsayDoesNotBringBackAnEvictedNode(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		history string
		stays   bool
	}{
		"before the leader's term":               {"register revoke forget hearsay lead", false},
		"while the leader has nothing to do":     {"revoke idle hearsay", false},
		"gossip has the name as alive":           {"revoke gossip hearsay lead", true},
		"the name is registered through the API": {"revoke register lead", true},
		"an agent without a row has the name":    {"revoke hearsay sync lead", true},
		"the node has a service":                 {"revoke hearsay service lead", true},
		"the node has another check":             {"revoke hearsay check lead", true},
		"the name has never been revoked":        {"hearsay lead", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			c.playRestore(test.history, 2*time.Hour)
			expect.Eventually(t, fmt.Sprint("the catalog has the node: ", test.stays), func() bool { return c.hasNode("web") == test.stays })
		})
	}
}

func (c *rosterCluster) hasNode(name string) bool {
	_, node := c.state().Node(nil, name)
	return node != nil
}

// registerFromGossip writes a failed member into the catalog, as the leader does.
func (c *rosterCluster) registerFromGossip(node string) {
	check := &wire.HealthCheck{Node: node, CheckID: wire.SerfHealth, Status: wire.HealthCritical}
	c.apply(fsm.Register, &wire.RegisterRequest{Node: node, Address: "10.0.0.1", Check: check})
}

// playRestore runs steps for the node "web". age is how long ago its revocations were.
func (c *rosterCluster) playRestore(steps string, age time.Duration) {
	c.t.Helper()
	var restore func()
	for i, step := range strings.Fields(steps) {
		revoke := func(node string, age time.Duration) {
			at := time.Now().Add(-age)
			c.apply(fsm.Revocation, &wire.Revocation{Node: node, Known: true, Time: at, Until: at.Add(33 * day)})
		}
		switch step {
		case "register":
			c.apply(fsm.Register, &wire.RegisterRequest{Node: "web", Address: fmt.Sprint("10.0.0.", i+1)})
		case "hearsay":
			c.registerFromGossip("web")
		case "sync": // as an agent registers its node
			c.apply(fsm.Register, &wire.RegisterRequest{Node: "web", Address: "10.0.0.1", NodeMeta: map[string]string{wire.SegmentMeta: ""}})
		case "service":
			c.apply(fsm.Register, &wire.RegisterRequest{Node: "web", SkipNodeUpdate: true, Service: &wire.NodeService{ID: "api", Service: "api"}})
		case "check":
			c.apply(fsm.Register, &wire.RegisterRequest{Node: "web", SkipNodeUpdate: true, Check: &wire.HealthCheck{Node: "web", CheckID: "disk"}})
		case "forget":
			c.apply(fsm.Deregister, &wire.DeregisterRequest{Node: "web"})
		case "revoke":
			revoke("web", age)
		case "admit":
			c.admit("web")
		case "gossip":
			c.leader.Raft.See(append(c.leader.Raft.Members(), servertest.Client("web", "10.0.0.1"))...)
		case "save":
			restore = c.saveSnapshot()
		case "restore":
			restore()
		case "lead": // the leader goes by name, so it has looked at "web" when "zzz" is gone
			c.apply(fsm.Register, &wire.RegisterRequest{Node: "zzz", Address: "10.0.1.1"})
			revoke("zzz", 0)
			end := c.leadOneTerm()
			expect.Eventually(c.t, "the leader has removed revoked machines", func() bool { return !c.hasNode("zzz") })
			end()
		case "idle": // the term goes on
			c.registerFromGossip("zzz")
			revoke("zzz", age)
			c.leadOneTerm()
			expect.Eventually(c.t, "the leader has removed revoked machines", func() bool { return !c.hasNode("zzz") })
		}
	}
}
