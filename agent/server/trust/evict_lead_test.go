package trust_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"

	"lictor/agent/acl/introtoken"
	"lictor/agent/acl/introtoken/tokentest"
	tokenissuer "lictor/agent/acl/issuer"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/statements"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// The leader is deposed after each write of an eviction in turn, and the command ends. The next leader finishes the eviction by itself.
func TestInterruptedEviction(t *testing.T) {
	t.Parallel()
	var cases errgroup.Group
	cases.SetLimit(8) // the cases mostly wait, but the agents of each poll. All at once would starve the calls between the servers
	defer cases.Wait()
	for _, node := range []string{"web", "c"} {
		writes := interruptEviction(t, node, 0)
		if testing.Short() { // the loss of a new gossip key costs seconds
			writes /= 3
		}
		for write := range writes {
			cases.Go(func() error {
				t.Run(fmt.Sprint(node, " after write ", write+1), func(t *testing.T) { interruptEviction(t, node, write+1) })
				return nil
			})
		}
	}
}

// interruptEviction evicts the client web or the server c. The first term ends after lastWrite, or with the eviction. It returns the
// number of writes in that term.
func interruptEviction(t *testing.T, node string, lastWrite int32) int32 {
	c := startRoster(t, servertest.Options{})
	stolen, off := map[string]machine{"web": c.admit("web"), "c": c.servers[2].machine}[node], c.admit("off")
	fleetToken := c.token(wire.CreateJoinTokenRequest{Uses: 10})
	c.publish(c.leader)
	before := statements.Newest(c.state())
	isFinished := func() bool { return c.state().FinishedEviction(node) != nil && len(c.state().Evictions(nil)) == 0 }

	term, depose := context.WithCancel(t.Context())
	defer depose()
	var writes atomic.Int32
	c.leader.Raft.Locked(func() {
		c.leader.Raft.AfterApply = func() {
			if writes.Add(1) == lastWrite || isFinished() {
				c.c.Lead(nil)
				depose()
			}
		}
	})
	c.runAgents()
	awaitCommand := background(t, func(context.Context) { _, _ = evictAt(term, c.leader, node, false) })
	awaitTerm := background(t, func(context.Context) { c.leader.Trust.Lead(term) })
	expect.Eventually(t, "the first term ends", func() bool { return term.Err() != nil })
	awaitCommand()
	awaitTerm()

	c.follower.Raft.See(c.leader.Raft.Members()...)
	c.c.Lead(c.follower.Raft)
	problems := criticalProblems(c.follower)
	if !isFinished() && (len(problems) != 1 || problems[0].Kind != wire.ProblemEviction || !slices.Contains(problems[0].Others, node)) {
		t.Errorf("while the eviction is open, the problems are %+v", problems)
	}
	firstTermsCA := c.activeCA().ID
	background(t, c.follower.Trust.Lead)
	expect.Eventually(t, "the next leader finishes the eviction", isFinished)

	gossipKey, otherKeys := c.lan.Fingerprints()
	if gossipKey == gossip.Fingerprint(keyA) || len(otherKeys) > 0 {
		t.Error("an old gossip key is still in use")
	}
	reply, err := evictAt(t.Context(), c.follower, node, false)
	must(t, err)
	if c.follower.Trust.Keys.TargetKey() != gossipKey {
		t.Error("the repeated command has changed the gossip key")
	}
	isServer, ca := node == "c", c.activeCA()
	if c.cas() != 1 || (ca.ID != c.root.ID) != isServer || firstTermsCA != c.root.ID && firstTermsCA != ca.ID {
		t.Errorf("there are %d CAs; the signers were %s, %s and %s", c.cas(), c.root.ID, firstTermsCA, ca.ID)
	}
	if !reply.Known || reply.Server != isServer || slices.Contains(reply.ComeBack, "off") != isServer || len(reply.OldCAs)+len(reply.WaysIn) > 0 {
		t.Errorf("%+v", reply)
	}
	if problems := criticalProblems(c.follower); len(problems) > 0 {
		t.Errorf("in the end: %+v", problems)
	}
	if c.isOpen(fleetToken.ID) {
		t.Error("the join token for many machines is still open")
	}
	if _, err := c.renewAs(stolen, node); err == nil {
		t.Error("the stolen machine gets a certificate")
	}
	if _, err := c.renewAs(c.forge("other", tlsutil.RoleServer), "other"); isServer && err == nil {
		t.Error("a certificate from the stolen CA is renewed")
	}
	_, err = c.renewAs(off, "off")
	must(t, err)
	if s := c.follow(before); s.Signer != certificates.Fingerprint(ca) || s.GossipKey != gossipKey || s.HasServer(c.keyID(stolen)) {
		t.Errorf("a member that was off comes to statement %d, with %d servers", s.Number, len(s.Servers))
	}
	return writes.Load()
}

func (c *rosterCluster) isOpen(token string) bool {
	return slices.ContainsFunc(c.leader.Trust.Certificates.OpenTokens(), func(t *wire.JoinToken) bool { return t.ID == token })
}

// The other servers could not commit without the evicted one. The command and lictor health say so, and the leader goes on later.
func TestStuckEviction(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.leader.Raft.Operators.Removing = func() error { return errors.New("no quorum") }
	for range 2 {
		_, err := c.evict(t.Context(), "c", false)
		wantError(t, err, "c is not evicted yet: no quorum")
	}
	if problems := c.leader.Trust.Problems(); len(problems) != 1 || problems[0].Detail != "no quorum" {
		t.Errorf("the problems are %+v", problems)
	}
	if c.state().Revocation("c") != nil {
		t.Error("a voter is revoked")
	}
	c.leader.Raft.Operators.Removing = nil
	c.runAgents()
	c.lead()
	expect.Eventually(t, "the eviction is finished", func() bool { return c.state().FinishedEviction("c") != nil })
}

// The CA is replaced if the machine has ever had its key.
func TestEvictFormerServer(t *testing.T) {
	t.Parallel()
	reportKey := func(c *rosterCluster) {
		m := c.admit("x")
		must(c.t, c.enlist(m, wire.EnlistRequest{Node: "x", HasCAKey: true}))
		must(c.t, c.enlist(m, wire.EnlistRequest{Node: "x"})) // the agent has deleted the file
	}
	for name, test := range map[string]struct {
		history func(*rosterCluster)
		newCA   bool
	}{
		"always a client":           {func(c *rosterCluster) { c.admit("x") }, false},
		"a client that had the key": {reportKey, true},
		"a client that had the key of a dropped CA": {func(c *rosterCluster) {
			reportKey(c)
			must(c.t, c.leader.Call(c.t.Context(), wire.MethodAuthorityRotateCA, &wire.RotateCARequest{}, nil))
			must(c.t, c.leader.Call(c.t.Context(), wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{}, nil))
		}, false},
		"a server whose row has ended, and that has joined as a client": {func(c *rosterCluster) {
			c.note(state.RowChange(&wire.RosterRow{Key: "old", Node: "x", CertName: "x", Server: true, Ended: true}))
			c.admit("x")
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			test.history(c)
			before := c.activeCA().ID
			reply, err := c.evict(t.Context(), "x", false)
			if isNew := c.activeCA().ID != before; err != nil || reply.Server != test.newCA || isNew != test.newCA {
				t.Errorf("%+v, %v; the CA is new: %t", reply, err, isNew)
			}
		})
	}
}

// An eviction revokes the join tokens that may be on the machine, and names the other ones. The thief of a server could have made any token.
func TestEvictionAndJoinTokens(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		req            wire.CreateJoinTokenRequest
		isLater        bool // it is made during the eviction
		revoked, named bool // by the eviction of the client
	}{
		"for many machines":   {req: wire.CreateJoinTokenRequest{Uses: 5}, revoked: true},
		"for its name":        {req: wire.CreateJoinTokenRequest{Node: "Web"}, revoked: true},
		"for its first name":  {req: wire.CreateJoinTokenRequest{Node: "old"}, revoked: true},
		"for any one machine": {named: true},
		"for another name":    {req: wire.CreateJoinTokenRequest{Node: "db"}, named: true},
		"made later":          {req: wire.CreateJoinTokenRequest{Uses: 5}, isLater: true},
	}
	for node, isServer := range map[string]bool{"web": false, "c": true} {
		c, ids := startRoster(t, servertest.Options{}), map[string]string{}
		must(t, c.enlist(c.admit("old"), wire.EnlistRequest{Node: "web"}))
		makeTokens := func(later bool) {
			for name, test := range tests {
				if test.isLater == later {
					ids[name] = c.token(test.req).ID
				}
			}
		}
		makeTokens(false)
		done := c.beginEviction(node)
		makeTokens(true)
		c.runAgents()
		c.lead()
		must(t, <-done)
		reply, err := evictAt(t.Context(), c.leader, node, false)
		must(t, err)
		for name, test := range tests {
			id := ids[name]
			revoked, listed, named := !c.isOpen(id), slices.Contains(reply.JoinTokens, id), strings.Contains(fmt.Sprint(reply.WaysIn), id)
			if revoked != (test.revoked || isServer) || listed != revoked || named != (test.named && !isServer) {
				t.Errorf("evict %s, the token %s: revoked %t, listed as revoked %t, named as a way in %t", node, name, revoked, listed, named)
			}
		}
	}
}

// The result names what only the operator can close.
func TestWaysIn(t *testing.T) {
	t.Parallel()
	autoConfig := func(assertion string) servertest.Options {
		verifier, err := introtoken.New(introtoken.Config{
			Config: tokenissuer.Config{
				PublicKeys: []string{tokentest.PublicPEM(t, tokentest.NewKey(t))}, Algorithms: []string{"ES256"}, Issuer: "vault", Audiences: []string{"dc1"},
			},
			Claims: map[string]string{"sub": "node"}, Assertions: []string{assertion},
		})
		must(t, err)
		return servertest.Options{AutoConfig: verifier}
	}
	withACL := servertest.Options{ACL: access.Settings{Enabled: true}}
	for name, test := range map[string]struct {
		options    servertest.Options
		noRow      bool
		agentToken string // its rules
		want       string // in the only way in; "" means that there is none
	}{
		"a member":                  {},
		"an agent without a row":    {noRow: true, want: "A certificate with another name"},
		"intro tokens for one name": {options: autoConfig(`value.node == "${node}"`)},
		"intro tokens for any name": {options: autoConfig(`value.node == "fleet"`), want: "An intro token"},
		"its own agent token":       {options: withACL, agentToken: `node "web" { policy = "write" }`},
		"a shared agent token":      {options: withACL, agentToken: `node_prefix "" { policy = "write" }`, want: "accessor-agent"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test.options.Members = append(test.options.Members, strict(servertest.Client("web", "10.0.0.5")))
			c, req := startRoster(t, test.options), &wire.EvictRequest{Node: "web"}
			if !test.noRow {
				must(t, c.enlist(c.forge("web", tlsutil.RoleClient), wire.EnlistRequest{Node: "web"}))
			}
			if test.agentToken != "" {
				servertest.GiveToken(t, c.leader.Raft, "agent", test.agentToken)
				req.Token = servertest.GiveToken(t, c.leader.Raft, "operator", `operator = "write" keyring = "write"`)
			}
			c.runAgents()
			c.lead()
			ways := servertest.AnswerTo[wire.EvictReply](t, c.leader.Methods, wire.MethodSecureEvict, req).WaysIn
			if len(ways) != min(len(test.want), 1) || !strings.Contains(fmt.Sprint(ways), test.want) {
				t.Errorf("the ways in are %q, want %q", ways, test.want)
			}
			_, tokens := c.state().ACLTokens(nil, &wire.ACLListRequest{})
			isKept := slices.ContainsFunc(tokens, func(t *wire.ACLToken) bool { return t.AccessorID == "accessor-agent" })
			if isNamed := test.want == "accessor-agent"; isKept != isNamed {
				t.Errorf("the agent token is kept: %t", isKept)
			}
		})
	}
}

// Another datacenter uses the CA whose key the evicted server has. Gossip has forgotten both datacenters, so they still trust that CA too.
func TestStolenCAOfAnotherDatacenterIsAWayIn(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	_, err := c.evict(t.Context(), "c", false)
	must(t, err)
	c.decide(wire.SecurePlan{Datacenters: []wire.SecureDatacenter{{Name: "dc2", CAs: c.root.RootCert}, {Name: "dc3", CAs: c.activeCA().RootCert}}})
	reply, err := evictAt(t.Context(), c.leader, "c", false)
	want := []string{"datacenter dc2 trusts", "datacenter dc2 still uses", "datacenter dc3 trusts"}
	if err != nil || !slices.EqualFunc(reply.WaysIn, want, strings.Contains) {
		t.Errorf("%+v, %v", reply, err)
	}
}

// A stuck eviction holds up no other one, and does not get its force.
func TestEvictionPassesAStuckOne(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.admit("x")
	c.leader.Raft.Operators.Removing = func() error { return errors.New("no quorum") }
	_, err := c.evict(t.Context(), "c", false)
	wantError(t, err, "no quorum")
	before, _ := c.lan.Fingerprints()
	if reply, err := c.evict(t.Context(), "x", true); err != nil || reply.Keys.Key == before {
		t.Errorf("%+v, %v", reply, err)
	}
	if open := c.state().Evictions(nil); len(open) != 1 || open[0].Node != "c" || open[0].Force {
		t.Errorf("the open evictions are %+v", open)
	}
}

// If the settings let anybody in, an eviction stays open, unless it is forced or its name is unknown.
func TestEvictionThatCannotEnd(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{AutoEncrypt: true})
	c.admit("x")
	for _, row := range []struct {
		node     string
		force    bool
		problems int
	}{{"mistyped", false, 0}, {"x", false, 1}, {"x", true, 0}} {
		_, err := c.evict(t.Context(), row.node, row.force)
		wantError(t, err, "auto_encrypt.allow_tls")
		if problems := c.leader.Trust.Problems(); len(problems) != row.problems {
			t.Errorf("%+v: the problems are %+v", row, problems)
		}
	}
}

// lictor health shows a way in that an eviction has left, until it is closed. A later token is none of the machine's.
func TestHealthShowsWhatAnEvictionLeaves(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.admit("web")
	unused := c.token(wire.CreateJoinTokenRequest{Uses: 1})
	c.runAgents()
	_, err := c.evict(t.Context(), "web", false)
	must(t, err)
	if problems := c.leader.Trust.Problems(); len(problems) != 1 || !strings.Contains(problems[0].Detail, unused.ID) {
		t.Errorf("with an unused token, the problems are %+v", problems)
	}
	_, err = c.leader.Trust.Certificates.RevokeTokens(t.Context(), func(token *wire.JoinToken) bool { return token.ID == unused.ID })
	must(t, err)
	c.token(wire.CreateJoinTokenRequest{Uses: 1})
	if problems := c.leader.Trust.Problems(); len(problems) > 0 {
		t.Errorf("in the end: %+v", problems)
	}
}
