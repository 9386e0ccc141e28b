package trust_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// wantProblem checks that lictor health shows one problem with this detail. With "", there must be none.
// criticalProblems returns what a leader reports, without the notices.
func criticalProblems(leader *servertest.Node) wire.Problems {
	critical, _ := leader.Trust.Problems().Split()
	return critical
}

func (c *rosterCluster) wantProblem(detail string) {
	c.t.Helper()
	problems := criticalProblems(c.leader)
	if len(problems) != min(len(detail), 1) || detail != "" && !strings.Contains(problems[0].Detail, detail) {
		c.t.Errorf("the problems are %+v, want %q", problems, detail)
	}
}

func wantWayIn(t *testing.T, reply *wire.EvictReply, want string) {
	t.Helper()
	if len(reply.WaysIn) != min(len(want), 1) || !strings.Contains(fmt.Sprint(reply.WaysIn), want) {
		t.Errorf("the ways in are %q, want %q", reply.WaysIn, want)
	}
}

// A server that has missed the new gossip key is a way in, until it has only that key or is known to be stopped.
func TestServerThatKeepsTheOldKey(t *testing.T) {
	t.Parallel()
	oldKey := gossip.Fingerprint(keyA)
	for name, test := range map[string]struct {
		report func(newKey string) wire.EncryptionRow // nil means that the server does not answer
		stops  bool
		want   string
	}{
		"it has followed": {report: func(key string) wire.EncryptionRow { return wire.EncryptionRow{Key: key, KeyWAN: key} }},
		"it uses the key": {report: func(string) wire.EncryptionRow { return wire.EncryptionRow{Key: oldKey} }, want: "server late"},
		"it accepts it":   {report: func(key string) wire.EncryptionRow { return wire.EncryptionRow{Key: key, OtherKeys: []string{oldKey}} }, want: "server late"},
		"only in the WAN": {report: func(key string) wire.EncryptionRow { return wire.EncryptionRow{Key: key, KeyWAN: oldKey} }, want: "server late"},
		"it is silent":    {want: "server late"},
		"it does not run": {stops: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			c.admit("web")
			silent, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			defer silent.Close()
			addr, hasFollowed := silent.Addr().String(), atomic.Bool{}
			if test.stops {
				silent.Close()
			} else if test.report != nil {
				addr = startStandIn(t, c.follower.TLS, wire.MethodOperatorEncryptionStatus, func() any {
					key, _ := c.lan.Fingerprints()
					if hasFollowed.Load() {
						return &wire.EncryptionStatus{Rows: []wire.EncryptionRow{{Key: key}}}
					}
					return &wire.EncryptionStatus{Rows: []wire.EncryptionRow{test.report(key)}}
				}).Addr
			}
			setLost := func(servers ...wire.LostServer) {
				lost := c.state().Lost()
				lost.Servers = servers
				c.note(lost.Change())
			}
			setLost(wire.LostServer{Node: "late", ID: "id-of-late", Address: addr})
			for range 2 {
				reply, err := c.evict(t.Context(), "web", true)
				must(t, err)
				wantWayIn(t, reply, test.want)
				c.wantProblem(test.want)
			}

			key, _ := c.lan.Fingerprints()
			if hasFollowed.Store(true); test.report == nil {
				setLost() // lictor force-leave
			}
			reply, err := c.evict(t.Context(), "web", false)
			must(t, err)
			wantWayIn(t, reply, "")
			c.wantProblem("")
			if reply.Keys.Key != key {
				t.Error("the repeated command has changed the gossip key")
			}
		})
	}
}

// startRosterWithACLs starts a cluster whose leader evicts. The token of the function evict is newer than every eviction.
func startRosterWithACLs(t *testing.T, o servertest.Options) (c *rosterCluster, evict func(node string) (*wire.EvictReply, error)) {
	c = startRoster(t, o)
	c.addToken("operator", `operator = "write" keyring = "write"`)
	c.runAgents()
	c.lead()
	return c, c.evictAsOperator
}

// evictAsOperator evicts a node with the token whose accessor ID is "operator". The leader's duties must be running.
func (c *rosterCluster) evictAsOperator(node string) (*wire.EvictReply, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*expect.Patience)
	defer cancel()
	req, reply := &wire.EvictRequest{Node: node}, &wire.EvictReply{}
	if _, token := c.state().ACLToken(nil, "operator"); token != nil {
		req.Token = token.SecretID
	}
	return reply, c.leader.Call(ctx, wire.MethodSecureEvict, req, reply)
}

// addToken creates a token with this accessor ID and a new secret.
func (c *rosterCluster) addToken(accessor, rules string, change ...func(*wire.ACLToken)) {
	c.t.Helper()
	token := &wire.ACLToken{
		AccessorID: accessor, SecretID: fmt.Sprint("secret-", c.leader.Raft.AppliedIndex()), Policies: []wire.ACLLink{{ID: accessor}}, CreateTime: time.Now(),
	}
	if accessor == wire.ACLAnonymousAccessor {
		token.SecretID = wire.ACLAnonymousSecret
	}
	for _, apply := range change {
		apply(token)
	}
	_, err := c.leader.Raft.Apply(c.t.Context(), fsm.ACLPolicy, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: accessor, Name: accessor, Rules: rules}}})
	must(c.t, err)
	_, err = c.leader.Raft.Apply(c.t.Context(), fsm.ACLToken, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{token}})
	must(c.t, err)
}

func (c *rosterCluster) deleteTokens(accessors ...string) {
	c.t.Helper()
	_, err := c.leader.Raft.Apply(c.t.Context(), fsm.ACLTokenDelete, &state.ACLTokenDeleteRequest{TokenIDs: accessors})
	must(c.t, err)
}

// The eviction of a server lists the tokens that the server has known, and is complete when they are gone.
func TestEvictionListsOlderTokens(t *testing.T) {
	t.Parallel()
	c, evict := startRosterWithACLs(t, servertest.Options{ACL: access.Settings{Enabled: true, InitialManagement: "initial"}})
	addInitial := func() { c.addToken("z-initial", `acl = "write"`, func(t *wire.ACLToken) { t.SecretID = "initial" }) }
	addInitial()
	c.addToken(wire.ACLAnonymousAccessor, "")
	c.addToken("expired", "", func(t *wire.ACLToken) { t.ExpirationTime = new(time.Now()) })
	c.addToken("dated-ahead", "", func(t *wire.ACLToken) { t.CreateTime = time.Now().Add(day) })
	for i := range 150 {
		c.addToken(fmt.Sprint("program-", i), "")
	}
	wantTokens := func(count int) *wire.EvictReply {
		t.Helper()
		reply, err := evict("c")
		must(t, err)
		if reply.OldTokenCount != count || len(reply.OldTokens) != min(count, 100) || reply.KnowsAll != (count > 0) {
			t.Fatalf("%d of %d tokens are listed, want %d; KnowsAll is %t", len(reply.OldTokens), reply.OldTokenCount, count, reply.KnowsAll)
		}
		return reply
	}
	reply := wantTokens(153)
	c.wantProblem("153 ACL tokens")
	if reply.OldTokens[0] != "z-initial" {
		t.Errorf("the list begins with %s, not with the management token", reply.OldTokens[0])
	}
	for _, left := range []int{53, 0} {
		c.deleteTokens(reply.OldTokens...)
		if slices.Contains(reply.OldTokens, "operator") {
			c.addToken("operator", `operator = "write" keyring = "write"`)
		}
		reply = wantTokens(left)
	}
	wantWayIn(t, reply, "acl.tokens.initial_management")
	c.wantProblem("acl.tokens.initial_management")
	addInitial() // as the next leader does
	wantTokens(1)
}

// lictor health notices by itself that the operator has replaced the tokens.
func TestHealthNoticesReplacedTokens(t *testing.T) {
	t.Parallel()
	c, evict := startRosterWithACLs(t, servertest.Options{ACL: access.Settings{Enabled: true}})
	_, err := evict("c")
	must(t, err)
	c.wantProblem("1 ACL token")
	c.deleteTokens("operator")
	c.addToken("operator", `operator = "write" keyring = "write"`)
	expect.Eventually(t, "no problem", func() bool { return len(criticalProblems(c.leader)) == 0 })
}

// With auto_encrypt, an eviction goes on only if the machine can get no certificate under another name. Otherwise it revokes nothing.
func TestEvictionWithAutoEncrypt(t *testing.T) {
	t.Parallel()
	const allNodes, joinTokens = `node_prefix "" { policy = "write" }`, "give each client with auto_encrypt a join token"
	const enforce = `First set acl.mode = "enforce"`
	deny, reporting := access.Settings{Enabled: true}, &acl.Report{}
	reporting.Start()
	for name, test := range map[string]struct {
		acl             access.Settings
		node            string
		accessor, rules string // of a further token
		advice          string // "" means that the eviction finishes
	}{
		"default deny":         {acl: deny, node: "web"},
		"anonymous reads":      {deny, "web", wire.ACLAnonymousAccessor, `node_prefix "" { policy = "read" }`, ""},
		"another node's token": {deny, "web", "db", `node "db" { policy = "write" }`, ""},
		"no access control":    {node: "web", advice: joinTokens},
		"default allow":        {acl: access.Settings{Enabled: true, Default: acl.Write}, node: "web", advice: joinTokens},
		"a server":             {acl: deny, node: "c", advice: joinTokens},
		"report mode":          {acl: access.Settings{Enabled: true, Report: reporting}, node: "web", advice: enforce},
		"anonymous writes":     {deny, "web", wire.ACLAnonymousAccessor, `node_prefix "db" { policy = "write" }`, "First give each agent a token"},
		"a shared agent token": {deny, "web", "shared", allNodes, "First give the other holders new tokens"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, evict := startRosterWithACLs(t, servertest.Options{
				AutoEncrypt: true, ACL: test.acl, Members: []serf.Member{strict(servertest.Client("web", "10.0.0.5"))},
			})
			c.addToken("own", `node "web" { policy = "write" }`)
			if test.accessor != "" {
				c.addToken(test.accessor, test.rules)
			}
			reply, err := evict(test.node)
			wantError(t, err, test.advice)
			_, own := c.state().ACLToken(nil, "own")
			if isRevoked := c.state().Revocation(test.node) != nil; isRevoked != (test.advice == "") || isRevoked != (own == nil) {
				t.Fatalf("revoked: %t; the node's token is deleted: %t", isRevoked, own == nil)
			}
			if removed := c.leader.Raft.Operators.Removed; len(removed) > 0 {
				t.Errorf("removed from Raft: %q", removed)
			}
			c.wantProblem(test.advice)
			if test.advice == joinTokens { // test/encryption/identity follows that advice
				return
			}
			if test.advice != "" {
				c.addToken("replacement", allNodes)
				switch {
				case test.advice == enforce:
					c.deleteTokens("replacement")
					reporting.Stop()
				case test.accessor == wire.ACLAnonymousAccessor:
					c.addToken(test.accessor, "")
				default:
					c.deleteTokens(test.accessor)
				}
				reply, err = evict(test.node)
				must(t, err)
			}
			wantWayIn(t, reply, "")
			c.wantProblem("")
		})
	}
}

// The operator has restarted the leader without auto_encrypt.allow_tls, but not yet all other servers.
func TestEvictionWaitsForAutoEncryptOfAFollower(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.admit("web")
	var allowsTLS atomic.Bool
	allowsTLS.Store(true)
	follower := startStandIn(t, c.follower.TLS, wire.MethodOperatorEncryptionStatus, func() any {
		return &wire.EncryptionStatus{Rows: []wire.EncryptionRow{{}}, AutoEncrypt: allowsTLS.Load()}
	})
	c.leader.Raft.Operators.SetServers(append(c.leader.Raft.Operators.Servers, &wire.RaftServer{ID: "d", Node: "d", Address: follower.Addr}))
	_, err := c.evict(t.Context(), "web", false)
	wantError(t, err, "allow_tls = false on all servers")
	allowsTLS.Store(false)
	_, err = c.evict(t.Context(), "web", false)
	must(t, err)
}

// The leader enforces access control, but a follower is still in report mode, and signs for any name.
func TestEvictionWaitsForAccessControlOfAFollower(t *testing.T) {
	t.Parallel()
	c, evict := startRosterWithACLs(t, servertest.Options{
		AutoEncrypt: true, ACL: access.Settings{Enabled: true}, Members: []serf.Member{strict(servertest.Client("web", "10.0.0.5"))},
	})
	var permits atomic.Bool
	permits.Store(true)
	follower := startStandIn(t, c.follower.TLS, wire.MethodOperatorEncryptionStatus, func() any {
		return &wire.EncryptionStatus{Rows: []wire.EncryptionRow{{}}, AutoEncrypt: true, PermitsByDefault: permits.Load()}
	})
	c.leader.Raft.Operators.SetServers(append(c.leader.Raft.Operators.Servers, &wire.RaftServer{ID: "d", Node: "d", Address: follower.Addr}))
	_, err := evict("web")
	wantError(t, err, "these servers do not deny requests without an ACL token: d")
	permits.Store(false)
	_, err = evict("web")
	must(t, err)
}
