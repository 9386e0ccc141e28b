package trust_test

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/trust/authority"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// authorityCluster has two servers with certificates of the cluster's own CA. The first one
// leads, and only it has the CA's private key.
type authorityCluster struct {
	t                testing.TB
	c                *servertest.Cluster
	leader, follower *servertest.Node
	root             *wire.CARoot
	ca               *tlsutil.Pair
	log              *expect.Log
	lan              *gossip.Pool // of both servers; may be nil
}

func startAuthority(t testing.TB, lan *gossip.Pool, agents func() []wire.EncryptionRow, members ...serf.Member) *authorityCluster {
	t.Helper()
	return startAuthorityWith(t, servertest.Options{LAN: lan, Agents: agents, Members: members})
}

// startAuthorityWith is startAuthority with options for the leader.
func startAuthorityWith(t testing.TB, o servertest.Options) *authorityCluster {
	t.Helper()
	o.Members = append(o.Members, strict(servertest.Client("alive", "192.0.2.1")))
	own := authority.New("", "11111111-2222-3333-4444-555555555555")
	root, err := own.LoadOrCreate()
	if err != nil {
		t.Fatal(err)
	}
	key, err := own.Export(root.ID)
	if err != nil {
		t.Fatal(err)
	}
	a := &authorityCluster{t: t, c: &servertest.Cluster{}, root: root, ca: &tlsutil.Pair{Cert: []byte(root.RootCert), Key: key}, log: &expect.Log{}, lan: o.LAN}
	log := hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: a.log})
	o.Stanza, o.Log, o.Authority = a.stanza(tlsutil.RoleServer), log, own
	a.leader = servertest.StartNode(t, a.c, "a", o)
	a.follower = servertest.StartNode(t, a.c, "b", servertest.Options{Stanza: o.Stanza, Log: log, LAN: o.LAN})
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of both servers:\n%s", a.log.Tail(60))
		}
	})
	a.c.Lead(a.leader.Raft)
	a.follower.Router.SetServers("dc1", []rpcclient.Target{a.leader.Target})
	if _, err := a.leader.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{root}}); err != nil {
		t.Fatal(err)
	}
	return a
}

// stanza returns strict settings with a certificate for the role.
func (a *authorityCluster) stanza(role tlsutil.Role) tlsutil.Stanza {
	a.t.Helper()
	cert, err := tlsutil.IssueCertificate(a.ca, tlsutil.CertRequest{Kind: role, Datacenter: "dc1", Domain: "consul", Days: 1})
	if err != nil {
		a.t.Fatal(err)
	}
	return tlsutil.Stanza{CAPEM: a.ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true}
}

func (a *authorityCluster) token(req wire.CreateJoinTokenRequest) *authority.JoinToken {
	a.t.Helper()
	reply := servertest.AnswerTo[wire.CreateJoinTokenReply](a.t, a.follower.Methods, "Authority.CreateToken", &req)
	token, err := authority.ParseJoinToken(reply.Token)
	if err != nil || token.ID != reply.ID {
		a.t.Fatalf("%+v, %v", token, err)
	}
	return token
}

// newcomer is an agent that joins, with a key of its own.
type newcomer struct {
	key, request []byte
}

func newNewcomer(t testing.TB) newcomer {
	t.Helper()
	key, request, err := tlsutil.NewRequest()
	if err != nil {
		t.Fatal(err)
	}
	return newcomer{key, request}
}

// join joins through a server. The function change may change the request.
func (a *authorityCluster) join(n newcomer, via *servertest.Node, token *authority.JoinToken, node string, change func(*wire.JoinRequest)) (*wire.Membership, error) {
	a.t.Helper()
	proof, err := tlsutil.KeyProof(n.key)
	if err != nil {
		a.t.Fatal(err)
	}
	conf, err := tlsutil.JoinTarget{CAHash: token.CAHash, Datacenter: token.Datacenter, Domain: token.Domain}.Config(proof)
	if err != nil {
		a.t.Fatal(err)
	}
	req := &wire.JoinRequest{TokenID: token.ID, Secret: token.Secret(), Node: node, Request: n.request, From: "192.0.2.66"}
	if change != nil {
		change(req)
	}
	var reply wire.Membership
	err = rpcclient.CallJoining(servertest.Context(a.t), netip.Addr{}, via.Target.Addr, conf, "Authority.Join", req, &reply)
	return &reply, err
}

// renew presents the certificate cert, with the key of old, and asks for one for the key of n.
func (a *authorityCluster) renew(via *servertest.Node, cert string, old, n newcomer) (*wire.Membership, error) {
	a.t.Helper()
	return a.renewFrom(netip.Addr{}, via, cert, old, n)
}

// renewFrom is like renew, for an agent at an address.
func (a *authorityCluster) renewFrom(from netip.Addr, via *servertest.Node, cert string, old, n newcomer) (*wire.Membership, error) {
	a.t.Helper()
	hash, err := tlsutil.PublicKeyHash(parse(a.t, a.root.RootCert).PublicKey)
	if err != nil {
		a.t.Fatal(err)
	}
	conf, err := tlsutil.JoinTarget{CAHash: hash, Datacenter: "dc1", Domain: "consul"}.Config(append([]byte(cert), old.key...))
	if err != nil {
		a.t.Fatal(err)
	}
	var reply wire.Membership
	err = rpcclient.CallJoining(servertest.Context(a.t), from, via.Target.Addr, conf, "Authority.Renew", &wire.RenewRequest{Request: n.request}, &reply)
	return &reply, err
}

func parse(t testing.TB, cert string) *x509.Certificate {
	t.Helper()
	certs, err := tlsutil.ParseCertificates([]byte(cert))
	if err != nil {
		t.Fatal(err)
	}
	return certs[0]
}

// A new agent joins through any server, and gets everything that it needs. It may ask again,
// because the answer may have been lost. Later it renews its certificate.
func TestAgentJoinsAndRenews(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, openPool(t, gossip.LAN), nil)
	token, agent := a.token(wire.CreateJoinTokenRequest{}), newNewcomer(t)
	var first *wire.Membership
	for _, via := range []*servertest.Node{a.follower, a.leader, a.follower} {
		before := a.leader.Raft.AppliedIndex()
		m, err := a.join(agent, via, token, "web-1", nil)
		if err != nil {
			t.Fatal(err)
		}
		if first != nil && a.leader.Raft.AppliedIndex() != before {
			t.Error("a repeated join writes to the log, and no rate limits joins")
		}
		cert := parse(t, m.Certificate)
		if want := []string{"web-1.client.dc1.consul", "client.dc1.consul", "localhost"}; !slices.Equal(cert.DNSNames, want) || cert.IsCA {
			t.Errorf("issued for %q, CA %t", cert.DNSNames, cert.IsCA)
		}
		if left := time.Until(cert.NotAfter); left > 720*time.Hour || left < 719*time.Hour {
			t.Errorf("valid for %s", left)
		}
		if m.Datacenter != "dc1" || m.Domain != "consul" || m.Roots != a.root.RootCert || len(m.GossipKeys) != 1 || !bytes.Equal(m.GossipKeys[0], keyA) ||
			m.Settings != (wire.MemberSettings{VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true, GossipVerifyIncoming: true, GossipVerifyOutgoing: true}) {
			t.Errorf("got %+v", m)
		}
		first = m
	}
	list := servertest.AnswerTo[wire.IndexedJoinTokens](t, a.follower.Methods, "Authority.ListTokens", &wire.DCSpecificRequest{})
	if len(list.Tokens) != 1 || list.Tokens[0].Hash != nil || len(list.Tokens[0].UsedBy) != 1 || list.Tokens[0].UsedBy[0].Addr != "127.0.0.1" {
		t.Errorf("%+v", list.Tokens)
	}

	next := newNewcomer(t)
	m, err := a.renew(a.leader, first.Certificate, agent, next)
	if err != nil {
		t.Fatal(err)
	}
	old, cert := parse(t, first.Certificate), parse(t, m.Certificate)
	if !slices.Equal(cert.DNSNames, old.DNSNames) || cert.URIs[0].String() != old.URIs[0].String() || cert.SerialNumber.Cmp(old.SerialNumber) == 0 {
		t.Errorf("renewed %v %v as %v %v", old.DNSNames, old.URIs, cert.DNSNames, cert.URIs)
	}
	if len(m.GossipKeys) != 1 || !bytes.Equal(m.GossipKeys[0], keyA) {
		t.Error("the renewal brings no gossip key")
	}
	if _, err := a.renew(a.follower, first.Certificate, agent, next); !errors.Is(err, wire.ErrNoCAKey) {
		t.Errorf("a server without the CA's key: %v", err)
	}
	a.noSecrets(token)
}

// noSecrets checks that the servers have logged no secret.
func (a *authorityCluster) noSecrets(tokens ...*authority.JoinToken) {
	a.t.Helper()
	log := a.log.String()
	for _, token := range tokens {
		text, err := token.Text()
		if err != nil {
			a.t.Fatal(err)
		}
		for _, secret := range []string{text, string(token.Secret()), fmt.Sprintf("%x", token.Secret()), fmt.Sprint(token.Secret()),
			base64.StdEncoding.EncodeToString(token.Secret()), base64.RawURLEncoding.EncodeToString(token.Secret())} {
			if strings.Contains(log, secret) {
				a.t.Error("the log has the secret of a join token")
			}
		}
	}
	if strings.Contains(log, "PRIVATE KEY") {
		a.t.Error("the log has a private key")
	}
}

// Whoever may not join learns why, and the leader logs who tried. A refused attempt does not
// use up the token.
func TestRefusedJoins(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	plain, short := a.token(wire.CreateJoinTokenRequest{}), a.token(wire.CreateJoinTokenRequest{TTL: 1})
	forServer, forDB := a.token(wire.CreateJoinTokenRequest{Server: true}), a.token(wire.CreateJoinTokenRequest{Node: "db"})
	revoked := a.token(wire.CreateJoinTokenRequest{})
	servertest.AnswerTo[wire.Empty](t, a.follower.Methods, "Authority.RevokeToken", &wire.RevokeJoinTokenRequest{ID: revoked.ID})
	agent := newNewcomer(t)
	cut := agent.request[:len(agent.request)-9]
	for name, row := range map[string]struct {
		token  *authority.JoinToken
		node   string
		change func(*wire.JoinRequest)
		want   error
	}{
		"a guessed secret":              {plain, "web", func(r *wire.JoinRequest) { r.Secret = forDB.Secret() }, wire.ErrTokenUnknown},
		"no secret":                     {plain, "web", func(r *wire.JoinRequest) { r.Secret = nil }, wire.ErrTokenUnknown},
		"the hash as the secret":        {plain, "web", func(r *wire.JoinRequest) { r.Secret = authority.HashSecret(r.Secret) }, wire.ErrTokenUnknown},
		"an unknown token":              {plain, "web", func(r *wire.JoinRequest) { r.TokenID = "none" }, wire.ErrTokenUnknown},
		"expired":                       {short, "web", nil, wire.ErrTokenExpired},
		"revoked":                       {revoked, "web", nil, wire.ErrTokenRevoked},
		"a client's token for a server": {plain, "web", func(r *wire.JoinRequest) { r.Server = true }, wire.ErrTokenRole},
		"a server's token for a client": {forServer, "web", nil, wire.ErrTokenRole},
		"another node":                  {forDB, "web", nil, wire.ErrTokenNode},
		"the name of a live member":     {plain, "Alive", nil, wire.ErrNodeTaken},
		"no name":                       {plain, "", nil, wire.Error("a node name must be")},
		"a name with a line end":        {plain, "web\nx", nil, wire.Error("a node name must be")},
		"a name with a slash":           {plain, "web/../db", nil, wire.Error("a node name must be")},
		"only dots":                     {plain, "..", nil, wire.Error("a node name must be")},
		"an invisible letter":           {plain, "db\u200b", nil, wire.Error("a node name must be")},
		"not UTF-8":                     {plain, "web\xff", nil, wire.Error("a node name must be")},
		"a long name":                   {plain, strings.Repeat("a", 129), nil, wire.Error("a node name must be")},
		"no request":                    {plain, "web", func(r *wire.JoinRequest) { r.Request = nil }, wire.Error("certificate request")},
		"half a request":                {plain, "web", func(r *wire.JoinRequest) { r.Request = cut }, wire.Error("certificate request")},
	} {
		for _, via := range []*servertest.Node{a.leader, a.follower} {
			if _, err := a.join(agent, via, row.token, row.node, row.change); !errors.Is(err, row.want) || strings.Contains(err.Error(), "rpc error") {
				t.Errorf("%s through %s: %v, want %v", name, via.Target.Name, err, row.want)
			}
		}
		if log := a.log.String(); !strings.Contains(log, string(row.want.(wire.Error))) {
			t.Errorf("%s: the leader has not logged the reason", name)
		}
	}
	if log := a.log.String(); !strings.Contains(log, "from=127.0.0.1") || strings.Contains(log, "192.0.2.66") {
		t.Error("the log does not say where the agents called from")
	}

	if _, err := a.join(agent, a.follower, plain, "web", nil); err != nil {
		t.Errorf("after all that the token is refused to its owner: %v", err)
	}
	thief := newNewcomer(t)
	for _, node := range []string{"web", "other"} {
		if _, err := a.join(thief, a.follower, plain, node, nil); !errors.Is(err, wire.ErrTokenUsed) {
			t.Errorf("a thief joins as %s: %v", node, err)
		}
	}
	// The thief sends again what the agent has sent. The answer would have the gossip key.
	for _, via := range []*servertest.Node{a.leader, a.follower} {
		if m, err := a.join(newcomer{thief.key, agent.request}, via, plain, "web", nil); !errors.Is(err, wire.Error("has not proved")) || m.Certificate != "" {
			t.Errorf("a thief with a copy of the request, through %s: %v", via.Target.Name, err)
		}
	}
	a.noSecrets(plain, short, forServer, forDB, revoked)
}

// Only the public key in a certificate request counts, whatever else the agent asks for.
func TestGreedyRequests(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	agent := newNewcomer(t)
	block, _ := pem.Decode(agent.key)
	key, err := x509.ParseECPrivateKey(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	isCA := []byte{0x30, 0x03, 0x01, 0x01, 0xff} // BasicConstraints{IsCA: true}
	greedy := &x509.CertificateRequest{DNSNames: []string{"server.dc1.consul", "db.client.dc1.consul"}}
	greedy.ExtraExtensions = []pkix.Extension{{Id: []int{2, 5, 29, 19}, Value: isCA}}
	if agent.request, err = x509.CreateCertificateRequest(rand.Reader, greedy, key); err != nil {
		t.Fatal(err)
	}
	check := func(m *wire.Membership, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		cert := parse(t, m.Certificate)
		if cert.IsCA || cert.KeyUsage&x509.KeyUsageCertSign != 0 || !slices.Equal(cert.DNSNames, []string{"web.client.dc1.consul", "client.dc1.consul", "localhost"}) {
			t.Errorf("CA %t, names %q", cert.IsCA, cert.DNSNames)
		}
	}
	m, err := a.join(agent, a.leader, a.token(wire.CreateJoinTokenRequest{}), "web", nil)
	check(m, err)
	check(a.renew(a.leader, m.Certificate, agent, agent))
}

// A server that has just started may not know yet that a certificate is revoked, so it renews none before it has applied its
// log. Without a leader, it never does that, and servers whose certificates have expired elect none. So it helps servers
// that Raft knows. It does not tell them the step of the cluster's encryption, which may be a later one.
func TestRenewalJustAfterAStart(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	own := authority.New("", "")
	if err := own.Adopt(a.root.ID, a.ca.Key); err != nil {
		t.Fatal(err)
	}
	started := servertest.StartNode(t, a.c, "c", servertest.Options{Stanza: a.stanza(tlsutil.RoleServer), Authority: own, Hold: 20 * time.Millisecond})
	w := started.Raft.FSM.State().Begin()
	w.CARootsCAS(1, 0, []*wire.CARoot{a.root})
	w.Commit()
	a.decide(wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true})
	type member struct {
		newcomer
		*wire.Membership
	}
	join := func(node string, server bool) member {
		t.Helper()
		n := newNewcomer(t)
		m, err := a.join(n, a.leader, a.token(wire.CreateJoinTokenRequest{Server: server}), node, func(r *wire.JoinRequest) { r.Server = server })
		if err != nil || m.Step != wire.SecureStrict {
			t.Fatalf("step %q, %v", m.Step, err)
		}
		return member{n, m}
	}
	web, s2 := join("web", false), join("s2", true)
	renew := func(m member, from string) (*wire.Membership, error) {
		t.Helper()
		return a.renewFrom(netip.MustParseAddr(from), started, m.Certificate, m.newcomer, newNewcomer(t))
	}

	started.Raft.Locked(func() {
		started.Raft.Early, started.Raft.Deaf = true, true
		started.Raft.Operators.Servers = []*wire.RaftServer{{ID: "id-of-s2", Address: "127.0.0.2:8300"}}
	})
	servertest.AnswerTo[wire.RevokeReply](t, a.leader.Methods, "Authority.Revoke", &wire.RevokeRequest{Node: "web"})
	for name, row := range map[string]struct {
		member
		from string
	}{
		"a revoked client": {web, "127.0.0.1"},
		"a revoked client at the address of a server":    {web, "127.0.0.2"},
		"a server that is no longer in the Raft cluster": {s2, "127.0.0.3"},
	} {
		if m, err := renew(row.member, row.from); !errors.Is(err, wire.ErrNotReady) || m.Certificate != "" {
			t.Errorf("%s, before the log is applied: %v", name, err)
		}
	}
	if m, err := renew(s2, "127.0.0.2"); err != nil || m.Certificate == "" || m.Step != wire.SecureUnknown {
		t.Errorf("a server, without a leader: step %q, %v", m.Step, err)
	}
	started.Raft.Locked(func() { started.Raft.Early = false })
	if m, err := renew(s2, "127.0.0.3"); err != nil || m.Step != wire.SecureStrict {
		t.Errorf("when the log is applied: step %q, %v", m.Step, err)
	}
}

// Only agents of this cluster can renew a certificate.
func TestRefusedRenewals(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	agent := newNewcomer(t)
	operator := a.stanza(tlsutil.RoleCLI)
	if _, err := a.renew(a.leader, string(operator.CertPEM), newcomer{key: operator.KeyPEM}, agent); err == nil || !strings.Contains(err.Error(), "only the certificate of an agent") {
		t.Errorf("an operator: %v", err)
	}
	// Everybody can get a certificate from auto_encrypt. It must not lead to the gossip key.
	open, err := tlsutil.IssueCertificate(a.ca, tlsutil.CertRequest{Kind: tlsutil.RoleClient, Datacenter: "dc1", Domain: "consul", Node: "web", Days: 1, Open: true})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.renew(a.leader, string(open.Cert), newcomer{key: open.Key}, agent); err == nil || !strings.Contains(err.Error(), "auto_encrypt") {
		t.Errorf("a certificate from auto_encrypt: %v", err)
	}
	// Who has a certificate that was made by hand does not have the gossip key with it.
	byHand := a.stanza(tlsutil.RoleClient)
	if _, err := a.renew(a.leader, string(byHand.CertPEM), newcomer{key: byHand.KeyPEM}, agent); err == nil || !strings.Contains(err.Error(), "not issue this certificate") {
		t.Errorf("a certificate that was made by hand: %v", err)
	}
	other := startAuthority(t, nil, nil)
	outsider := other.stanza(tlsutil.RoleServer)
	if _, err := a.renew(a.leader, string(outsider.CertPEM), newcomer{key: outsider.KeyPEM}, agent); err == nil || !strings.Contains(err.Error(), "not from this cluster") {
		t.Errorf("a server of another cluster: %v", err)
	}
	conf := servertest.JoinTarget(t, a.ca.Cert)
	err = rpcclient.CallJoining(servertest.Context(t), netip.Addr{}, a.leader.Target.Addr, conf, "Authority.Renew",
		&wire.RenewRequest{Request: agent.request}, nil)
	if err == nil || !strings.Contains(err.Error(), "no certificate") {
		t.Errorf("without a certificate: %v", err)
	}
}

// An outsider chooses the texts and times in its certificate. They must not get around the limit
// for log lines.
func TestOutsidersCannotFloodTheLog(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	const attempts = 30
	for i := range attempts {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		der, err := x509.MarshalECPrivateKey(key)
		if err != nil {
			t.Fatal(err)
		}
		own := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: fmt.Sprint("outsider ", i)}, NotAfter: time.Now().Add(-time.Duration(i) * 300 * time.Hour)}
		cert, err := x509.CreateCertificate(rand.Reader, own, own, key.Public(), key)
		if err != nil {
			t.Fatal(err)
		}
		n := newcomer{key: pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der})}
		if _, err := a.renew(a.leader, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})), n, newNewcomer(t)); err == nil {
			t.Fatal("an outsider has renewed its certificate")
		}
	}
	if n := strings.Count(a.log.String(), "refused an agent"); n == 0 || n > attempts/3 {
		t.Errorf("%d attempts of one outsider caused %d log lines", attempts, n)
	}
}

// The CA's private key goes to servers with a certificate, and to nobody else. A server that
// does not have it fetches it, and can then issue certificates.
func TestCAKeyIsForServers(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	ask := func(n *servertest.Node, s tlsutil.Stanza) ([]byte, error) {
		t.Helper()
		conf, err := tlsutil.New(tlsutil.Config{InternalRPC: s, Datacenter: "dc1", Domain: "consul"}, nil)
		if err != nil {
			t.Fatal(err)
		}
		pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
		defer pool.Close()
		var reply wire.AuthorityKeyReply
		err = pool.Call(servertest.Context(t), n.Target, "Authority.Key", wire.Empty{}, &reply)
		return reply.CA, err
	}
	for _, role := range []tlsutil.Role{tlsutil.RoleClient, tlsutil.RoleCLI} {
		if key, err := ask(a.leader, a.stanza(role)); !errors.Is(err, wire.ErrPermissionDenied) || key != nil {
			t.Errorf("a %s gets the key: %v", role, err)
		}
	}
	if key, err := ask(a.leader, a.stanza(tlsutil.RoleServer)); err != nil || !bytes.Contains(key, []byte("PRIVATE KEY")) {
		t.Errorf("a server does not get the key: %v", err)
	}
	// Without verify_incoming, a caller can count as a server because of its address.
	open := a.stanza(tlsutil.RoleServer)
	open.VerifyIncoming = false
	c := &servertest.Cluster{}
	n := servertest.StartNode(t, c, "open", servertest.Options{Stanza: open})
	c.Lead(n.Raft)
	for _, method := range []string{"Authority.Key", "Authority.CreateToken", "Authority.RevokeToken"} {
		conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul"}, nil)
		if err != nil {
			t.Fatal(err)
		}
		pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
		err = pool.Call(servertest.Context(t), n.Target, method, wire.Empty{}, nil)
		pool.Close()
		if err == nil || !strings.Contains(err.Error(), "only by its address") {
			t.Errorf("%s for a server without a certificate: %v", method, err)
		}
	}

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- a.follower.Trust.Certificates.FetchCAKey(ctx) }()
	agent := newNewcomer(t)
	m, err := a.join(agent, a.leader, a.token(wire.CreateJoinTokenRequest{}), "web", nil)
	if err != nil {
		t.Fatal(err)
	}
	expect.Eventually(t, "the follower renews a certificate", func() bool {
		_, err := a.renew(a.follower, m.Certificate, agent, agent)
		return err == nil
	})
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	a.noSecrets()
}

// Secrets must not cross the network in plaintext, and a certificate that no member accepts
// is useless. The error says what to do.
func TestJoinTokensNeedTLS(t *testing.T) {
	t.Parallel()
	e, _ := servertest.Alone(t)
	if err := e.Call(servertest.Context(t), "Authority.CreateToken", &wire.CreateJoinTokenRequest{}, nil); err == nil || !strings.Contains(err.Error(), "verify_outgoing") {
		t.Errorf("without TLS: %v", err)
	}
	a := startAuthority(t, nil, nil)
	other, err := authority.New("", "").LoadOrCreate()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.leader.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Index: 1, Roots: []*wire.CARoot{other}}); err != nil {
		t.Fatal(err)
	}
	if err := a.leader.Call(servertest.Context(t), "Authority.CreateToken", &wire.CreateJoinTokenRequest{}, nil); err == nil || !strings.Contains(err.Error(), "ca_file") {
		t.Errorf("with a CA that nobody trusts: %v", err)
	}
	for _, bad := range []wire.CreateJoinTokenRequest{{TTL: -1}, {TTL: 1 << 62}, {Uses: -1}, {Uses: 1 << 30}, {Node: "a b"}} {
		if err := a.leader.Call(servertest.Context(t), "Authority.CreateToken", &bad, nil); err == nil {
			t.Errorf("%+v: accepted", bad)
		}
	}
}

// BenchmarkEnrol measures what a new agent costs the leader, without the TLS handshake and
// without the time that Raft takes to write the use of the token to disk.
func BenchmarkEnrol(b *testing.B) {
	a := startAuthority(b, nil, nil)
	token, agent := a.token(wire.CreateJoinTokenRequest{}), newNewcomer(b)
	req := &wire.JoinRequest{TokenID: token.ID, Secret: token.Secret(), Node: "web", Request: agent.request, From: "127.0.0.1"}
	for b.Loop() {
		if _, err := a.leader.Trust.Certificates.Enroll(b.Context(), req); err != nil {
			b.Fatal(err)
		}
	}
}

// Agents that join at the same time share writes. The token still admits exactly as many as it has uses.
func TestManyJoinWithOneToken(t *testing.T) {
	t.Parallel()
	const agents, uses = 40, 25
	a := startAuthority(t, nil, nil)
	token := a.token(wire.CreateJoinTokenRequest{Uses: uses})
	results := make([]error, agents)
	var joining sync.WaitGroup
	for i := range agents {
		_, request, err := tlsutil.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		req := &wire.JoinRequest{TokenID: token.ID, Secret: token.Secret(), Node: fmt.Sprint("web-", i), Request: request}
		joining.Go(func() { _, results[i] = a.leader.Trust.Certificates.Enroll(servertest.Context(t), req) })
	}
	joining.Wait()
	_, tokens := a.leader.Raft.FSM.State().JoinTokens(nil)
	if n := len(tokens[0].UsedBy); n != uses {
		t.Fatalf("the token has %d uses, want %d", n, uses)
	}
	for i, err := range results {
		recorded := slices.ContainsFunc(tokens[0].UsedBy, func(u wire.JoinTokenUse) bool { return u.Node == fmt.Sprint("web-", i) })
		want := error(wire.ErrTokenUsed)
		if recorded {
			want = nil
		}
		if !errors.Is(err, want) {
			t.Errorf("agent %d got %v, want %v", i, err, want)
		}
	}
}
