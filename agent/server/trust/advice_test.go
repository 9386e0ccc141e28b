package trust_test

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"lictor/agent/server/servertest"
	"lictor/agent/server/trust/statements"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// These tests follow the advice in the refusals of the servers: see package test/advice.

func TestAdviceForNameOfRole(t *testing.T) {
	t.Parallel()
	const advice = "remove it from auto_encrypt.dns_san or auto_config.dns_sans"
	autoEncrypt, autoConfig := startIssuer(t, true), startTokenIssuer(t)
	for _, ask := range []func(tlsutil.NamedRequest) error{
		func(r tlsutil.NamedRequest) error { _, _, err := autoEncrypt.autoEncrypt(t, "dc1", r); return err },
		func(r tlsutil.NamedRequest) error { _, _, err := autoConfig.introduce(t, "web1", r, nil); return err },
	} {
		r := clientNamed("web1")
		r.DNSNames = []string{"web1.example.com", "cli.dc1.consul"}
		wantError(t, ask(r), `"cli.dc1.consul": `+advice)
		r.DNSNames = r.DNSNames[:1]
		must(t, ask(r))
	}
}

func TestAdviceForMissingTokenID(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.token(wire.CreateJoinTokenRequest{})
	revoke := func(id string) error {
		return c.leader.Call(t.Context(), wire.MethodAuthorityRevokeToken, &wire.RevokeJoinTokenRequest{ID: id}, nil)
	}
	wantError(t, revoke(""), "see lictor join-token list")
	id := servertest.AnswerTo[wire.IndexedJoinTokens](t, c.leader.Methods, wire.MethodAuthorityListTokens, &wire.DCSpecificRequest{}).Tokens[0].ID
	if must(t, revoke(id)); c.isOpen(id) {
		t.Error("the token still works")
	}
}

func TestAdviceForHandMadeCertificate(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	byHand := func() machine {
		s, n := c.stanza(tlsutil.RoleClient), newNewcomer(t)
		n.key = s.KeyPEM
		return machine{n, string(s.CertPEM)}
	}
	_, err := c.renewAs(byHand(), "web")
	wantError(t, err, "create a new one the same way, or join with a join token")
	must(t, c.pool(byHand()).Call(t.Context(), c.leader.Target, wire.MethodKVSGet, &wire.KeyRequest{Key: "key"}, nil))
	_, err = c.renewAs(c.admit("web"), "web")
	must(t, err)
}

// The leader is lost before another server has the key of its new CA.
func TestAdviceForKeyThatOnlyTheLeaderHas(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var c *rosterCluster
	c = startRoster(t, servertest.Options{Agents: func() []wire.EncryptionRow {
		if c.activeCA().ID != c.root.ID {
			cancel() // the leader would wait for 20 seconds
		}
		return nil
	}})
	c.fetchesCAKey = true
	rotate := func(ctx context.Context, n *servertest.Node) error {
		return n.Call(ctx, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{}, &wire.CAChangeReply{})
	}
	wantError(t, rotate(ctx, c.leader), "is lost before that, run lictor authority rotate again")

	c.leader.Stop()
	c.servers, c.fetchesCAKey = c.servers[1:], false
	c.c.Lead(c.follower.Raft)
	wantError(t, c.follower.Trust.Certificates.TrySigning(), wire.ErrNoCAKey.Error())
	must(t, rotate(t.Context(), c.follower))
	must(t, c.follower.Trust.Certificates.TrySigning())
}

// A change of the gossip key leaves out a machine, and the servers do not refuse its certificate yet.
func TestAdviceForMachineWithoutNewKey(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	askForKey := func(m machine, key []byte, without ...string) error {
		must(t, c.lan.InstallKey(key))
		req := &wire.GossipKeyRequest{Key: gossip.Fingerprint(key)}
		req.Proof = c.lan.Prove(req.Claim())
		c.decide(wire.SecurePlan{Keys: wire.KeyChange{Phase: wire.KeysInstall, Key: req.Key, Origin: "dc1", Without: without}})
		return c.pool(m).Call(t.Context(), c.leader.Target, wire.MethodSecureGossipKey, req, nil)
	}
	wantError(t, askForKey(c.admit("web"), keyB, "web"), "rejoin its agent with a new join token")
	_, err := c.evict(t.Context(), "web", false)
	must(t, err)
	must(t, askForKey(c.admit("web"), gossip.NewKey()))
}

// Another user of a machine has asked for the first certificate before the agent.
func TestAdviceForCertificateOfOtherUser(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPoolWith(t, gossip.LAN, gossip.KeyringConfig{}), nil, servertest.Client("web1", "127.0.0.2"))
	a.decide(wire.SecurePlan{Step: wire.SecureReady, Target: wire.SecureStrict})
	agent, other := newNewcomer(t), newNewcomer(t)
	reply, err := a.adopt(a.leader, "127.0.0.2", "web1", false, other, other)
	must(t, err)
	renew := func() error {
		_, err := a.renewFrom(netip.MustParseAddr("127.0.0.2"), a.leader, reply.Membership.Certificate, other, other)
		return err
	}
	must(t, renew())
	_, err = a.adopt(a.leader, "127.0.0.2", "web1", false, agent, agent)
	wantError(t, err, "run lictor evict with the name")
	a.beginEviction("web1")
	a.lead()
	expect.Eventually(t, "the name is revoked", func() bool { return a.state().Revocation("web1") != nil })
	wantError(t, renew(), "revoked")
}

func TestAdviceForMissingSignatures(t *testing.T) {
	t.Parallel()
	for name, follow := range map[string]func(c *rosterCluster){
		"start": func(c *rosterCluster) {
			for i, s := range c.leader.Raft.Operators.Servers {
				s.Address = c.servers[i].Raft.Addr
			}
		},
		"remove": func(c *rosterCluster) {
			c.leader.Raft.Operators.Servers = slices.Clip(c.leader.Raft.Operators.Servers[:1])
			c.servers = c.servers[:1]
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			c.publish(c.leader)
			for _, s := range c.leader.Raft.Operators.Servers[1:] {
				s.Address = "127.0.0.1:1"
			}
			must(t, c.lan.OnlyKey(keyB))
			wantError(t, c.leader.Trust.Statements.Publish(t.Context()), "start the servers at 127.0.0.1:1, 127.0.0.1:1, or remove them")
			follow(c)
			c.publish(c.leader)
			if statements.Newest(c.state()).GossipKey != gossip.Fingerprint(keyB) {
				t.Error("the statement has the old key")
			}
		})
	}
}

// The ca_file of the servers has the CA whose key the evicted server knows.
func TestAdviceForStolenCAInCAFile(t *testing.T) {
	t.Parallel()
	var caFile atomic.Value
	caFile.Store("")
	c := startRoster(t, servertest.Options{ManualCAs: func() []byte { return []byte(caFile.Load().(string)) }})
	caFile.Store(c.root.RootCert)
	reply, err := c.evict(t.Context(), "c", true)
	must(t, err)
	wantWayIn(t, reply, "while their ca_file still had the old CA. Remove the old CA, and evict it again")
	c.wantProblem("To check again: lictor evict c")

	caFile.Store("")
	reply, err = c.evict(t.Context(), "c", false)
	must(t, err)
	wantWayIn(t, reply, "")
	c.wantProblem("")
}

// Another datacenter has the CA of an evicted server, and is away.
func TestAdviceForStolenCAOfOtherDatacenter(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	_, err := c.evict(t.Context(), "c", false)
	must(t, err)
	waysIn := func() string {
		reply, err := evictAt(t.Context(), c.leader, "c", false)
		must(t, err)
		return strings.Join(reply.WaysIn, "\n")
	}
	announce := func(cas string) {
		c.decide(wire.SecurePlan{
			Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true, Datacenters: []wire.SecureDatacenter{{Name: "dc2", CAs: cas}},
		})
	}
	const rotate = "run lictor authority rotate there, and then with -finish"
	newCA := string(newConsulRoot(t).Cert)
	for _, step := range []struct {
		cas   string
		stays bool
	}{{c.root.RootCert, true}, {newCA + c.root.RootCert, true}, {newCA, false}} { // before the rotation, after it, and after -finish
		if announce(step.cas); strings.Contains(waysIn(), rotate) != step.stays {
			t.Fatalf("the ways in are %q, want the advice: %t", waysIn(), step.stays)
		}
	}

	if got := waysIn(); !strings.Contains(got, "If it will not come back: lictor secure -except=dc2") {
		t.Fatalf("the ways in are %q", got)
	}
	must(t, c.leader.Call(t.Context(), wire.MethodSecureSet, &wire.SecureSetRequest{Target: wire.SecureStrict, Except: []string{"dc2"}}, nil))
	must(t, c.leader.Trust.Plan.UpdateDatacenters(t.Context())) // as the leader does when the agents have confirmed the plan
	if got := waysIn(); got != "" {
		t.Errorf("without dc2, the ways in are %q", got)
	}
}
