package trust_test

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"math/big"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	agenttrust "lictor/agent/trust"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file offers CAs as companies have them to a cluster, by each way in which a CA can become active.

// caSpec describes one CA of a chain.
type caSpec struct {
	edit func(*x509.Certificate)       // may be nil
	key  func() (crypto.Signer, error) // nil means P-256
}

// newCompanyCA creates a chain of CAs, the root first. It returns the key of the last one, with all certificates from there up.
func newCompanyCA(t *testing.T, chain ...caSpec) *tlsutil.Pair {
	t.Helper()
	var pair tlsutil.Pair
	var parent *x509.Certificate
	var parentKey crypto.Signer
	for _, spec := range chain {
		if spec.key == nil {
			spec.key = onCurve(elliptic.P256()).key
		}
		key, err := spec.key()
		must(t, err)
		cert := &x509.Certificate{
			SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "company " + rand.Text()}, BasicConstraintsValid: true, IsCA: true,
			NotBefore: time.Now().Add(-day), NotAfter: time.Now().Add(year), KeyUsage: x509.KeyUsageCertSign,
		}
		if spec.edit != nil {
			spec.edit(cert)
		}
		if parent == nil {
			parent, parentKey = cert, key
		}
		der, err := x509.CreateCertificate(rand.Reader, cert, parent, key.Public(), parentKey)
		must(t, err)
		keyDER, err := x509.MarshalPKCS8PrivateKey(key)
		must(t, err)
		pair.Cert = append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pair.Cert...)
		pair.Key = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
		parent, parentKey = parse(t, string(pair.Cert)), key
	}
	return &pair
}

func onCurve(curve elliptic.Curve) caSpec {
	return caSpec{key: func() (crypto.Signer, error) { return ecdsa.GenerateKey(curve, rand.Reader) }}
}

func withUsages(usages ...x509.ExtKeyUsage) caSpec {
	return caSpec{edit: func(c *x509.Certificate) { c.ExtKeyUsage = usages }}
}

func withNames(domains ...string) caSpec {
	return caSpec{edit: func(c *x509.Certificate) { c.PermittedDNSDomains = domains }}
}

func withNetworks(networks ...string) caSpec {
	return caSpec{edit: func(c *x509.Certificate) {
		for _, text := range networks {
			_, network, _ := net.ParseCIDR(text)
			c.PermittedIPRanges = append(c.PermittedIPRanges, network)
		}
	}}
}

func withPathLength(n int) caSpec {
	return caSpec{edit: func(c *x509.Certificate) { c.MaxPathLen, c.MaxPathLenZero = n, n == 0 }}
}

func withDates(from, to time.Duration) caSpec {
	return caSpec{edit: func(c *x509.Certificate) { c.NotBefore, c.NotAfter = time.Now().Add(from), time.Now().Add(to) }}
}

const memberAddr = "10.0.0.5"

// recordOf returns the record of a CA in the Raft state.
func recordOf(ca *tlsutil.Pair) *wire.CARoot { return authorityWith(ca).Configured() }

func authorityWith(ca *tlsutil.Pair) *authority.Authority {
	return authority.NewWith("", authority.Options{Cert: ca.Cert, Key: ca.Key})
}

// startWithStoredCA starts a leader whose CA has had no trial, as an earlier build has stored it. Its client at memberAddr uses plaintext.
func startWithStoredCA(t *testing.T, ca *tlsutil.Pair, files tlsutil.Stanza) *servertest.Node {
	t.Helper()
	c, client := &servertest.Cluster{}, servertest.Client("web", memberAddr)
	client.Tags[members.EncryptionTag] = members.Encryption{Gossip: tlsutil.Plain, RPC: tlsutil.Plain}.String()
	o := servertest.Options{Authority: authorityWith(ca), Stanza: files, LAN: openPool(t, gossip.LAN), Members: []serf.Member{client}}
	n := servertest.StartNode(t, c, "a", o)
	c.Lead(n.Raft)
	_, err := n.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{recordOf(ca)}})
	must(t, err)
	return n
}

func importCA(t *testing.T, n *servertest.Node, ca *tlsutil.Pair) error {
	return n.Trust.CA.Import(t.Context(), slices.Concat(ca.Cert, ca.Key), wire.WriteRequest{})
}

func secureCluster(t *testing.T, n *servertest.Node) error {
	return n.Call(t.Context(), wire.MethodSecureSet, &wire.SecureSetRequest{Target: wire.SecureStrict}, &wire.SecureSetReply{})
}

// firstServer returns the settings of a server that creates a cluster.
func firstServer(t *testing.T) *agenttrust.EnrollSettings {
	cfg := &agenttrust.EnrollSettings{CreatesCluster: true}
	cfg.Self = enroll.Agent{DataDir: t.TempDir(), Node: "s1", Server: true, Datacenter: "dc1", Domain: "consul", Addr: netip.MustParseAddr(memberAddr)}
	cfg.CertificateTTL = time.Hour
	return cfg
}

func restoreWith(t *testing.T, ca *tlsutil.Pair, lost agenttrust.LostCluster) (agenttrust.Successor, error) {
	return agenttrust.NewSuccessor(firstServer(t), lost, agenttrust.RestoreOptions{CAKey: slices.Concat(ca.Cert, ca.Key)})
}

// A way refuses a CA if, and only if, a certificate that the cluster would then need does not work. A CA that the cluster has already is
// judged without its parents, because the agents trust the CA itself.
func TestEachCompanyCAByEachWay(t *testing.T) {
	t.Parallel()
	const (
		agents, services, all = authority.ForMembers, authority.ForServices, authority.ForMembers | authority.ForServices
		serverAuth            = x509.ExtKeyUsageServerAuth
		clientAuth            = x509.ExtKeyUsageClientAuth
	)
	ways := map[string]struct {
		needs authority.Kinds
		isNew bool // to the cluster
		offer func(*testing.T, *tlsutil.Pair) error
	}{
		"import": {all, true, func(t *testing.T, ca *tlsutil.Pair) error {
			first := newConsulRoot(t)
			n := startWithStoredCA(t, first, tlsutil.Stanza{})
			err := importCA(t, n, ca)
			if isKept := rootsAt(t, n).ActiveRootID == recordOf(first).ID; isKept != (err != nil) {
				t.Errorf("the cluster has kept its CA: %t", isKept)
			}
			return err
		}},
		"ca_config with -authority": {all, true, func(t *testing.T, ca *tlsutil.Pair) error {
			cfg := firstServer(t)
			cfg.CA = authority.Options{Cert: ca.Cert, Key: ca.Key}
			err := agenttrust.CreateCluster(t.Context(), cfg, func(string) {})
			if _, checkErr := agenttrust.CheckEnroll(cfg, ""); (checkErr != nil) != (err != nil) {
				t.Errorf("lictor validate says %v", checkErr)
			}
			if err != nil { // a corrected configuration works
				cfg.CA = authority.Options{}
				must(t, agenttrust.CreateCluster(t.Context(), cfg, func(string) {}))
			}
			return err
		}},
		"ca_config in plaintext": {services, true, func(t *testing.T, ca *tlsutil.Pair) error {
			_, err := authorityWith(ca).First(certificates.Settings{Domain: "consul"}.BasicTrial("dc1"))
			return err
		}},
		"secure": {agents, false, func(t *testing.T, ca *tlsutil.Pair) error {
			n := startWithStoredCA(t, ca, tlsutil.Stanza{})
			plan := servertest.AnswerTo[wire.SecureStatus](t, n.Methods, wire.MethodSecureStatus, &wire.SecureStatusRequest{LocalOnly: true})
			err := secureCluster(t, n)
			if refusal := plan.Datacenters[0].Refused; (refusal != "") != (err != nil) {
				t.Errorf("lictor secure -plan says %q", refusal)
			}
			if err != nil {
				wantError(t, err, "lictor authority rotate")
				changeCA(t, n, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
				must(t, secureCluster(t, n))
			}
			return err
		}},
		"takeover": {services, false, func(t *testing.T, ca *tlsutil.Pair) error {
			n := consulCA{root: []byte(recordOf(ca).RootCert), key: ca.Key}.startWith(t, servertest.Options{})
			err := finishTakeover(t, n)
			if n.State().MayRollBack() != (err != nil) {
				t.Errorf("the way back is open: %t", err == nil)
			}
			return err
		}},
		"restore with the snapshot's CA": {agents, false, func(t *testing.T, ca *tlsutil.Pair) error {
			lost := agenttrust.LostCluster{CAs: []*wire.CARoot{recordOf(ca)}}
			_, err := restoreWith(t, ca, lost)
			if err != nil {
				wantError(t, err, "pass -new-ca")
				_, retryErr := agenttrust.NewSuccessor(firstServer(t), lost, agenttrust.RestoreOptions{NewCA: true})
				must(t, retryErr)
			}
			return err
		}},
		"restore with another CA": {all, true, func(t *testing.T, ca *tlsutil.Pair) error {
			_, err := restoreWith(t, ca, agenttrust.LostCluster{CAs: []*wire.CARoot{recordOf(newConsulRoot(t))}})
			return err
		}},
	}
	plain := caSpec{}
	edited := func(edit func(*x509.Certificate)) caSpec { return caSpec{edit: edit} }
	for name, test := range map[string]struct {
		chain           []caSpec
		fails           authority.Kinds
		failsForParents authority.Kinds // for those who trust only the root
	}{
		"a root":                    {chain: []caSpec{plain}},
		"three levels":              {chain: []caSpec{plain, plain, plain}},
		"both usages":               {chain: []caSpec{plain, withUsages(serverAuth, clientAuth)}},
		"any usage":                 {chain: []caSpec{plain, withUsages(x509.ExtKeyUsageAny)}},
		"serverAuth":                {chain: []caSpec{plain, withUsages(serverAuth)}, fails: all},
		"clientAuth":                {chain: []caSpec{plain, withUsages(clientAuth)}, fails: all},
		"codeSigning":               {chain: []caSpec{withUsages(x509.ExtKeyUsageCodeSigning)}, fails: all},
		"no keyCertSign":            {chain: []caSpec{edited(func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageCRLSign })}, fails: all},
		"serverAuth in the root":    {chain: []caSpec{withUsages(serverAuth), plain}, failsForParents: all},
		"serverAuth in the middle":  {chain: []caSpec{plain, withUsages(serverAuth), plain}, failsForParents: all},
		"the names of a cluster":    {chain: []caSpec{withNames("consul", "localhost")}},
		"the company's names":       {chain: []caSpec{plain, withNames("example.com")}, fails: all},
		"no localhost":              {chain: []caSpec{withNames("consul")}, fails: agents},
		"another datacenter":        {chain: []caSpec{withNames("dc2.consul", "localhost")}, fails: all},
		"only the servers' names":   {chain: []caSpec{withNames("server.dc1.consul", "localhost")}, fails: all},
		"only the agents' names":    {chain: []caSpec{withNames("server.dc1.consul", "client.dc1.consul", "localhost")}, fails: services},
		"names in the root":         {chain: []caSpec{withNames("example.com"), plain}, failsForParents: all},
		"excluded clients":          {chain: []caSpec{edited(func(c *x509.Certificate) { c.ExcludedDNSDomains = []string{"client.dc1.consul"} })}, fails: agents},
		"the company's URIs":        {chain: []caSpec{edited(func(c *x509.Certificate) { c.PermittedURIDomains = []string{".example.com"} })}, fails: all},
		"the site's networks":       {chain: []caSpec{withNetworks("10.0.0.0/8", "127.0.0.0/8")}},
		"no loopback":               {chain: []caSpec{withNetworks("10.0.0.0/8")}, fails: agents},
		"not the members' network":  {chain: []caSpec{withNetworks("192.168.0.0/16", "127.0.0.0/8")}, fails: agents},
		"path length 0":             {chain: []caSpec{withPathLength(1), withPathLength(0)}},
		"below a path length of 0":  {chain: []caSpec{withPathLength(0), plain}, failsForParents: all},
		"too far below its root":    {chain: []caSpec{withPathLength(1), plain, plain}, failsForParents: all},
		"P-384":                     {chain: []caSpec{onCurve(elliptic.P384())}},
		"P-521":                     {chain: []caSpec{onCurve(elliptic.P521())}},
		"RSA":                       {chain: []caSpec{{key: func() (crypto.Signer, error) { return rsa.GenerateKey(rand.Reader, 2048) }}}},
		"Ed25519":                   {chain: []caSpec{{key: func() (crypto.Signer, error) { _, key, err := ed25519.GenerateKey(nil); return key, err }}}},
		"expired":                   {chain: []caSpec{withDates(-year, -day)}, fails: all},
		"not valid yet":             {chain: []caSpec{withDates(day, year)}, fails: all},
		"below a root that expired": {chain: []caSpec{withDates(-year, -day), plain}, failsForParents: all},
		"an unknown critical demand": {chain: []caSpec{edited(func(c *x509.Certificate) {
			c.ExtraExtensions = []pkix.Extension{{Id: asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 32473, 1}, Critical: true, Value: asn1.NullBytes}}
		})}, fails: all},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ca := newCompanyCA(t, test.chain...)
			for wayName, way := range ways {
				t.Run(wayName, func(t *testing.T) {
					fails, refusal := test.fails, ""
					if way.isNew {
						fails |= test.failsForParents
					}
					if fails&way.needs != 0 {
						refusal = "cannot issue a working certificate"
					}
					wantError(t, way.offer(t, ca), refusal)
				})
			}
		})
	}
}

// The servers verify members with a root whose restriction is only in their ca_file.
func TestRestrictedRootInCAFile(t *testing.T) {
	t.Parallel()
	ca := newCompanyCA(t, withUsages(x509.ExtKeyUsageServerAuth), caSpec{})
	record := recordOf(ca)
	root, issuing := ca.Cert[len(record.RootCert):], &tlsutil.Pair{Cert: []byte(record.RootCert), Key: ca.Key}
	wantError(t, secureCluster(t, startWithStoredCA(t, issuing, tlsutil.Stanza{CAPEM: root})), "with the CAs that the agents have now")
}

// A CA that may sign no other CA cannot introduce its successor, so the operator does that.
func TestAdviceForCAThatCannotCrossSign(t *testing.T) {
	t.Parallel()
	ca, next := newCompanyCA(t, withPathLength(0)), newConsulRoot(t)
	n := startWithStoredCA(t, ca, tlsutil.Stanza{CAPEM: ca.Cert})
	wantError(t, n.Call(t.Context(), wire.MethodAuthorityRotateCA, &wire.RotateCARequest{}, &wire.CAChangeReply{}), "lictor authority import")
	wantError(t, importCA(t, n, next), "add its certificate to the file in tls.internal_rpc.ca_file")
	must(t, n.TLS.Update(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{CAPEM: slices.Concat(ca.Cert, next.Cert)}}))
	must(t, importCA(t, n, next))
	changeCA(t, n, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
}

// reissued returns a CA with the key of ca, under another certificate.
func reissued(t *testing.T, ca *tlsutil.Pair) *tlsutil.Pair {
	t.Helper()
	again, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 30, Key: ca.Key})
	must(t, err)
	return &tlsutil.Pair{Cert: again.Cert, Key: ca.Key}
}

// savedCluster returns what a snapshot would say about the CAs now.
func (c *rosterCluster) savedCluster() agenttrust.LostCluster {
	_, roots := c.state().CARoots(nil)
	lost := agenttrust.LostCluster{CAs: slices.Clone(roots)}
	for _, former := range c.state().FormerCAs() {
		former.Root.Active = false
		lost.CAs = append(lost.CAs, former.Root)
	}
	return lost
}

// However the cluster has retired a CA, its key comes back by no way, and under no certificate.
func TestRetiredCANeverReturns(t *testing.T) {
	t.Parallel()
	for name, retire := range map[string]func(*testing.T, *rosterCluster){
		"a rotation":    func(t *testing.T, c *rosterCluster) { rotateAndFinish(t, c.leader) },
		"two rotations": func(t *testing.T, c *rosterCluster) { rotateAndFinish(t, c.leader); rotateAndFinish(t, c.leader) },
		"an import": func(t *testing.T, c *rosterCluster) {
			must(t, importCA(t, c.leader, newConsulRoot(t)))
			changeCA(t, c.leader, wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{})
		},
		"an eviction": func(t *testing.T, c *rosterCluster) {
			_, err := c.evict(t.Context(), "c", false)
			must(t, err)
		},
		"an unfinished eviction": func(t *testing.T, c *rosterCluster) {
			changeCA(t, c.leader, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
			c.closeRoster()
		},
		"a rotation and a restore": func(t *testing.T, c *rosterCluster) {
			restore := c.saveSnapshot()
			rotateAndFinish(t, c.leader)
			restore()
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			retire(t, c)
			active := c.activeCA()
			for _, ca := range []*tlsutil.Pair{c.ca, reissued(t, c.ca)} {
				wantError(t, importCA(t, c.leader, ca), "Import a CA with a new key")
				if c.servers[0].authority.Has(recordOf(ca).ID) {
					t.Error("the server has stored the key")
				}
				// The leader does not rely on the checks of the server that imports the CA.
				record := recordOf(ca)
				signer, err := c.servers[0].authority.Export(active.ID)
				must(t, err)
				cross, err := tlsutil.CrossSign(&tlsutil.Pair{Cert: signer, Key: signer}, ca.Cert)
				must(t, err)
				record.IntermediateCerts = append([]string{string(cross)}, active.IntermediateCerts...)
				wantError(t, c.leader.Call(t.Context(), wire.MethodAuthorityUseCA, &wire.UseCARequest{Root: record}, &wire.Empty{}), "has retired")

				_, err = restoreWith(t, ca, c.savedCluster())
				wantError(t, err, "had replaced")
				configured := firstServer(t)
				configured.CA = authority.Options{Cert: ca.Cert, Key: ca.Key}
				_, err = agenttrust.NewSuccessor(configured, c.savedCluster(), agenttrust.RestoreOptions{})
				wantError(t, err, "had replaced")
			}
			if c.activeCA().ID != active.ID {
				t.Error("the CA has changed")
			}
			must(t, importCA(t, c.leader, newConsulRoot(t)))
		})
	}
}

// A company renews the certificate of its CA, and an operator takes back a change that is not finished. Neither brings a retired key back.
func TestCAThatIsNotRetired(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	must(t, importCA(t, c.leader, newConsulRoot(t)))
	must(t, importCA(t, c.leader, c.ca))
	for range 2 {
		must(t, importCA(t, c.leader, reissued(t, c.ca)))
		changeCA(t, c.leader, wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{Force: true})
		c.renewServers()
	}
	_, err := restoreWith(t, reissued(t, c.ca), c.savedCluster())
	must(t, err)
}

// An earlier build has let a stolen CA return.
func TestAdviceForStolenActiveCA(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.note((&state.FormerCA{Fingerprint: certificates.Fingerprint(c.root), Root: c.root, Stolen: true}).Change())
	isReported := func() bool {
		return slices.ContainsFunc(c.leader.Trust.Problems(), func(p wire.Problem) bool { return p.Kind == wire.ProblemEviction })
	}
	before := isReported()
	rotateAndFinish(t, c.leader)
	if after := isReported(); !before || after {
		t.Errorf("health reports the CA: %t before the rotation, and %t after it", before, after)
	}
	wantNotice(t, c.leader, wire.ProblemStolenCA, "lictor authority drop-cross-signatures")
}

// A rebuilt cluster presents the cross-signatures that it had at the snapshot, whatever the copy of the key file has.
func TestRebuildKeepsCrossSignaturesDropped(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	rotateAndFinish(t, c.leader)
	keyFile, err := c.servers[0].authority.Export(c.activeCA().ID)
	must(t, err)
	for _, want := range []int{1, 0} {
		successor, err := restoreWith(t, &tlsutil.Pair{Key: keyFile}, c.savedCluster())
		must(t, err)
		if got := len(authority.CrossSignatures(successor.CA)); got != want {
			t.Errorf("%d cross-signatures, want %d", got, want)
		}
		changeCA(t, c.leader, wire.MethodAuthorityDropCrossSignatures, &wire.DropCrossSignaturesRequest{})
	}
}
