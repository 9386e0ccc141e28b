package trust_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// absentee is an agent with the name "absentee", as the leader sees it.
type absentee struct {
	server bool
	status serf.MemberStatus // StatusNone if gossip has forgotten it
	lost   bool              // the leader has noted that
	health string            // the status of its serfHealth check, if the catalog has one
	consul bool              // it does not announce its encryption
	issued bool              // the cluster has issued its certificate
	away   bool              // changes of the cluster must care
}

// hasRow reports whether the roster has the absentee. The others show their certificates in gossip.
func (who absentee) hasRow() bool { return who.issued && who.status == serf.StatusNone && !who.lost }

var absentees = map[string]absentee{
	"a failed client":                              {status: serf.StatusFailed, issued: true, away: true},
	"a failed client without a certificate":        {status: serf.StatusFailed, away: true},
	"a failed server":                              {server: true, status: serf.StatusFailed, issued: true, away: true},
	"a removed server":                             {server: true, status: serf.StatusLeft, lost: true, issued: true, away: true},
	"a removed server without a certificate":       {server: true, status: serf.StatusLeft, lost: true, away: true},
	"a forgotten server":                           {server: true, status: serf.StatusNone, lost: true, issued: true, away: true},
	"a server that has left":                       {server: true, status: serf.StatusLeft, issued: true},
	"a failed client of Consul":                    {status: serf.StatusFailed, health: wire.HealthCritical, consul: true, away: true},
	"a client that has left, still in the catalog": {status: serf.StatusLeft, health: wire.HealthPassing, issued: true},

	// After a restart, the leader's gossip has no failed members.
	"a client in the catalog":                        {health: wire.HealthCritical, issued: true, away: true},
	"a client in the catalog without a certificate":  {health: wire.HealthCritical, away: true},
	"a client in the catalog that nobody has missed": {health: wire.HealthPassing, away: true},
	"a server in the catalog without a certificate":  {server: true, health: wire.HealthCritical, away: true},
}

// awayCluster is a strict cluster with an absentee. Its gossip also has the leader, the server s2 and the client web.
type awayCluster struct {
	*authorityCluster
	absentee
}

func startWithAbsentee(t *testing.T, who absentee, o servertest.Options) *awayCluster {
	t.Helper()
	announce := func(m serf.Member, issued bool) serf.Member {
		m.Tags[members.EncryptionTag] = members.Encryption{
			Gossip: tlsutil.Strict, Key: gossip.Fingerprint(keyA), RPC: tlsutil.Strict, Role: "client", NotAfter: 30000, Issued: issued,
		}.String()
		return m
	}
	m := servertest.Client("absentee", "10.0.0.3")
	if who.server {
		m = servertest.ServerMember("absentee", "id-of-absentee", "10.0.0.3:8300")
	}
	if !who.consul {
		m = announce(m, who.issued)
	}
	if m.Status = who.status; m.Status != serf.StatusNone {
		o.Members = append(o.Members, m)
	}
	o.Members = append(o.Members, announce(servertest.ServerMember("s1", "a", "10.0.0.1:8300"), true),
		announce(servertest.ServerMember("s2", "id-of-s2", "10.0.0.2:8300"), true), announce(servertest.Client("web", "10.0.0.5"), true))
	a := startAuthorityWith(t, o)
	if who.lost {
		note := state.Lost{Losses: wire.Losses{Servers: []wire.LostServer{{Node: "absentee", ID: "id-of-absentee", Address: "10.0.0.3:8300"}}}}
		if _, err := a.leader.Raft.ApplyEntry(t.Context(), fsm.MetadataEntry(note.Change())); err != nil {
			t.Fatal(err)
		}
	}
	register := func(req *wire.RegisterRequest) {
		_, err := a.leader.Raft.Apply(t.Context(), fsm.Register, req)
		must(t, err)
	}
	register(&wire.RegisterRequest{Node: "external", Address: "10.0.0.9"}) // no agent, so never away
	if who.health != "" {
		req := &wire.RegisterRequest{
			Node: "absentee", Address: "10.0.0.3", Check: &wire.HealthCheck{Node: "absentee", CheckID: wire.SerfHealth, Status: who.health},
		}
		if who.server {
			req.Service = &wire.NodeService{ID: wire.ConsulService, Service: wire.ConsulService}
		}
		register(req)
		if who.hasRow() {
			a.note(state.RowChange(&wire.RosterRow{Key: "key-of-absentee", Node: "absentee", CertName: "absentee", Server: who.server}))
		}
	}
	return &awayCluster{a, who}
}

// wantNamed checks that a reply has the absentee if it is away, and says the truth about it.
func (c *awayCluster) wantNamed(got []wire.AwayAgent) {
	c.t.Helper()
	var want []wire.AwayAgent
	if c.away {
		want = []wire.AwayAgent{{Node: "absentee", Datacenter: "dc1", Server: c.server, CatchesUp: c.issued}}
	}
	if !slices.Equal(got, want) {
		c.t.Errorf("away are %+v, want %+v", got, want)
	}
}

// wantMentioned checks whether a list or an error has the name of the absentee.
func (c *awayCluster) wantMentioned(got any, want bool) {
	c.t.Helper()
	if strings.Contains(fmt.Sprint(got), "absentee") != want {
		c.t.Errorf("%v; want the absentee in it: %t", got, want)
	}
}

func (c *awayCluster) progress() wire.SecureProgress {
	c.t.Helper()
	return servertest.AnswerTo[wire.SecureStatus](c.t, c.leader.Methods, wire.MethodSecureStatus, &wire.SecureStatusRequest{}).Datacenters[0]
}

func (c *awayCluster) rotateCA() wire.CAChangeReply {
	c.t.Helper()
	return servertest.AnswerTo[wire.CAChangeReply](c.t, c.leader.Methods, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
}

func (c *awayCluster) finishCA(force bool) (reply wire.CAChangeReply, err error) {
	err = c.leader.Call(c.t.Context(), wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{Force: force}, &reply)
	return reply, err
}

func (a *authorityCluster) cas() int {
	_, roots := a.leader.Raft.FSM.State().CARoots(nil)
	return len(roots)
}

// keyPhase begins a phase of a change of the gossip key, and returns at once who is missing.
func (c *awayCluster) keyPhase(phase wire.KeyPhase, without ...string) (reply wire.KeyPhaseReply) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.t.Context())
	defer cancel()
	c.leader.Raft.Locked(func() { c.leader.Raft.AfterApply = cancel })
	change := wire.KeyChange{Phase: phase, Key: "00112233aabbccdd", Origin: "dc1", Without: without}
	if err := c.leader.Call(ctx, wire.MethodSecureKeyPhase, &wire.KeyPhaseRequest{Change: change}, &reply); err != nil {
		c.t.Fatal(err)
	}
	return reply
}

// clusterChange is a change of the whole cluster. TestEachClusterChangeIsTriedWithAbsentees in package server looks for missing ones.
type clusterChange struct {
	method  string
	options func(*testing.T) servertest.Options // may be nil
	check   func(*testing.T, *awayCluster)
}

func withGossip(t *testing.T) servertest.Options {
	return servertest.Options{LAN: openPool(t, gossip.LAN)}
}

var clusterChanges = map[string]clusterChange{
	"secure": {wire.MethodSecureSet, nil, func(t *testing.T, c *awayCluster) {
		c.decide(wire.SecurePlan{Step: wire.SecureSending, Target: wire.SecureSending, Settled: true})
		c.wantNamed(c.progress().Away)
		servertest.AnswerTo[wire.SecureSetReply](t, c.leader.Methods, wire.MethodSecureSet, &wire.SecureSetRequest{Target: wire.SecureStrict})
		c.wantNamed(c.progress().Away)
		c.wantMentioned(c.progress().Waiting, c.away && !c.issued)
		c.wantMentioned(c.plan().Servers, false) // whoever takes its name in gossip would get the key of the CA
	}},
	"secure from plain": {wire.MethodSecureSet, nil, func(t *testing.T, c *awayCluster) {
		c.decide(wire.SecurePlan{Step: wire.SecurePlain, Target: wire.SecureReady})
		if c.hasRow() {
			c.issued = false // its row is from before the cluster went back to plaintext
		}
		c.wantNamed(c.progress().Away)
		c.wantMentioned(c.progress().Waiting, c.away && !c.issued)
	}},
	"secure -except": {wire.MethodSecureSet, nil, func(t *testing.T, c *awayCluster) {
		c.decide(wire.SecurePlan{Step: wire.SecureSending, Target: wire.SecureSending, Settled: true})
		req := &wire.SecureSetRequest{Target: wire.SecureStrict, Except: []string{"absentee"}}
		servertest.AnswerTo[wire.SecureSetReply](t, c.leader.Methods, wire.MethodSecureSet, req)
		if c.hasRow() {
			c.issued = false // the steps did not wait for it, so its row may be from an earlier run
		}
		c.wantNamed(c.progress().Away)
		c.wantMentioned(c.progress().Waiting, false)
		c.wantMentioned(c.plan().Servers, false)
	}},
	"secure -to=plain": {wire.MethodSecureStatus, nil, func(_ *testing.T, c *awayCluster) {
		c.decide(wire.SecurePlan{Step: wire.SecureSending, Target: wire.SecurePlain, Lowering: true})
		c.wantNamed(c.progress().Away)
		c.wantMentioned(c.progress().Waiting, c.away)
	}},
	"keyring -rotate": {wire.MethodSecureKeyPhase, nil, func(_ *testing.T, c *awayCluster) {
		c.wantMentioned(c.keyPhase(wire.KeysInstall).Waiting, c.away && !c.issued) // later, it could not join any more
		reply := c.keyPhase(wire.KeysRemove)
		c.wantNamed(reply.Away)
		c.wantMentioned(reply.Waiting, false)
	}},
	"keyring -rotate through gossip": {
		wire.MethodSecureRotateKeys,
		func(t *testing.T) servertest.Options {
			lan := openPoolWith(t, gossip.LAN, gossip.KeyringConfig{Key: keyA, VerifyOutgoing: true})
			return servertest.Options{LAN: lan, Members: []serf.Member{servertest.Client("without-tls", "10.0.0.7")}}
		},
		func(t *testing.T, c *awayCluster) {
			var reply wire.RotateKeysReply
			err := c.leader.Call(t.Context(), wire.MethodSecureRotateKeys, &wire.RotateKeysRequest{}, &reply)
			switch serverLosesContact := c.server && !c.issued; {
			case serverLosesContact:
				c.wantMentioned(err, true)
			case err != nil:
				t.Error(err)
			default:
				c.wantNamed(reply.Away)
			}
		},
	},
	"keyring by hand": {wire.MethodInternalKeyringOperation, withGossip, func(t *testing.T, c *awayCluster) {
		old, next := base64.StdEncoding.EncodeToString(keyA), base64.StdEncoding.EncodeToString(keyB)
		for _, req := range []wire.KeyringRequest{
			{Operation: wire.KeyringInstall, Key: next}, {Operation: wire.KeyringList},
			{Operation: wire.KeyringUse, Key: next}, {Operation: wire.KeyringRemove, Key: old},
		} {
			reply := servertest.AnswerTo[wire.KeyringResponses](t, c.leader.Methods, wire.MethodInternalKeyringOperation, &req)
			c.wantNamed(reply.Responses[0].Away)
		}
	}},
	"authority rotate": {wire.MethodAuthorityRotateCA, nil, func(_ *testing.T, c *awayCluster) { c.wantNamed(c.rotateCA().Away) }},
	"authority rotate -finish": {wire.MethodAuthorityDropOldCAs, nil, func(t *testing.T, c *awayCluster) {
		c.rotateCA()
		_, err := c.finishCA(false)
		c.wantMentioned(err, c.away)
		if kept := c.cas() == 2; kept != c.away || errors.Is(err, wire.ErrOldCANeeded) != c.away {
			t.Errorf("%v; the old CA is kept: %t", err, kept)
		}
	}},
	"authority rotate -finish -force": {wire.MethodAuthorityDropOldCAs, nil, func(t *testing.T, c *awayCluster) {
		c.rotateCA()
		reply, err := c.finishCA(true)
		c.wantNamed(reply.Away)
		if err != nil || c.cas() != 1 {
			t.Errorf("%v; there are %d CAs", err, c.cas())
		}
		if _, err := c.finishCA(false); err != nil {
			t.Errorf("the repetition: %v", err)
		}
	}},
	"the old CA expires": {
		wire.MethodAuthorityDropOldCAs,
		func(*testing.T) servertest.Options { return servertest.Options{TTL: time.Nanosecond} },
		func(t *testing.T, c *awayCluster) {
			c.rotateCA()
			ctx, cancel := context.WithCancel(t.Context())
			var expiry sync.WaitGroup
			defer expiry.Wait()
			defer cancel()
			expiry.Go(func() { c.leader.Trust.CA.Expire(ctx) })
			if c.issued { // its certificate has expired, too
				expect.Eventually(t, "the old CA is gone", func() bool { return c.cas() == 1 })
				return
			}
			expect.Eventually(t, "the log says who needs the old CA", func() bool { return strings.Contains(c.log.Tail(60), "absentee (it is down") })
		},
	},
	"evict a client": {wire.MethodSecureKeyPhase, nil, func(_ *testing.T, c *awayCluster) {
		reply := c.keyPhase(wire.KeysInstall, "web")
		c.wantNamed(reply.Away)
		c.wantMentioned(reply.Waiting, false) // the thief has the old key
	}},
	"evict a server": {wire.MethodSecureEvict, withGossip, func(t *testing.T, c *awayCluster) {
		force := c.server && c.away // see TestEvictionWaitsForServerWithoutRow
		reply, err := c.evict(t.Context(), "s2", force)
		if err != nil {
			t.Fatal(err)
		}
		c.wantMentioned(reply.Rejoin, c.away)
	}},
	"evict the absentee": {wire.MethodAuthorityRevoke, nil, func(t *testing.T, c *awayCluster) {
		reply := servertest.AnswerTo[wire.RevokeReply](t, c.leader.Methods, wire.MethodAuthorityRevoke, &wire.RevokeRequest{Node: "absentee"})
		if r := c.leader.Raft.FSM.State().Revocation("absentee"); !reply.Known || r.Server != c.server {
			t.Errorf("got %+v and the revocation %+v, want a known node with Server = %v", reply, r, c.server) // a server's eviction replaces the CA
		}
	}},
}

// Each change of the whole cluster names the agents that are away, and no server loses contact by surprise.
func TestChangesWhileAgentsAreAway(t *testing.T) {
	t.Parallel()
	for name, change := range clusterChanges {
		for who, absentee := range absentees {
			if change.method == wire.MethodSecureEvict && absentee.hasRow() {
				continue // the servers would need rows too: the tests with rosterCluster cover that
			}
			t.Run(name+" with "+who, func(t *testing.T) {
				t.Parallel()
				var o servertest.Options
				if change.options != nil {
					o = change.options(t)
				}
				change.check(t, startWithAbsentee(t, absentee, o))
			})
		}
	}
}

// An invited client gets its certificate when it is back, also if the leader has restarted meanwhile.
func TestInvitedClientInTheCatalogIsNotAwaited(t *testing.T) {
	t.Parallel()
	c := startWithAbsentee(t, absentee{health: wire.HealthCritical}, servertest.Options{})
	c.decide(wire.SecurePlan{Step: wire.SecureReady, Target: wire.SecureStrict})
	c.note(state.RowChange(roster.Invitation("absentee", "00112233aabbccdd", nil, false)))
	p := c.progress()
	c.wantMentioned(p.Waiting, false)
	if want := []wire.AwayAgent{{Node: "absentee", Datacenter: "dc1", Adopts: true}}; !slices.Equal(p.Away, want) {
		t.Errorf("away are %+v, want %+v", p.Away, want)
	}
}

// Through gossip, a datacenter without a live server would never get the new key.
func TestKeyChangeThroughGossipWhileADatacenterIsAway(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "datacenters.json")
	if err := os.WriteFile(file, fmt.Appendf(nil, `{"WAN": {"dc2": %q}}`, time.Now().Format(time.RFC3339)), 0o600); err != nil {
		t.Fatal(err)
	}
	lan := openPoolWith(t, gossip.LAN, gossip.KeyringConfig{Key: keyA, VerifyOutgoing: true})
	a := startAuthorityWith(t, servertest.Options{
		LAN: lan, WAN: openPool(t, gossip.WAN), Members: []serf.Member{servertest.Client("without-tls", "10.0.0.7")},
		Datacenters: secureplan.Memory{File: file, ForgetAfter: time.Hour},
	})
	err := a.leader.Call(t.Context(), wire.MethodSecureRotateKeys, &wire.RotateKeysRequest{}, &wire.RotateKeysReply{})
	keys, _ := lan.Keys()
	if err == nil || !strings.Contains(err.Error(), "no server in datacenter dc2 responds") || !bytes.Equal(keys[0], keyA) {
		t.Error(err)
	}
}

// The cluster forgets a machine that it has evicted. A repeated eviction still knows it, and never a wrong name.
func TestRepeatedEvictionKnowsTheMachine(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPool(t, gossip.LAN), nil, strict(servertest.Client("web", "10.0.0.5")))
	for node, known := range map[string]bool{"web": true, "misspelt": false} {
		a.leader.Raft.See(strict(servertest.Client("web", "10.0.0.5")), strict(servertest.Client("db", "10.0.0.6")))
		for attempt := range 3 {
			if reply, err := a.evict(t.Context(), node, false); err != nil || reply.Known != known || reply.Server {
				t.Errorf("%s, attempt %d: %+v, %v", node, attempt, reply, err)
			}
		}
	}
}

// A repeated eviction does not call an agent down that has come back.
func TestRepeatedEvictionNamesOnlyThoseStillAway(t *testing.T) {
	t.Parallel()
	o := withGossip(t)
	o.ManualCAs = func() []byte { return nil } // otherwise each eviction changes the key again
	c := startWithAbsentee(t, absentees["a failed client"], o)
	reply, err := c.evict(t.Context(), "web", false)
	must(t, err)
	c.wantMentioned(reply.Keys.Away, true)
	list := c.leader.Raft.Members()
	members.Named(list, "absentee").Status = serf.StatusAlive
	c.leader.Raft.See(list...)
	reply, err = c.evict(t.Context(), "web", false)
	must(t, err)
	c.wantMentioned(reply.Keys.Away, false)
}

// lictor health advises starting a lost server. So an eviction returns only when the leader no longer counts the machine as lost.
func TestEvictedServerIsNotLost(t *testing.T) {
	t.Parallel()
	c := startWithAbsentee(t, absentees["a forgotten server"], withGossip(t))
	ticks := 0
	repeat(t, func() { // the leader updates that record on a timer
		if c.state().FinishedEviction("absentee") == nil {
			return
		}
		if ticks++; ticks == 50 {
			c.note(state.Lost{}.Change())
		}
	})
	reply, err := c.evict(t.Context(), "absentee", false)
	if lost := c.state().Lost().Servers; err != nil || !reply.Removed || len(lost) > 0 {
		t.Errorf("%+v, %v; lost are %+v", reply, err, lost)
	}
}

// The eviction of a server works although the cluster has as many CAs as it can have.
func TestEvictionWithManyCAs(t *testing.T) {
	t.Parallel()
	c := startWithAbsentee(t, absentee{status: serf.StatusLeft}, withGossip(t))
	for range 3 {
		c.rotateCA()
	}
	if _, err := c.evict(t.Context(), "s2", false); err != nil || c.cas() != 1 {
		t.Errorf("%v; there are %d CAs", err, c.cas())
	}
}

// The leader loses the lead while the gossip key changes. The command does not end half done: it watches the next leader.
func TestEvictionOutlastsItsLeader(t *testing.T) {
	t.Parallel()
	a := startAuthorityWith(t, servertest.Options{LAN: openPool(t, gossip.LAN), Hold: time.Hour})
	a.follower.Raft.See(a.leader.Raft.Members()...)
	depose := background(t, a.leader.Trust.Lead)
	done := a.beginEviction("web")
	expect.Eventually(t, "rotating the gossip key", func() bool { return a.state().Evictions(nil)[0].NewKey != "" })
	depose()
	followKeyChange(t, a.leader, a.lan) // the next leader has the key
	a.c.Lead(a.follower.Raft)
	background(t, a.follower.Trust.Lead)
	repeat(t, func() { followKeyChange(t, a.follower, a.lan) })
	if err := <-done; err != nil || a.state().FinishedEviction("web") == nil {
		t.Errorf("%v; open are %+v", err, a.state().Evictions(nil))
	}
}

// The connection to the leader ends when the hold timeout is over, as it may when the old CA is dropped.
func TestEvictionOutlastsItsConnection(t *testing.T) {
	t.Parallel()
	o := servertest.Options{LAN: openPool(t, gossip.LAN), Hold: time.Nanosecond, AutoEncrypt: true} // the leader refuses the last steps
	_, leader, follower := twins(t, o)
	leader.Raft.Locked(func() { leader.Raft.AfterApply = sync.OnceFunc(leader.Listener.Cut) })
	background(t, leader.Trust.Lead)
	err := follower.Call(t.Context(), wire.MethodSecureEvict, &wire.EvictRequest{Node: "web"}, &wire.EvictReply{})
	if err == nil || !strings.Contains(err.Error(), "auto_encrypt.allow_tls") {
		t.Errorf("%v, want the answer of the leader", err)
	}
}

// A leader that is cut off while the gossip key changes does not claim to know for whom the change waits.
func TestKeyChangeAtADeposedLeader(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPool(t, gossip.LAN), nil)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	a.leader.Raft.Locked(func() { a.leader.Raft.AfterApply = func() { a.c.Lead(nil); cancel() } })
	err := a.leader.Call(ctx, wire.MethodSecureRotateKeys, &wire.RotateKeysRequest{}, &wire.RotateKeysReply{})
	if err == nil || !strings.Contains(err.Error(), "The new leader will continue automatically") {
		t.Error(err)
	}
}

// The caller has lost its connection, and asks again while the leader replaces the CA. It gets the result.
func TestEvictionWaitsWhileTheCAIsReplaced(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.closeRoster()
	done := make(chan error, 1)
	background(t, func(ctx context.Context) {
		_, err := evictAt(ctx, c.follower, "stolen", true)
		done <- err
	})
	expect.Eventually(t, "the leader has the request", func() bool { return len(done) > 0 || c.state().Evictions(nil)[0].Force })
	c.runAgents()
	c.lead()
	wantError(t, <-done, "")
}

// A client with auto_encrypt has a certificate from the cluster too, but cannot fetch a gossip key with it. Only the roster tells it from
// a member.
func TestKeyChangesWhileAClientWithAutoEncryptIsAway(t *testing.T) {
	t.Parallel()
	for _, isMember := range []bool{false, true} {
		o := withGossip(t)
		o.AutoEncrypt = true
		c := startWithAbsentee(t, absentees["a failed client"], o)
		if c.issued = isMember; isMember {
			c.note(state.RowChange(&wire.RosterRow{Key: "key-of-absentee", Node: "absentee", CertName: "absentee"}))
		}
		c.wantMentioned(c.keyPhase(wire.KeysInstall).Waiting, !isMember)
		c.wantNamed(c.keyPhase(wire.KeysRemove).Away)
		c.wantNamed(c.keyPhase(wire.KeysInstall, "web").Away) // an eviction
		list := servertest.AnswerTo[wire.KeyringResponses](t, c.leader.Methods, wire.MethodInternalKeyringOperation,
			&wire.KeyringRequest{Operation: wire.KeyringList, LocalOnly: true})
		c.wantNamed(list.Responses[0].Away)
	}
}

// A machine has joined with a token, and now runs with auto_encrypt under the same name. Its old row must not promise that it catches up.
func TestRowOfANameThatAutoEncryptHasNow(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{AutoEncrypt: true})
	member := c.admit("web")
	down := strict(servertest.Client("web", "10.0.0.5"))
	tag := members.ParseTags(down.Tags).Encryption
	tag.Role, tag.Issued = "client", true
	down.Status, down.Tags[members.EncryptionTag] = serf.StatusFailed, tag.String()
	c.leader.Raft.See(append(c.leader.Raft.Members(), down)...)
	sign := func(caller machine) {
		t.Helper()
		_, request, err := tlsutil.NewNamedRequest("unknown", clientNamed("web"))
		must(t, err)
		must(t, c.callJoining(c.follower, caller, wire.MethodAutoEncryptSign, &wire.SignRequest{Datacenter: "dc1", CSR: string(request)}, nil))
	}
	expectCatchUp := func(when string, want bool) {
		t.Helper()
		away := c.leader.Trust.Plan.AwayFromKeyChange()
		mustEnlist := certificates.MustEnlist(c.state(), &wire.MemberState{Key: c.keyID(member), Node: "web"})
		if len(away) != 1 || away[0].CatchesUp != want || mustEnlist == want {
			t.Errorf("%s: away are %+v, want one that catches up: %t. The member must enlist: %t", when, away, want, mustEnlist)
		}
	}
	sign(member)
	expectCatchUp("the member has a certificate from auto_encrypt too", true)
	sign(c.forge("web", tlsutil.RoleClient))
	expectCatchUp("another key has one", false)
	must(t, c.enlist(member, wire.EnlistRequest{Node: "web"}))
	expectCatchUp("the member is back", true)

	// A member's own request reads and writes no other row, such as that of the machine that had the name before.
	earlier := *c.state().RosterRow(c.keyID(member))
	earlier.Key = "earlier"
	c.note(state.RowChange(&earlier))
	sign(member)
	if c.state().RosterRow(earlier.Key).IsDisplaced {
		t.Error("the member's request has changed another row")
	}
}
