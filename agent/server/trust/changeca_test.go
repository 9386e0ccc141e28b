package trust_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// An import changes the CA completely or not at all.
func TestImportCA(t *testing.T) {
	t.Parallel()
	own := authority.New("", "")
	old, err := own.LoadOrCreate()
	if err != nil {
		t.Fatal(err)
	}
	newCA := func() *tlsutil.Pair {
		ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
		if err != nil {
			t.Fatal(err)
		}
		return ca
	}
	ca, otherCA := newCA(), newCA()
	cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	distrusts := true
	agents := func() []wire.EncryptionRow {
		if distrusts {
			return []wire.EncryptionRow{{Node: "web-1", Trusts: []string{"00112233aabbccdd"}}}
		}
		return nil
	}
	c := &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", servertest.Options{Authority: own, Agents: agents, Stanza: tlsutil.Stanza{
		CAPEM: ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true,
	}})
	unchanged := func(after string) {
		t.Helper()
		if !own.Has(old.ID) {
			t.Errorf("%s: the server has lost the private key of its CA", after)
		}
	}

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := n.Trust.CA.Import(ended, slices.Concat(ca.Cert, ca.Key), wire.WriteRequest{}); err == nil {
		t.Error("a CA was imported without a leader")
	}
	unchanged("without a leader")

	c.Lead(n.Raft)
	if _, err := n.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{old}}); err != nil {
		t.Fatal(err)
	}
	if err := n.Trust.CA.Import(t.Context(), slices.Concat(otherCA.Cert, otherCA.Key), wire.WriteRequest{}); err == nil {
		t.Error("a CA was imported that the servers do not trust")
	}
	unchanged("after a CA that is not trusted")
	if err := n.Trust.CA.Import(t.Context(), slices.Concat(ca.Cert, otherCA.Key), wire.WriteRequest{}); err == nil {
		t.Error("a CA was imported with the key of another one")
	}
	unchanged("after a key that does not fit")

	if err := n.Trust.CA.Import(t.Context(), slices.Concat(ca.Cert, ca.Key), wire.WriteRequest{}); err == nil || !strings.Contains(err.Error(), "web-1") {
		t.Errorf("a CA that an agent does not trust: %v", err)
	}
	unchanged("after a CA that an agent does not trust")
	distrusts = false

	for range 2 { // again, because the answer may have been lost
		if err := n.Trust.CA.Import(t.Context(), slices.Concat(ca.Cert, ca.Key), wire.WriteRequest{}); err != nil {
			t.Fatal(err)
		}
		roots := servertest.AnswerTo[wire.IndexedCARoots](t, n.Methods, "ConnectCA.Roots", &wire.DCSpecificRequest{})
		if len(roots.Roots) != 1 || own.MakeCurrent(roots.ActiveRootID) != nil || roots.ActiveRootID == old.ID || roots.TrustDomain != authority.TrustDomain(old.ExternalTrustDomain) {
			t.Errorf("%+v", roots)
		}
	}
}

// A cluster has stopped in the middle of a change to TLS: all servers have certificates, or only some of
// them, and nobody verifies anybody. Whichever server imports the CA, the leader can issue certificates then.
func TestImportCAWhileNothingIsVerified(t *testing.T) {
	t.Parallel()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	for what, has := range map[string]struct{ leader, other bool }{
		"all have certificates":         {true, true},
		"the leader has none":           {false, true},
		"the server that asks has none": {true, false},
		"nobody has one":                {false, false},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			c, nodes := &servertest.Cluster{}, map[string]*servertest.Node{}
			start := func(id string, certificate bool) {
				var s tlsutil.Stanza
				if certificate {
					cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1})
					if err != nil {
						t.Fatal(err)
					}
					s = tlsutil.Stanza{CAPEM: ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key}
				}
				n := servertest.StartNode(t, c, id, servertest.Options{Stanza: s})
				n.Raft.Operators.HandOver = func(id string) { c.Lead(nodes[id].Raft) }
				nodes[id] = n
			}
			start("a", has.leader)
			start("b", has.other)
			var all []serf.Member
			for id, tls := range map[string]bool{"a": has.leader, "b": has.other} {
				m := servertest.ServerMember(id, id, nodes[id].Target.Addr)
				if tls {
					m.Tags["use_tls"] = "1"
				}
				all = append(all, m)
			}
			for id, other := range map[string]string{"a": "b", "b": "a"} {
				nodes[id].Raft.See(all...)
				nodes[id].Router.SetServers("dc1", []rpcclient.Target{nodes[other].Target})
				go nodes[id].Trust.Certificates.FetchCAKey(t.Context())
			}
			c.Lead(nodes["a"].Raft)
			old, err := authority.New("", "").LoadOrCreate()
			if err != nil {
				t.Fatal(err)
			}
			if _, err := nodes["a"].Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{old}}); err != nil {
				t.Fatal(err)
			}
			if err := nodes["b"].Trust.CA.Import(t.Context(), slices.Concat(ca.Cert, ca.Key), wire.WriteRequest{}); err != nil {
				t.Fatal(err)
			}
			want, err := tlsutil.CAFingerprint(ca.Cert)
			if err != nil {
				t.Fatal(err)
			}
			expect.Eventually(t, "the leader has the private key", func() bool {
				return slices.ContainsFunc(slices.Collect(maps.Values(nodes)), func(n *servertest.Node) bool {
					return n.Raft.IsLeader() && n.Trust.Certificates.MakeSignerCurrent() == want
				})
			})
		})
	}
}

// An operator imports a CA before the leader has made one. The cluster gets an ID all the same: it is in all certificates.
func TestImportFirstCA(t *testing.T) {
	t.Parallel()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	c := &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", servertest.Options{Hold: 10 * time.Millisecond, Authority: authority.New("", ""), Stanza: tlsutil.Stanza{CAPEM: ca.Cert}})
	c.Lead(n.Raft)
	if err := n.Trust.CA.Import(t.Context(), slices.Concat(ca.Cert, ca.Key), wire.WriteRequest{}); err != nil {
		t.Fatal(err)
	}
	roots := servertest.AnswerTo[wire.IndexedCARoots](t, n.Methods, "ConnectCA.Roots", &wire.DCSpecificRequest{})
	if len(roots.Roots) != 1 || len(roots.TrustDomain) != len("11111111-2222-3333-4444-555555555555.consul") {
		t.Errorf("%+v", roots)
	}
}

func TestFinishSaysWhetherItDroppedACA(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	hadNoOldCA := func() bool {
		return servertest.AnswerTo[wire.CAChangeReply](t, a.leader.Methods, wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{Force: true}).NoOldCA
	}
	before := hadNoOldCA()
	servertest.AnswerTo[wire.CAChangeReply](t, a.leader.Methods, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
	if after, again := hadNoOldCA(), hadNoOldCA(); !before || after || !again {
		t.Errorf("NoOldCA is %t before a rotation, %t after it, and %t after the drop", before, after, again)
	}
}

// An operator changes the CA of a cluster whose first leader is about to make one.
func TestRotateFirstCA(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		own := authority.New("", "")
		root, err := own.LoadOrCreate()
		if err != nil {
			t.Fatal(err)
		}
		tls, err := tlsutil.New(tlsutil.Config{InternalRPC: tlsutil.Stanza{CAPEM: []byte(root.RootCert)}, Datacenter: "dc1", Domain: "consul"}, nil)
		if err != nil {
			t.Fatal(err)
		}
		c := &servertest.Cluster{}
		raft := servertest.NewFakeRaft(t, c, "a")
		c.Lead(raft)
		pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: tls})
		defer pool.Close()
		e := servertest.New(raft, rpcroute.New("dc1", pool, rpcroute.Options{}), tls, servertest.Options{Datacenter: "dc1", Authority: own})
		done := make(chan error, 1)
		go func() {
			done <- e.Call(t.Context(), "Authority.RotateCA", &wire.RotateCARequest{}, &wire.CAChangeReply{})
		}()
		synctest.Wait()
		if _, err := raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{root}}); err != nil {
			t.Fatal(err)
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// The CA of a cluster has no ID, because an earlier build imported it before the cluster had another one. Certificates
// from that build did not name the node. The agents can renew them all the same.
func TestClusterWithoutID(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	root := *certificates.ActiveRoot(a.leader.Raft.FSM.State(), nil)
	root.ExternalTrustDomain = ""
	if done, err := a.leader.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Index: root.ModifyIndex, Roots: []*wire.CARoot{&root}}); err != nil || done != true {
		t.Fatal(done, err)
	}
	issued := func(n newcomer, since time.Time) string {
		pub, err := tlsutil.RequestedKey(n.request)
		if err != nil {
			t.Fatal(err)
		}
		cert, err := tlsutil.IssueForKey(a.ca, pub, tlsutil.CertRequest{Kind: tlsutil.RoleClient, Datacenter: "dc1", Domain: "consul", Node: "web", Lifetime: time.Hour, Since: since})
		if err != nil {
			t.Fatal(err)
		}
		return string(cert)
	}
	wantName := func(cert string) {
		t.Helper()
		if uris := parse(t, cert).URIs; len(uris) != 1 || !strings.HasSuffix(uris[0].Path, "/id/web") || len(uris[0].Host) != len("11111111-2222-3333-4444-555555555555.consul") {
			t.Errorf("the certificate names %v", uris)
		}
	}
	first, second := newNewcomer(t), newNewcomer(t)
	m, err := a.renew(a.leader, issued(first, time.Now()), first, second)
	if err != nil {
		t.Fatal(err)
	}
	wantName(m.Certificate)
	if m, err = a.join(first, a.leader, a.token(wire.CreateJoinTokenRequest{}), "web", nil); err != nil {
		t.Fatal(err)
	}
	wantName(m.Certificate)
	// Somebody else has put the text into a request that an operator has signed.
	if _, err := a.renew(a.leader, issued(first, time.Now().Add(-time.Minute)), first, second); err == nil || !strings.Contains(err.Error(), "did not issue this certificate") {
		t.Errorf("a certificate that was made by hand: %v", err)
	}
}

// The CA changes while agents know only the old one. The old one goes when nobody needs it.
func TestRotateCA(t *testing.T) {
	t.Parallel()
	var agents []wire.EncryptionRow
	a := startAuthority(t, nil, func() []wire.EncryptionRow { return agents })
	early := a.token(wire.CreateJoinTokenRequest{Uses: 2})
	old := newNewcomer(t)
	member, err := a.join(old, a.follower, early, "old", nil)
	if err != nil {
		t.Fatal(err)
	}
	before := a.leader.Trust.Certificates.MemberTrust()

	servertest.AnswerTo[wire.CAChangeReply](t, a.follower.Methods, "Authority.RotateCA", &wire.RotateCARequest{})
	roots := servertest.AnswerTo[wire.IndexedCARoots](t, a.leader.Methods, "ConnectCA.Roots", &wire.DCSpecificRequest{})
	if len(roots.Roots) != 2 || roots.ActiveRootID == a.root.ID || roots.TrustDomain != authority.TrustDomain(a.root.ExternalTrustDomain) {
		t.Fatalf("after the change: %+v", roots)
	}
	active := roots.Roots[slices.IndexFunc(roots.Roots, func(r *wire.CARoot) bool { return r.Active })]
	if now := a.leader.Trust.Certificates.MemberTrust(); now == "" || now == before {
		t.Errorf("the servers announce %q, and %q before", now, before)
	}
	fingerprint := func(r *wire.CARoot) string {
		f, err := tlsutil.CAFingerprint([]byte(r.RootCert))
		if err != nil {
			t.Fatal(err)
		}
		return f
	}

	// The servers still have their old certificates. Tokens from before and after work.
	for what, join := range map[string]func(newcomer) (*wire.Membership, error){
		"an old token": func(n newcomer) (*wire.Membership, error) { return a.join(n, a.leader, early, "new-1", nil) },
		"a new token": func(n newcomer) (*wire.Membership, error) {
			return a.join(n, a.leader, a.token(wire.CreateJoinTokenRequest{}), "new-2", nil)
		},
		"a renewal": func(n newcomer) (*wire.Membership, error) { return a.renew(a.leader, member.Certificate, old, n) },
	} {
		m, err := join(newNewcomer(t))
		if err != nil {
			t.Errorf("%s: %v", what, err)
			continue
		}
		for _, ca := range roots.Roots {
			if !strings.Contains(m.Roots, ca.RootCert) {
				t.Errorf("%s: the agent does not trust %s", what, ca.Name)
			}
		}
		if certs, err := tlsutil.ParseCertificates([]byte(m.Certificate)); err != nil || len(certs) != 2 || certs[0].CheckSignatureFrom(parse(t, active.RootCert)) != nil {
			t.Errorf("%s: the certificate is not from the new CA: %v", what, err)
		}
	}

	drop := func(force bool) error {
		return a.leader.Call(t.Context(), "Authority.DropOldCAs", &wire.DropOldCAsRequest{Force: force}, &wire.CAChangeReply{})
	}
	report := &wire.EncryptionReport{}
	for reason, row := range map[string]wire.EncryptionRow{
		"from another CA": {Node: "n1", CA: fingerprint(a.root), Trusts: []string{fingerprint(a.root), fingerprint(active)}, Certificate: "client", Report: report},
		"does not trust":  {Node: "n1", Trusts: []string{fingerprint(a.root)}, Report: report},
		"does not say":    {Node: "n1", Certificate: "client"},
	} {
		agents = []wire.EncryptionRow{row}
		if err := drop(false); !errors.Is(err, wire.ErrOldCANeeded) || !strings.Contains(err.Error(), "n1 (") || !strings.Contains(err.Error(), reason) {
			t.Errorf("%s: %v", reason, err)
		}
	}
	agents = []wire.EncryptionRow{
		{Node: "n1", CA: fingerprint(active), Trusts: []string{fingerprint(active), fingerprint(a.root)}, Certificate: "client", Report: report},
		{Node: "plain", Report: report},
	}
	if err := drop(false); err != nil {
		t.Fatal(err)
	}
	roots = servertest.AnswerTo[wire.IndexedCARoots](t, a.leader.Methods, "ConnectCA.Roots", &wire.DCSpecificRequest{})
	if len(roots.Roots) != 1 || roots.ActiveRootID != active.ID || len(roots.CrossSignatures) != 1 {
		t.Errorf("in the end: %+v", roots)
	}
}

// twins returns two servers that have the key of the same CA. The first one leads.
func twins(t *testing.T, o servertest.Options) (c *servertest.Cluster, first, second *servertest.Node) {
	t.Helper()
	c = &servertest.Cluster{}
	own, copied := authority.New("", ""), authority.New("", "")
	root, err := own.LoadOrCreate()
	if err != nil {
		t.Fatal(err)
	}
	key, err := own.Export(root.ID)
	if err != nil {
		t.Fatal(err)
	}
	if err := copied.Adopt(root.ID, key); err != nil {
		t.Fatal(err)
	}
	cert, err := tlsutil.IssueCertificate(&tlsutil.Pair{Cert: []byte(root.RootCert), Key: key}, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	o.Stanza = tlsutil.Stanza{CAPEM: []byte(root.RootCert), CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true}
	o.Authority = own
	first = servertest.StartNode(t, c, "a", o)
	o.Authority = copied
	second = servertest.StartNode(t, c, "b", o)
	c.Lead(first.Raft)
	if _, err := first.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{root}}); err != nil {
		t.Fatal(err)
	}
	return c, first, second
}

func caCount(t *testing.T, n *servertest.Node) int {
	t.Helper()
	return len(servertest.AnswerTo[wire.IndexedCARoots](t, n.Methods, "ConnectCA.Roots", &wire.DCSpecificRequest{}).Roots)
}

// The server that has changed the CA is lost before another one has the new key. The others
// still have the old one, and change the CA again.
func TestNewCAIsLost(t *testing.T) {
	t.Parallel()
	c, first, second := twins(t, servertest.Options{})
	servertest.AnswerTo[wire.CAChangeReply](t, first.Methods, "Authority.RotateCA", &wire.RotateCARequest{})
	first.Stop()
	c.Lead(second.Raft)
	if err := second.Call(t.Context(), "Authority.CreateToken", &wire.CreateJoinTokenRequest{}, &wire.CreateJoinTokenReply{}); err != nil {
		t.Errorf("a join token meanwhile: %v", err)
	}
	servertest.AnswerTo[wire.CAChangeReply](t, second.Methods, "Authority.RotateCA", &wire.RotateCARequest{})
	if n := caCount(t, second); n != 3 {
		t.Errorf("the cluster has %d CAs, want 3", n)
	}
}

// A server drops an old CA although it runs for less than the time between two checks of a leader, and leads only after its start.
func TestOldCAGoesInShortTerms(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		c, first, second := twins(t, servertest.Options{TTL: time.Nanosecond, Network: &servertest.Network{}, NoMonitor: true})
		servertest.AnswerTo[wire.CAChangeReply](t, first.Methods, "Authority.RotateCA", &wire.RotateCARequest{})
		c.Lead(second.Raft)
		background(t, func(ctx context.Context) { first.Trust.CA.Expire(ctx) })
		synctest.Wait()
		c.Lead(first.Raft)
		time.Sleep(2 * time.Minute) // of the fake clock
		if n := caCount(t, first); n != 1 {
			t.Errorf("the cluster has %d CAs", n)
		}
	})
}

// The leader drops an old CA when no certificate from it can be left.
func TestOldCAGoesByItself(t *testing.T) {
	t.Parallel()
	_, first, _ := twins(t, servertest.Options{TTL: time.Nanosecond})
	servertest.AnswerTo[wire.CAChangeReply](t, first.Methods, "Authority.RotateCA", &wire.RotateCARequest{})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- first.Trust.CA.Expire(ctx) }()
	expect.Eventually(t, "the leader drops the old CA", func() bool { return caCount(t, first) <= 1 })
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// takeCAOver puts a CA into the state of a server as Consul leaves it there, with the private key.
func takeCAOver(t *testing.T, n *servertest.Node) *wire.CARoot {
	t.Helper()
	store := n.Raft.FSM.State
	consuls := authority.New("", "")
	root, err := consuls.LoadOrCreate()
	if err != nil {
		t.Fatal(err)
	}
	key, err := consuls.Export(root.ID)
	if err != nil {
		t.Fatal(err)
	}
	w := store().Begin()
	w.PutConsulObject(1, state.KindCARoot, "sha1", map[string]any{"ID": "sha1", "Name": "Consul CA", "RootCert": root.RootCert, "Active": true, "ExternalTrustDomain": root.ExternalTrustDomain})
	w.PutConsulObject(1, state.KindCAKey, "1", map[string]any{"ID": "1", "RootCert": root.RootCert, "PrivateKey": strings.TrimPrefix(string(key), root.RootCert)})
	w.PutConsulObject(1, state.KindCAConfig, "", map[string]any{"Provider": "consul"})
	w.Commit()
	return certificates.ActiveRoot(store(), nil)
}

// A cluster with certificates that were made by hand has the CA of Consul only for its client agents with auto_encrypt. When
// the takeover ends, it keeps that CA. After the rotation that health advises, the old one goes when no client needs it.
func TestAdviceForConsulsCA(t *testing.T) {
	t.Parallel()
	byHand, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	cert, err := tlsutil.IssueCertificate(byHand, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	fingerprint := func(cert string) string {
		f, err := tlsutil.CAFingerprint([]byte(cert))
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	var agents atomic.Pointer[[]wire.EncryptionRow]
	agents.Store(&[]wire.EncryptionRow{})
	own, c := authority.New("", ""), &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", servertest.Options{Authority: own, AutoEncrypt: true, Agents: func() []wire.EncryptionRow { return *agents.Load() }, Stanza: tlsutil.Stanza{
		CAPEM: byHand.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true,
	}})
	store := n.Raft.FSM.State
	old := takeCAOver(t, n)
	c.Lead(n.Raft)
	ctx, cancel := context.WithCancel(t.Context())
	var leading sync.WaitGroup
	leading.Go(func() { n.Trust.Lead(ctx) })
	defer leading.Wait()
	defer cancel()

	servertest.AnswerTo[wire.Empty](t, n.Methods, "Takeover.Finish", &wire.FinishTakeoverRequest{})
	expect.Eventually(t, "the key leaves the state", func() bool { return store().SharedCAKey(old) == "" })
	wantNotice(t, n, wire.ProblemConsulKey, "lictor authority rotate")
	servertest.AnswerTo[wire.CAChangeReply](t, n.Methods, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
	wantNotice(t, n, wire.ProblemConsulKey, "lictor authority drop-cross-signatures")
	roots := rootsAt(t, n)
	if len(roots.Roots) != 2 || roots.TrustDomain != authority.TrustDomain(old.ExternalTrustDomain) || certificates.ConsulCAKeyPair(store(), roots.ActiveRootID) != "" {
		t.Fatalf("the cluster is another one, or its clients are refused: %+v", roots)
	}
	active := roots.Roots[slices.IndexFunc(roots.Roots, func(r *wire.CARoot) bool { return r.Active })]
	rows := func(ca string) *[]wire.EncryptionRow {
		trusts := []string{fingerprint(string(byHand.Cert))}
		return &[]wire.EncryptionRow{
			{Node: "a", Server: true, CA: trusts[0], Trusts: trusts, Certificate: "server", Report: &wire.EncryptionReport{CAKey: fingerprint(active.RootCert)}},
			{Node: "c1", Trusts: trusts, Certificate: "client", CertIssued: true, Report: &wire.EncryptionReport{IssuedBy: fingerprint(ca)}},
		}
	}
	drop := func() error {
		return n.Call(t.Context(), "Authority.DropOldCAs", &wire.DropOldCAsRequest{}, &wire.CAChangeReply{})
	}
	agents.Store(rows(old.RootCert))
	if err := drop(); !errors.Is(err, wire.ErrOldCANeeded) || !strings.HasSuffix(err.Error(), ": c1 (its certificate is from another CA)") {
		t.Errorf("while a client has a certificate from the old CA: %v", err)
	}
	agents.Store(rows(active.RootCert))
	if err := drop(); err != nil {
		t.Error(err)
	}
	if caCount(t, n) != 1 {
		t.Error("the old CA is still in the state")
	}
}

// The CA that the operator has given to Consul stays after the takeover, because programs trust it. Its private key leaves the state.
func TestEndOfATakeoverKeepsTheConfiguredCA(t *testing.T) {
	t.Parallel()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	own, c := authority.NewWith("", authority.Options{Cert: ca.Cert, Key: ca.Key}), &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", servertest.Options{Authority: own, AutoEncrypt: true})
	store := n.Raft.FSM.State
	w := store().Begin()
	w.PutConsulObject(1, state.KindCARoot, "sha1", map[string]any{"RootCert": string(ca.Cert), "Active": true, "ExternalTrustDomain": "id"})
	w.PutConsulObject(1, state.KindCAKey, "1", map[string]any{"ID": "1", "RootCert": string(ca.Cert), "PrivateKey": string(ca.Key)})
	w.Commit()
	c.Lead(n.Raft)
	ctx, cancel := context.WithCancel(t.Context())
	var leading sync.WaitGroup
	leading.Go(func() { n.Trust.Lead(ctx) })
	defer leading.Wait()
	defer cancel()

	servertest.AnswerTo[wire.Empty](t, n.Methods, "Takeover.Finish", &wire.FinishTakeoverRequest{})
	var roots wire.IndexedCARoots
	expect.Eventually(t, "Consul's record of the CA is gone", func() bool {
		roots = servertest.AnswerTo[wire.IndexedCARoots](t, n.Methods, "ConnectCA.Roots", &wire.DCSpecificRequest{})
		return roots.ActiveRootID != "sha1"
	})
	if len(roots.Roots) != 1 || roots.Roots[0].RootCert != string(ca.Cert) || roots.TrustDomain != "id.consul" {
		t.Fatalf("%+v", roots)
	}
	wantNotice(t, n, "", "")
	if store().SharedCAKey(roots.Roots[0]) != "" || own.MakeCurrent(roots.ActiveRootID) != nil {
		t.Error("the private key is still in the state, or the server has lost it")
	}
}
