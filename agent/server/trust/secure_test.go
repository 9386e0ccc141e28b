package trust_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"lictor/agent/encryption"
	"lictor/agent/server/servertest"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Every agent waits on Secure.Plan. An answer names the present CA, and does not parse its certificate again.
func TestPlanNamesTheCA(t *testing.T) {
	a := startAuthority(t, nil, func() []wire.EncryptionRow { return nil })
	plan := func() wire.SecurePlanReply {
		return servertest.AnswerTo[wire.SecurePlanReply](t, a.leader.Methods, wire.MethodSecurePlan, &wire.SecurePlanRequest{})
	}
	for range 2 {
		pem := []byte(certificates.ActiveRoot(a.leader.Raft.FSM.State(), nil).RootCert)
		certs, err := tlsutil.ParseCertificates(pem)
		if err != nil {
			t.Fatal(err)
		}
		if want, err := tlsutil.PublicKeyHash(certs[0].PublicKey); err != nil || plan().CA != want {
			t.Errorf("the plan names the CA %x, want %x (%v)", plan().CA, want, err)
		}
		parse := testing.AllocsPerRun(100, func() { tlsutil.ParseCertificates(pem) })
		state := a.leader.Raft.FSM.State()
		if got := testing.AllocsPerRun(100, func() { a.leader.Trust.Certificates.SignerHash(state) }); got >= parse {
			t.Errorf("the hash takes %.0f allocations, and parsing the certificate takes %.0f", got, parse)
		}
		servertest.AnswerTo[wire.CAChangeReply](t, a.leader.Methods, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
	}
}

// The plan has the list of revocations, unless the agent has that list already.
func TestPlanSendsRevocationsThatTheAgentLacks(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	planFor := func(known []*wire.Revocation) wire.SecurePlanReply {
		req := &wire.SecurePlanRequest{KnownRevoked: authority.RevocationsFingerprint(known)}
		return servertest.AnswerTo[wire.SecurePlanReply](t, a.leader.Methods, wire.MethodSecurePlan, req)
	}
	var known []*wire.Revocation
	for i, node := range []string{"web", "db"} {
		a.revoke(node)
		reply := planFor(known)
		if reply.SameRevoked || len(reply.Revoked) != i+1 {
			t.Fatalf("after the revocation of %s: %+v", node, reply)
		}
		known = reply.Revoked
		if reply := planFor(known); !reply.SameRevoked || len(reply.Revoked) != 0 {
			t.Errorf("for an agent that knows of the revocation of %s: %+v", node, reply)
		}
	}
}

// A client confirms steps for the node in its certificate, or for a live member at its address, and for no other node.
func TestClientConfirmsOnlyForItself(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil, strict(servertest.Client("here", "127.0.0.1")), strict(servertest.Client("elsewhere", "192.0.2.7")))
	agent := newNewcomer(t)
	joined, err := a.join(agent, a.leader, a.token(wire.CreateJoinTokenRequest{Uses: 1}), "web", nil)
	if err != nil {
		t.Fatal(err)
	}
	conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{
		CAPEM: a.ca.Cert, CertPEM: []byte(joined.Certificate), KeyPEM: agent.key, VerifyOutgoing: true, VerifyServerHostname: true,
	}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	client := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf, LocalAddr: netip.MustParseAddr("127.0.0.1")})
	defer client.Close()
	confirm := func(node string) error {
		req := &wire.SecureConfirmation{Node: node}
		return client.Call(servertest.Context(t), a.leader.Target, wire.MethodSecureConfirm, req, &wire.SecureConfirmReply{})
	}
	for _, node := range []string{"web", "here"} {
		if err := confirm(node); err != nil {
			t.Errorf("for %s: %v", node, err)
		}
	}
	for _, node := range []string{"elsewhere", "unknown"} {
		if err := confirm(node); err == nil || !strings.Contains(err.Error(), "only for itself") {
			t.Errorf("for %s: %v", node, err)
		}
	}
}

// The leader keeps a report only if it could also be an answer over gossip. The confirmation counts in any case.
func TestConfirmationCarriesAReport(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	ca := certificates.Fingerprint(a.root)
	valid, err := encryption.Encode(&wire.EncryptionReport{
		CA: ca, LAN: wire.EncryptionGossip{Posture: "plain"}, RPC: wire.EncryptionRPC{Posture: "strict"},
	})
	must(t, err)
	tooLong := slices.Concat(valid, make([]byte, encryption.MaxAnswer))
	for node, report := range map[string][]byte{"valid": valid, "older": nil, "malformed": valid[:9], "long": tooLong} {
		req := &wire.SecureConfirmation{Node: node, Step: wire.SecureStrict, Report: report}
		must(t, a.follower.Call(t.Context(), wire.MethodSecureConfirm, req, &wire.SecureConfirmReply{}))
		got := a.leader.Trust.Plan.Reports.Of(node)
		if isKept := got.Encryption != nil && got.Encryption.CA == ca; isKept != (node == "valid") || got.Step == nil || got.Step.Report != nil {
			t.Errorf("%s: the leader has %+v, want the step, and only a valid report", node, got)
		}
	}
}

// A call that an agent has repeated through another server can still arrive through the first one, after later calls. The agent does not
// confirm the present plan a second time, so a leader that forgot that confirmation would wait forever.
func TestLateConfirmationsDoNotCount(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	nextPlan := func() uint64 { a.decide(wire.SecurePlan{}); return a.plan().ModifyIndex }
	older, old, present := nextPlan(), nextPlan(), nextPlan()
	beforeRestore := present + 1000
	for _, order := range [][]uint64{
		{older, old, present}, {old, older, present}, {older, present, old}, {old, present, older}, {present, older, old}, {present, old, older},
		{beforeRestore, present, old},
	} {
		node := fmt.Sprint(order)
		for _, index := range order {
			for _, c := range []wire.SecureConfirmation{{Step: wire.SecureStrict}, {Keys: wire.KeysUse}} {
				c.Node, c.Index, c.Member = node, index, index == present
				must(t, a.follower.Call(t.Context(), wire.MethodSecureConfirm, &c, &wire.SecureConfirmReply{}))
			}
		}
		if got := a.leader.Trust.Plan.Reports.Of(node); got.Step.Index != present || got.Keys.Index != present || !got.Member {
			t.Errorf("after %v, the leader has the step of plan %d, the phase of plan %d, and Member=%t, want all of plan %d",
				order, got.Step.Index, got.Keys.Index, got.Member, present)
		}
	}
}

// If the plan changes between reading and writing it, the later change fails and overwrites nothing.
func TestChangeOfAnOutdatedPlanFails(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	err := a.leader.Trust.Plan.Change(t.Context(), func(p *wire.SecurePlan) error {
		a.decide(wire.SecurePlan{Target: wire.SecureStrict})
		p.Target = wire.SecureReady
		return nil
	})
	if err == nil || a.plan().Target != wire.SecureStrict {
		t.Errorf("the target is %v, and the error is %v", a.plan().Target, err)
	}
}

// Gossip lists its members in any order. The status sorts the agents for which a step waits, so that it is the same in each call.
func TestStatusSortsAwaitedAgentsByName(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil, servertest.Client("web", "127.0.0.2"), servertest.Client("db", "127.0.0.3"))
	a.decide(wire.SecurePlan{Step: wire.SecureReady, Target: wire.SecureStrict})
	status := servertest.AnswerTo[wire.SecureStatus](t, a.leader.Methods, wire.MethodSecureStatus, &wire.SecureStatusRequest{})
	var names []string
	for _, w := range status.Datacenters[0].Waiting {
		names = append(names, w.Node)
	}
	if want := []string{"alive", "db", "web"}; !slices.Equal(names, want) {
		t.Errorf("the step waits for %q, want %q", names, want)
	}
}
