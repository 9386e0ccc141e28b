package trust_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// decide replaces the plan of the cluster's encryption.
func (a *authorityCluster) decide(p wire.SecurePlan) {
	a.t.Helper()
	if _, now := a.leader.Raft.FSM.State().SecurePlan(nil); now != nil {
		p.RaftIndex = now.RaftIndex
	}
	if done, err := a.leader.Raft.Apply(a.t.Context(), fsm.SecurePlan, &p); err != nil || done != true {
		a.t.Fatalf("%v, %v", done, err)
	}
}

// adopt asks for the first certificate of an agent, from an address. prover has the key for TLS.
func (a *authorityCluster) adopt(via *servertest.Node, from, name string, server bool, n, prover newcomer) (*wire.AdoptReply, error) {
	a.t.Helper()
	proof, err := tlsutil.KeyProof(prover.key)
	if err != nil {
		a.t.Fatal(err)
	}
	hash, err := tlsutil.PublicKeyHash(parse(a.t, a.root.RootCert).PublicKey)
	if err != nil {
		a.t.Fatal(err)
	}
	conf, err := tlsutil.JoinTarget{CAHash: hash, Datacenter: "dc1", Domain: "consul"}.Config(proof)
	if err != nil {
		a.t.Fatal(err)
	}
	reply := &wire.AdoptReply{}
	err = rpcclient.CallJoining(servertest.Context(a.t), netip.MustParseAddr(from), via.Target.Addr, conf, "Secure.Adopt", &wire.AdoptRequest{Node: name, Server: server, Request: n.request}, reply)
	return reply, err
}

// While a plaintext cluster begins to encrypt, its members get certificates without a token. Nobody else
// does, and no member gets that of another one.
func TestAdoptRefusesOutsiders(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPoolWith(t, gossip.LAN, gossip.KeyringConfig{}), nil,
		servertest.Client("web1", "127.0.0.2"), servertest.Client("web2", "127.0.0.3"),
		servertest.ServerMember("s1", "id-of-s1", "127.0.0.4:8300"), servertest.ServerMember("late", "id-of-late", "127.0.0.5:8300"))
	ready := wire.SecurePlan{Step: wire.SecureReady, Target: wire.SecureStrict, Servers: []string{"s1"}}
	with := func(change func(*wire.SecurePlan)) wire.SecurePlan {
		p := ready
		change(&p)
		return p
	}
	agent, thief := newNewcomer(t), newNewcomer(t)
	const onlyNow, elsewhere, outsider = "only while lictor secure is running", "another server is issuing certificates now", "no live member with this name is at the caller's address"
	for _, row := range []struct {
		what       string
		plan       wire.SecurePlan
		via        *servertest.Node
		from, name string
		server     bool
		n, prover  newcomer
		want       string // in the error; "" if there is none
	}{
		{"nobody has run lictor secure", wire.SecurePlan{}, a.leader, "127.0.0.2", "web1", false, agent, agent, onlyNow},
		{"nothing is encrypted yet", with(func(p *wire.SecurePlan) { p.Step = wire.SecurePlain }), a.leader, "127.0.0.2", "web1", false, agent, agent, onlyNow},
		{"servers come first", with(func(p *wire.SecurePlan) { p.Step, p.Issuer = wire.SecureServers, a.leader.Raft.ID }), a.leader, "127.0.0.2", "web1", false, agent, agent, elsewhere},
		{"from an address of no member", ready, a.leader, "127.0.0.9", "web1", false, thief, thief, outsider},
		{"for the name of another member", ready, a.leader, "127.0.0.3", "web1", false, thief, thief, outsider},
		{"for a name that nobody has", ready, a.leader, "127.0.0.2", "web9", false, thief, thief, outsider},
		{"a client that wants to be a server", ready, a.leader, "127.0.0.2", "web1", true, thief, thief, outsider},
		{"a server that the operator has not seen", ready, a.leader, "127.0.0.5", "late", true, thief, thief, "was not in the cluster when lictor secure began"},
		{"with the key of somebody else", ready, a.leader, "127.0.0.2", "web1", false, agent, thief, "has not proved"},
		{"at a follower", ready, a.follower, "127.0.0.2", "web1", false, agent, agent, elsewhere},
		{"a member", ready, a.leader, "127.0.0.2", "web1", false, agent, agent, ""},
		{"the same one, whose answer was lost", ready, a.leader, "127.0.0.2", "web1", false, agent, agent, ""},
		{"a second key for the same name", ready, a.leader, "127.0.0.2", "WEB1", false, thief, thief, "the certificate for this name was already issued"},
		{"a server", ready, a.leader, "127.0.0.4", "s1", true, newNewcomer(t), newcomer{}, ""},
		{"on the way down", with(func(p *wire.SecurePlan) { p.Lowering = true }), a.leader, "127.0.0.3", "web2", false, thief, thief, onlyNow},
		{"after the change", with(func(p *wire.SecurePlan) { p.Step, p.Settled = wire.SecureStrict, true }), a.leader, "127.0.0.3", "web2", false, thief, thief, onlyNow},
	} {
		if row.prover.key == nil {
			row.prover = row.n
		}
		a.decide(row.plan)
		reply, err := a.adopt(row.via, row.from, row.name, row.server, row.n, row.prover)
		switch {
		case row.want != "" && (err == nil || !strings.Contains(err.Error(), row.want) || reply.Membership.Certificate != "" || len(reply.CA) > 0):
			t.Errorf("%s: %v, want %q", row.what, err, row.want)
		case row.want == onlyNow && !strings.HasSuffix(err.Error(), onlyNow):
			t.Errorf("%s: advice that may not suit the cluster: %v", row.what, err)
		case row.want == "" && err != nil:
			t.Errorf("%s: %v", row.what, err)
		case row.want == "" && (reply.Membership.Certificate == "" || (len(reply.CA) > 0) != row.server):
			t.Errorf("%s: got the CA %t, and the certificate %q", row.what, len(reply.CA) > 0, reply.Membership.Certificate)
		}
	}
}

// A strict server adopts a member that calls with its certificate. The member gains neither the gossip key, nor a role, nor a name.
func TestAdoptInStrictCluster(t *testing.T) {
	t.Parallel()
	const here = "127.0.0.1"
	c := startRoster(t, servertest.Options{Members: []serf.Member{
		servertest.Client("nameless", here), servertest.Client("named", here), servertest.Client("shares", here),
		servertest.Client("web", here), servertest.Client("far", "127.0.0.2"), servertest.ServerMember("s1", "id-of-s1", here+":8300"),
	}})
	byHand := func(role tlsutil.Role, dc, node string) machine {
		pair, err := tlsutil.IssueCertificate(c.ca, tlsutil.CertRequest{Kind: role, Datacenter: dc, Domain: "consul", Node: node, Days: 1})
		must(t, err)
		return machine{newcomer{key: pair.Key}, string(pair.Cert)}
	}
	client, server, member := byHand(tlsutil.RoleClient, "dc1", ""), byHand(tlsutil.RoleServer, "dc1", ""), c.admit("member")
	running := wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Servers: []string{"s1"}}
	settled := running
	settled.Settled = true
	proves := func(req *wire.AdoptRequest) []byte { return c.lan.Prove(req.Claim()) }
	noProof := func(*wire.AdoptRequest) []byte { return nil }
	replays := func(req *wire.AdoptRequest) []byte {
		return proves(&wire.AdoptRequest{Node: req.Node, Request: newNewcomer(t).request})
	}
	const onlyNow, otherHolder, noKey = "only while lictor secure is running", "for another node or role", "has the gossip key"
	for _, row := range []struct {
		what   string
		plan   wire.SecurePlan
		caller machine
		name   string
		proof  func(*wire.AdoptRequest) []byte
		want   string // in the error; "" if there is none
	}{
		{"after the change", settled, client, "web", proves, onlyNow},
		{"without the gossip key", running, client, "web", noProof, noKey},
		{"a server without the gossip key", running, server, "s1", noProof, noKey},
		{"with the proof of another request", running, client, "web", replays, noKey},
		{"for a member at another address", running, client, "far", proves, "no live member"},
		{"a client that wants to be a server", running, client, "s1", proves, otherHolder},
		{"a server of another datacenter", running, byHand(tlsutil.RoleServer, "dc2", ""), "s1", proves, "Permission denied"},
		{"with the certificate of another node", running, byHand(tlsutil.RoleClient, "dc1", "named"), "web", proves, otherHolder},
		{"a member of the roster", running, member, "web", proves, "already has a certificate from the cluster"},
		{"a client", running, client, "nameless", proves, ""},
		{"a client with a name", running, byHand(tlsutil.RoleClient, "dc1", "named"), "named", proves, ""},
		{"a client with a server's certificate", running, server, "shares", proves, ""},
		{"a server", running, server, "s1", proves, ""},
	} {
		t.Run(row.what, func(t *testing.T) {
			c.decide(row.plan)
			req, reply := &wire.AdoptRequest{Node: row.name, Server: row.name == "s1", Request: newNewcomer(t).request}, &wire.AdoptReply{}
			req.Proof = row.proof(req)
			wantError(t, c.pool(row.caller).Call(t.Context(), c.leader.Target, wire.MethodSecureAdopt, req, reply), row.want)
			if adopted := row.want == ""; (reply.Membership.Certificate != "") != adopted || (len(reply.CA) > 0) != (adopted && req.Server) {
				t.Errorf("got the CA %t, and the certificate %q", len(reply.CA) > 0, reply.Membership.Certificate)
			}
		})
	}

	c.decide(running)
	outsider := newNewcomer(t)
	_, err := c.adopt(c.leader, here, "web", false, outsider, outsider)
	wantError(t, err, onlyNow)
}
