package trust_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/gossip"
	"lictor/internal/sleep"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// strict makes a member say that it encrypts everything.
func strict(m serf.Member) serf.Member {
	m.Tags[members.EncryptionTag] = members.Encryption{Gossip: tlsutil.Strict, Key: gossip.Fingerprint(keyA), RPC: tlsutil.Strict, Role: "client"}.String()
	return m
}

func (a *authorityCluster) plan() wire.SecurePlan {
	if _, plan := a.leader.Raft.FSM.State().SecurePlan(nil); plan != nil {
		return *plan
	}
	return wire.SecurePlan{}
}

// evict runs the eviction of a node. Meanwhile it runs the leader's duties, and stands in for the agents that take the new gossip key.
func (a *authorityCluster) evict(ctx context.Context, node string, force bool) (*wire.EvictReply, error) {
	defer background(a.t, a.leader.Trust.Lead)()
	defer repeat(a.t, func() { followKeyChange(a.t, a.leader, a.lan) })()
	return evictAt(ctx, a.leader, node, force)
}

func evictAt(ctx context.Context, n *servertest.Node, node string, force bool) (*wire.EvictReply, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*expect.Patience)
	defer cancel()
	reply := &wire.EvictReply{}
	return reply, n.Call(ctx, wire.MethodSecureEvict, &wire.EvictRequest{Node: node, Force: force}, reply)
}

// A server has the key of the CA. It cannot hide that in gossip: it may leave, say that it is a client, or have another
// ID there. A client must not get rid of another server like this.
func TestServersCannotHide(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	a.decide(wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true, Servers: []string{"forgotten"}})
	left := servertest.ServerMember("left", "id-of-left", "10.0.0.2:8300")
	left.Status = serf.StatusLeft
	otherID := servertest.Client("other-id", "10.0.0.4")
	otherID.Tags["id"] = "nobody"
	thief := servertest.Client("thief", "10.0.0.6")
	thief.Tags["id"] = "id-of-s1"
	a.leader.Raft.See(left, servertest.Client("as-client", "10.0.0.3"), otherID, servertest.Client("web", "10.0.0.5"), thief, servertest.ServerMember("s1", "id-of-s1", "10.0.0.1:8300"))
	a.leader.Raft.Operators.Servers = []*wire.RaftServer{
		{ID: "id-of-s1", Node: "s1", Address: "10.0.0.1:8300"},
		{ID: "id-of-left", Node: "left", Address: "10.0.0.2:8300"},
		{ID: "id-of-as-client", Node: "(unknown)", Address: "10.0.0.99:8300"},
		{ID: "id-of-other-id", Node: "(unknown)", Address: "10.0.0.4:8300"},
	}
	for _, row := range []struct {
		node    string
		server  bool
		removed string // from Raft; "" means no server
	}{
		{"left", true, "id-of-left"},
		{"as-client", true, "id-of-as-client"},
		{"other-id", true, "id-of-other-id"},
		{"forgotten", true, ""}, // nobody has it in gossip, nor in Raft
		{"web", false, ""},
		{"thief", false, ""}, // the ID belongs to a server that announces itself
	} {
		a.leader.Raft.Operators.Removed = nil
		servertest.AnswerTo[wire.RevokeReply](t, a.leader.Methods, "Authority.Revoke", &wire.RevokeRequest{Node: row.node})
		if r := a.leader.Raft.FSM.State().Revocation(row.node); r == nil || r.Server != row.server {
			t.Errorf("%s: %+v, want Server %t", row.node, r, row.server)
		}
		removed := slices.Compact(a.leader.Raft.Operators.Removed) // it looks twice
		if strings.Join(removed, " ") != row.removed {
			t.Errorf("%s: removed %q from Raft, want %q", row.node, removed, row.removed)
		}
	}
}

// Somebody with the gossip key has invented a member that says it encrypts. It would get no certificate from a new
// CA. The old CA must not go on beside a new gossip key, and goes only if the operator insists.
func TestEvictWithInventedMember(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPool(t, gossip.LAN), func() []wire.EncryptionRow {
		return []wire.EncryptionRow{{Node: "ghost", Status: serf.StatusAlive.String()}}
	}, strict(servertest.ServerMember("s2", "id-of-s2", "10.0.0.2:8300")), strict(servertest.Client("ghost", "10.0.0.9")))
	hasOldKey := func() bool { return a.leader.Trust.Keys.TargetKey() == gossip.Fingerprint(keyA) }
	if !testing.Short() { // the leader gives the member ten seconds to enlist
		_, err := a.evict(t.Context(), "s2", false)
		wantError(t, err, "ghost (it does not report which CA it needs)")
		wantError(t, err, "run it with -force")
		if a.cas() != 1 || a.activeCA().ID != a.root.ID || !hasOldKey() {
			t.Errorf("after the refusal, there are %d CAs, and the gossip key is at %+v", a.cas(), a.plan().Keys)
		}
	}
	var isForced atomic.Bool
	a.leader.Raft.Locked(func() {
		a.leader.Raft.AfterApply = func() {
			if keys := a.plan().Keys; keys.Force && keys.Lacks("dc1", "s2") {
				isForced.Store(true)
			}
		}
	})
	_, err := a.evict(t.Context(), "s2", true)
	if err != nil || a.cas() != 1 || a.activeCA().ID == a.root.ID || hasOldKey() || !isForced.Load() {
		t.Errorf("with -force: %v; there are %d CAs; the change of the gossip key was forced: %t", err, a.cas(), isForced.Load())
	}
}

// The stolen server leads, and lies in gossip about its port or its ID. Another server must lead first: this one would
// only say that it evicts itself.
func TestEvictFindsTheLeader(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPool(t, gossip.LAN), nil, servertest.Client("plain", "10.0.0.7"))
	a.leader.Raft.Operators.KeepLead = errors.New("it likes to lead")
	a.lead()
	id, addr := a.leader.Raft.ID, a.leader.Target.Addr
	host, _, _ := net.SplitHostPort(addr)
	const leads, not = "is not giving up leadership", "plain runs Consul"
	for what, row := range map[string]struct {
		members []serf.Member
		want    string // in the error
	}{
		"honest":             {[]serf.Member{servertest.ServerMember("x", id, addr)}, leads},
		"another port":       {[]serf.Member{servertest.ServerMember("x", id, host+":1")}, leads},
		"another ID":         {[]serf.Member{servertest.ServerMember("x", "nobody", addr)}, leads},
		"a client":           {[]serf.Member{servertest.Client("x", host)}, leads},
		"on the same host":   {[]serf.Member{servertest.Client("x", host), servertest.ServerMember("s1", id, addr)}, not},
		"at another address": {[]serf.Member{servertest.ServerMember("x", "id-of-x", "10.0.0.2:8300")}, not},
	} {
		a.follower.Raft.See(row.members...)
		err := a.follower.Call(servertest.Context(t), "Secure.Evict", &wire.EvictRequest{Node: "x"}, &wire.EvictReply{})
		if err == nil || !strings.Contains(err.Error(), row.want) {
			t.Errorf("%s: %v, want %q", what, err, row.want)
		}
	}
}

// The stolen server was the leader, and has just died. The others need some time to notice that, and to elect another
// leader. The command waits for that.
func TestEvictDeadLeader(t *testing.T) {
	t.Parallel()
	lan := openPool(t, gossip.LAN)
	a := startAuthority(t, lan, nil)
	a.follower.Raft.See(servertest.ServerMember("x", a.leader.Raft.ID, a.leader.Target.Addr), servertest.Client("plain", "10.0.0.7"))
	a.leader.Stop()
	const election = 3 * time.Second // longer than the hold timeout of the servers in these tests
	time.AfterFunc(election/2, func() { a.c.Lead(nil) })
	background(t, func(ctx context.Context) {
		if sleep.For(ctx, election) { // real time: the length of the election
			a.c.Lead(a.follower.Raft)
			a.follower.Trust.Lead(ctx)
		}
	})
	err := a.follower.Call(servertest.Context(t), "Secure.Evict", &wire.EvictRequest{Node: "x"}, &wire.EvictReply{})
	if err == nil || !strings.Contains(err.Error(), "plain runs Consul") { // so the new leader has looked at it
		t.Error(err)
	}
}

// The leader says that it has evicted a machine, and has done nothing. The server that was asked does not believe it.
func TestLeaderOnlySaysThatItEvicts(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPool(t, gossip.LAN), nil)
	short, cancel := context.WithCancel(t.Context())
	liar := startStandIn(t, a.leader.TLS, wire.MethodSecureEvict, func() any {
		time.AfterFunc(time.Second, cancel)
		return &wire.EvictReply{Known: true, Keys: &wire.RotateKeysReply{}}
	})
	a.c.Lead(&servertest.FakeRaft{Cluster: a.c, ID: "liar", Addr: liar.Addr})

	if err := a.follower.Call(short, "Secure.Evict", &wire.EvictRequest{Node: "web"}, &wire.EvictReply{}); err == nil || !strings.Contains(err.Error(), "this server has no record of that") {
		t.Errorf("%v", err)
	}
}

// One agent cannot get a new gossip key over TLS. In a strict cluster it gets none: everybody with the old key could
// read the new one. In a cluster that still accepts plaintext, it does.
func TestNewKeyIsNotSentUnderTheOldOne(t *testing.T) {
	t.Parallel()
	for _, accepts := range []bool{false, true} {
		lan := openPoolWith(t, gossip.LAN, gossip.KeyringConfig{Key: keyA, VerifyIncoming: !accepts, VerifyOutgoing: true})
		a := startAuthority(t, lan, nil, servertest.Client("old", "10.0.0.7"))
		err := a.leader.Call(servertest.Context(t), "Secure.RotateKeys", &wire.RotateKeysRequest{}, &wire.RotateKeysReply{})
		keys, _ := lan.Keys()
		changed := len(keys) != 1 || string(keys[0]) != string(keyA)
		if accepts && (err != nil || !changed) {
			t.Errorf("with plaintext: %v, changed: %t", err, changed)
		}
		if !accepts && (err == nil || !strings.Contains(err.Error(), "old runs Consul, so it would get the new key encrypted only with the old one") || changed) {
			t.Errorf("strict: %v, changed: %t", err, changed)
		}
	}
}

// The servers give a new key only for a certificate of an agent. A change would wait for ever for an agent with another certificate,
// and would block lictor secure, which replaces that certificate.
func TestNoKeyChangeWithCertificatesWithoutRole(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"none", "cli"} {
		m := servertest.Client("host", "10.0.0.7")
		tags := members.ParseTags(m.Tags)
		tags.Encryption = members.Encryption{Gossip: tlsutil.Strict, Key: gossip.Fingerprint(keyA), RPC: tlsutil.Strict, Role: role, NotAfter: 1}
		m.Tags = tags.Map()
		lan := openPoolWith(t, gossip.LAN, gossip.KeyringConfig{Key: keyA, VerifyIncoming: true, VerifyOutgoing: true})
		a := startAuthority(t, lan, nil, m)
		err := a.leader.Call(servertest.Context(t), "Secure.RotateKeys", &wire.RotateKeysRequest{}, &wire.RotateKeysReply{})
		if err == nil || !strings.Contains(err.Error(), "host has a certificate that names neither a server nor a client") {
			t.Errorf("%s: %v", role, err)
		}
	}
}

// An agent without a gossip key cannot take part in a change by the operations of the keyring. It is found before any
// other agent gets the new key.
func TestNewKeyWithAgentWithoutKey(t *testing.T) {
	t.Parallel()
	lan := openPoolWith(t, gossip.LAN, gossip.KeyringConfig{Key: keyA})
	plainIP := newIP()
	plain, err := gossip.Open(t.Context(), gossip.Config{
		Kind: gossip.LAN, Node: "plain", NodeID: "id-plain", Datacenter: "dc1",
		Tags: map[string]string{"role": "node", "dc": "dc1", "id": "id-plain", "vsn": "2", "build": "1.0.0:x"},
		Bind: netip.AddrPortFrom(plainIP, 8301),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { plain.Shutdown() })
	if _, failed := plain.Join(t.Context(), []string{gossipAddr(lan)}); failed != nil {
		t.Fatal(failed)
	}
	expect.Eventually(t, "the agents know each other", func() bool { return len(lan.Members()) == 2 })
	a := startAuthority(t, lan, nil, servertest.Client("plain", plainIP.String()))
	err = a.leader.Call(servertest.Context(t), "Secure.RotateKeys", &wire.RotateKeysRequest{}, &wire.RotateKeysReply{})
	if err == nil || !strings.Contains(err.Error(), "the gossip key was not changed") || !strings.Contains(err.Error(), "; plain: ") {
		t.Error(err)
	}
	if keys, _ := lan.Keys(); len(keys) != 1 {
		t.Errorf("there are %d keys now", len(keys))
	}
}

// A change of the gossip key waits for an agent that is down and has only the old key. It does not wait for one that
// has never had a key.
func TestKeyChangeDoesNotWaitForAgentWithoutKey(t *testing.T) {
	t.Parallel()
	down := servertest.Client("plain", "10.0.0.5")
	down.Status = serf.StatusFailed
	down.Tags[members.EncryptionTag] = members.Encryption{Gossip: tlsutil.Plain, RPC: tlsutil.Plain}.String()
	_, n, _ := twins(t, servertest.Options{Members: []serf.Member{down}})
	change := wire.KeyChange{Phase: wire.KeysInstall, Key: "00112233aabbccdd", Origin: "dc1"}
	reply := &wire.KeyPhaseReply{}
	if err := n.Call(servertest.Context(t), "Secure.KeyPhase", &wire.KeyPhaseRequest{Change: change}, reply); err != nil || len(reply.Waiting) > 0 {
		t.Errorf("%+v, %v", reply.Waiting, err)
	}
}

// While a cluster changes its encryption, nobody can be evicted. Another datacenter must not keep it in that state.
func TestOtherDatacenterBeginsNoChange(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	if _, err := a.leader.Raft.Apply(t.Context(), fsm.SecurePlan, &wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true}); err != nil {
		t.Fatal(err)
	}
	req := &wire.SecureSetRequest{Target: wire.SecureStrict, Forwarded: true, Origin: "dc2"}
	for _, row := range []struct {
		dc      string
		changes bool
	}{{"dc2", false}, {"dc1", true}} {
		cert, err := tlsutil.IssueCertificate(a.ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: row.dc, Domain: "consul", Days: 1})
		if err != nil {
			t.Fatal(err)
		}
		conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{
			CAPEM: a.ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyOutgoing: true, VerifyServerHostname: true,
		}}, nil)
		if err != nil {
			t.Fatal(err)
		}
		pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
		defer pool.Close()
		if err := pool.Call(servertest.Context(t), a.leader.Target, "Secure.Set", req, &wire.SecureSetReply{}); err != nil {
			t.Errorf("%s: %v", row.dc, err)
		}
		if p := a.plan(); p.Changes() != row.changes {
			t.Errorf("after a server of %s has asked for the present state: %+v", row.dc, p)
		}
	}
}

// joinedWAN returns a WAN pool in which there is a server of the datacenter dc0.
func joinedWAN(t *testing.T) *gossip.Pool {
	t.Helper()
	wan := openPool(t, gossip.WAN)
	far, err := gossip.Open(t.Context(), gossip.Config{
		Kind: gossip.WAN, Node: "far", NodeID: "id-far", Datacenter: "dc0", Server: true,
		Tags:    map[string]string{"role": "consul", "dc": "dc0", "id": "id-far", "port": "8300", "vsn": "2", "build": "1.0.0:x"},
		Bind:    netip.AddrPortFrom(newIP(), 8301),
		Keyring: gossip.KeyringConfig{Key: keyA, VerifyIncoming: true, VerifyOutgoing: true},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { far.Shutdown() })
	if _, failed := far.Join(t.Context(), []string{gossipAddr(wan)}); failed != nil {
		t.Fatal(failed)
	}
	expect.Eventually(t, "the datacenters know each other", func() bool { return len(wan.Members()) == 2 })

	return wan
}

// Another datacenter has begun to change the gossip key, for an eviction of its own, and never ends that. An eviction here
// waits for it, and takes its place only with force. The other datacenter must not take it back.
func TestEvictTakesOverStuckKeyChange(t *testing.T) {
	t.Parallel()
	wan := joinedWAN(t)
	_, n, _ := twins(t, servertest.Options{LAN: openPool(t, gossip.LAN), WAN: wan, Members: []serf.Member{
		strict(servertest.Client("web", "10.0.0.5")), strict(servertest.Client("slow", "10.0.0.6")),
	}})
	stuck := wire.KeyChange{Phase: wire.KeysInstall, Key: "00112233aabbccdd", Origin: "dc0", Without: []string{"gone"}}
	plan := &wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true, Keys: stuck}
	if done, err := n.Raft.Apply(t.Context(), fsm.SecurePlan, plan); err != nil || done != true {
		t.Fatalf("%v, %v", done, err)
	}
	keys := func() *wire.KeyChange {
		_, plan := n.Raft.FSM.State().SecurePlan(nil)
		return &plan.Keys
	}
	background(t, n.Trust.Lead)
	if !testing.Short() { // the leader waits for the other change for 20 seconds
		_, err := evictAt(t.Context(), n, "web", false)
		if err == nil || !strings.Contains(err.Error(), "the gossip key is already being rotated") || keys().Key != stuck.Key {
			t.Errorf("without force: %v; the gossip key is at %+v", err, keys())
		}
	}
	background(t, func(ctx context.Context) { _, _ = evictAt(ctx, n, "web", true) }) // no agents run here that could finish it
	expect.Eventually(t, "with force, the eviction has its own change", func() bool {
		open := n.Raft.FSM.State().Evictions(nil)
		return keys().Lacks("dc1", "web") && open != nil && open[0].NewKey == keys().Key
	})
	ours := keys().Key
	if err := n.Call(servertest.Context(t), "Secure.KeyPhase", &wire.KeyPhaseRequest{Change: stuck}, &wire.KeyPhaseReply{}); err == nil || keys().Key != ours {
		t.Errorf("the other datacenter goes on: %v; the gossip key is at %+v", err, keys())
	}
}

// This datacenter has not heard that a change of the gossip key is over. It asks the one that has led it.
func TestKeyChangeThatIsOverElsewhere(t *testing.T) {
	t.Parallel()
	c, other := &servertest.Cluster{}, &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", servertest.Options{LAN: openPool(t, gossip.LAN), WAN: joinedWAN(t)})
	c.Lead(n.Raft)
	far := servertest.StartNode(t, other, "far", servertest.Options{Datacenter: "dc0"})
	other.Lead(far.Raft)
	n.Router.SetServers("dc0", []rpcclient.Target{far.Target})
	plan := &wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true, Keys: wire.KeyChange{Phase: wire.KeysRemove, Key: "00112233aabbccdd", Origin: "dc0"}}
	if done, err := n.Raft.Apply(t.Context(), fsm.SecurePlan, plan); err != nil || done != true {
		t.Fatalf("%v, %v", done, err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var leading sync.WaitGroup
	leading.Go(func() { n.Trust.Lead(ctx) })
	defer leading.Wait()
	defer cancel()
	expect.Eventually(t, "the change is over here, too", func() bool {
		_, plan := n.Raft.FSM.State().SecurePlan(nil)
		return plan.Keys.Phase == wire.KeysSettled
	})
}

// Two machines were evicted. One has joined again, and is off for a moment. Only the other one is forgotten.
func TestMachineThatIsBackIsNotForgotten(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPool(t, gossip.LAN), nil)
	before := time.Now().Add(-time.Minute)
	for _, node := range []string{"back", "gone"} {
		servertest.Register(t, a.leader.Methods, node, "")
		if _, err := a.leader.Raft.Apply(t.Context(), fsm.Revocation, &wire.Revocation{Node: node, Time: before, Until: before.Add(24 * time.Hour)}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := a.join(newNewcomer(t), a.leader, a.token(wire.CreateJoinTokenRequest{}), "Back", nil); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var leading sync.WaitGroup
	leading.Go(func() { a.leader.Trust.Lead(ctx) })
	defer leading.Wait()
	defer cancel()
	is := func(node string) bool {
		_, n := a.leader.Raft.FSM.State().Node(nil, node)
		return n != nil
	}
	expect.Eventually(t, "the machine that is gone is forgotten", func() bool { return !is("gone") })
	if !is("back") {
		t.Error("the machine that has joined again is forgotten, too")
	}
}

// A server can be the leader again, and answer calls, before Lead has begun again. An eviction must wait for that.
// It must not end because this server was not the leader for a while.
func TestEvictAtNewLeader(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPool(t, gossip.LAN), nil)
	before, lose := context.WithCancel(t.Context())
	lose()
	a.leader.Trust.Lead(before)
	done := a.beginEviction("web")
	if a.state().Revocation("web") != nil {
		t.Error("a step was done before this server led again")
	}
	a.lead()
	repeat(t, func() { followKeyChange(t, a.leader, a.lan) })
	wantError(t, <-done, "")
	if a.leader.Raft.FSM.State().Revocation("web") == nil {
		t.Error("the certificates of web are not revoked")
	}
}

// The leader writes the goal and steps down, and no other server leads. The error must not say that nothing was done.
func TestEvictDoesNotDenyItsGoal(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("make test-long runs it") // it waits for several hold timeouts
	}
	a := startAuthority(t, openPool(t, gossip.LAN), nil, strict(servertest.Client("web", "10.0.0.5")))
	r := a.leader.Raft
	r.Locked(func() { r.AfterApply = func() { r.Cluster.Lead(nil) } })
	err := a.leader.Call(servertest.Context(t), "Secure.Evict", &wire.EvictRequest{Node: "web"}, &wire.EvictReply{})
	if isOpen := len(a.state().Evictions(nil)) == 1; !isOpen || rpc.Retryable(err) || !errors.Is(err, wire.ErrOutcomeUnknown) {
		t.Errorf("the eviction is open: %t, error: %v", isOpen, err)
	}
}
