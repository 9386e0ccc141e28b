package trust_test

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/agent/trust/authority"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

const (
	consulCluster = "ba0ffd31-f01d-7c70-c817-5a3fbec70da8"
	consulDomain  = consulCluster + ".consul"
	year          = 365 * 24 * time.Hour
)

// consulCA is the CA of one datacenter, as Consul stores it.
type consulCA struct {
	root, intermediate, key []byte
	chain                   [][]byte
	settings                map[string]any
}

func newConsulRoot(t *testing.T) *tlsutil.Pair {
	t.Helper()
	root, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 3650, ClusterID: consulCluster})
	must(t, err)
	return root
}

func primaryOf(root *tlsutil.Pair, chain ...[]byte) consulCA {
	return consulCA{root: root.Cert, key: root.Key, chain: chain}
}

func secondaryOf(t *testing.T, root *tlsutil.Pair, lifetime time.Duration, chain ...[]byte) consulCA {
	t.Helper()
	key, request := intermediateRequest(t, consulDomain)
	cert, err := tlsutil.SignIntermediate(root, request, consulDomain, lifetime)
	must(t, err)
	return consulCA{root: root.Cert, intermediate: cert, key: key, chain: append(chain, cert)}
}

func intermediateRequest(t *testing.T, trustDomain string, names ...string) (key []byte, request string) {
	t.Helper()
	key = newNewcomer(t).key
	signer, err := tlsutil.ParseKey(key)
	must(t, err)
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: "sec-" + rand.Text()}, URIs: []*url.URL{{Scheme: "spiffe", Host: trustDomain}}, DNSNames: names,
	}, signer)
	must(t, err)
	return key, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}))
}

// start is like startWith, for servers that allow auto_encrypt.
func (ca consulCA) start(t *testing.T, o servertest.Options) *servertest.Node {
	t.Helper()
	o.AutoEncrypt = true
	return ca.startWith(t, o)
}

// startWith runs a leader with the CA in its state. The certificates there lack their last newline, as those from an operator may.
func (ca consulCA) startWith(t *testing.T, o servertest.Options) *servertest.Node {
	t.Helper()
	c := &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", o)
	text := func(b []byte) string { return strings.TrimSpace(string(b)) }
	var chain []any
	for _, cert := range ca.chain {
		chain = append(chain, text(cert))
	}
	w := n.State().Begin()
	w.PutConsulObject(1, state.KindCARoot, "sha1", map[string]any{"RootCert": text(ca.root), "IntermediateCerts": chain, "Active": true, "ExternalTrustDomain": consulCluster})
	w.PutConsulObject(1, state.KindCAKey, "earlier", map[string]any{"RootCert": text(ca.root), "PrivateKey": text(newNewcomer(t).key)})
	w.PutConsulObject(2, state.KindCAKey, "later", map[string]any{"RootCert": text(ca.root), "IntermediateCert": text(ca.intermediate), "PrivateKey": text(ca.key)})
	w.PutConsulObject(1, state.KindCAConfig, "", map[string]any{"Provider": "consul", "Config": ca.settings})
	w.Commit()
	c.Lead(n.Raft)
	return n
}

func finishTakeover(t *testing.T, n *servertest.Node) error {
	return n.Call(t.Context(), wire.MethodTakeoverFinish, &wire.FinishTakeoverRequest{}, &wire.Empty{})
}

// awaitOwnCA runs the leader's duties until they have replaced Consul's record of the CA.
func awaitOwnCA(t *testing.T, n *servertest.Node) *wire.CARoot {
	t.Helper()
	defer background(t, n.Trust.Lead)()
	expect.Eventually(t, "the CA has Lictor's record", func() bool { return certificates.ActiveRoot(n.State(), nil).ID != "sha1" })
	return certificates.ActiveRoot(n.State(), nil)
}

func signFor(t *testing.T, n *servertest.Node, owner tlsutil.Subject) wire.IssuedCert {
	t.Helper()
	owner.Datacenter = "dc1"
	_, request, err := tlsutil.NewNamedRequest(consulDomain, tlsutil.NamedRequest{Subject: owner})
	must(t, err)
	return servertest.AnswerTo[wire.IssuedCert](t, n.Methods, wire.MethodConnectCASign, &wire.SignRequest{CSR: string(request)})
}

// Each form of Consul's CA signs each kind of certificate, and a primary datacenter keeps it at the end. One that cannot sign keeps the way back open.
func TestEachCAOfConsul(t *testing.T) {
	t.Parallel()
	oldRoot, root := newConsulRoot(t), newConsulRoot(t)
	cross, err := tlsutil.CrossSign(oldRoot, root.Cert)
	must(t, err)
	secondary, expired := secondaryOf(t, root, year), consulCA{}
	synctest.Test(t, func(t *testing.T) { expired = secondaryOf(t, newConsulRoot(t), year) }) // in the year 2000
	renewing, orphan := secondary, secondaryOf(t, oldRoot, year)
	renewing.key, orphan.root = expired.key, root.Cert
	for name, test := range map[string]struct {
		ca            consulCA
		configured    authority.Options
		trusted       []byte // what a program verifies with
		stillVerifies bool   // after the end
		expires       bool
		refusal       string
	}{
		"primary":                        {ca: primaryOf(root), trusted: root.Cert, stillVerifies: true},
		"primary with a second root":     {ca: primaryOf(root, cross), trusted: oldRoot.Cert, stillVerifies: true},
		"primary with path length 0":     {ca: consulCA{root: secondary.intermediate, key: secondary.key}, trusted: secondary.intermediate, stillVerifies: true},
		"secondary":                      {ca: secondary, trusted: root.Cert},
		"secondary with a second root":   {ca: secondaryOf(t, root, year, cross), trusted: oldRoot.Cert},
		"secondary that has renewed":     {ca: secondaryOf(t, root, year, expired.intermediate), trusted: root.Cert},
		"secondary with the root's key":  {ca: secondary, configured: authority.Options{Cert: root.Cert, Key: root.Key}, trusted: root.Cert, stillVerifies: true},
		"secondary that expires":         {ca: secondaryOf(t, root, 4*time.Minute), trusted: root.Cert, expires: true},
		"secondary with an unsigned key": {ca: renewing, refusal: "the key does not match"},
		"secondary below another root":   {ca: orphan, refusal: "cannot sign certificates"},
		"secondary that has expired":     {ca: expired, expires: true, refusal: "expired"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := test.ca.start(t, servertest.Options{Authority: authority.NewWith("", test.configured)})
			problems, notices := n.Trust.Problems().Split()
			hasDeadline := test.ca.intermediate != nil && test.refusal == "" && !test.expires
			if (len(problems) > 0) != test.expires || hasDeadline && len(notices) == 0 || test.ca.intermediate == nil && len(notices) > 0 {
				t.Errorf("the problems are %+v, and the notices %+v", problems, notices)
			}
			if test.refusal != "" {
				if wantError(t, finishTakeover(t, n), test.refusal); !n.State().MayRollBack() {
					t.Error("the way back is closed")
				}
				return
			}
			for _, owner := range []tlsutil.Subject{{Service: "web"}, {Node: "c1"}, {Server: true}} {
				issued := []byte(signFor(t, n, owner).CertPEM)
				must(t, tlsutil.VerifyIssued(issued, test.trusted))
				chain, err := tlsutil.ParseCertificates(slices.Concat(issued, test.trusted))
				must(t, err)
				must(t, chain[0].CheckSignatureFrom(chain[1]))
			}
			must(t, finishTakeover(t, n))
			own := awaitOwnCA(t, n)
			issued := []byte(signFor(t, n, tlsutil.Subject{Service: "web"}).CertPEM)
			must(t, tlsutil.VerifyIssued(issued, []byte(own.RootCert)))
			if err := tlsutil.VerifyIssued(issued, test.trusted); (err == nil) != test.stillVerifies {
				t.Errorf("a program with the old CA: %v", err)
			}
			isKept := strings.TrimSpace(own.RootCert) == strings.TrimSpace(string(test.ca.root))
			if _, keys := n.State().ConsulObjects(nil, state.KindCAKey); isKept != test.stillVerifies || isKept && len(keys) > 0 {
				t.Errorf("the CA is kept: %t, and the state has %d private keys", isKept, len(keys))
			}
			if isExposed := isKept && test.configured.Cert == nil; rootsAt(t, n).Exposed != isExposed {
				t.Errorf("the CA counts as exposed: %t", !isExposed)
			}
			if authority.IsSecondary(own) || authority.ClusterID(own) != consulCluster {
				t.Errorf("the new CA is %+v", own)
			}
		})
	}
}

// Consul's CA cannot sign, and nothing needs it.
func TestAdviceForCAThatCannotSign(t *testing.T) {
	t.Parallel()
	orphan := secondaryOf(t, newConsulRoot(t), year)
	orphan.root = newConsulRoot(t).Cert
	wantError(t, finishTakeover(t, orphan.start(t, servertest.Options{})), "restart the servers with connect.enabled = false")
	restarted := orphan.start(t, servertest.Options{NoAuthority: true})
	if must(t, finishTakeover(t, restarted)); restarted.State().MayRollBack() {
		t.Error("the takeover is not finished")
	}
}

// Consul stores the root of the primary datacenter even if that one refuses the intermediate.
func TestSecondaryWithoutAnIntermediate(t *testing.T) {
	t.Parallel()
	n := consulCA{root: newConsulRoot(t).Cert}.start(t, servertest.Options{})
	w := n.State().Begin()
	w.DeleteConsulObject(3, state.KindCAKey, "earlier")
	w.Commit()
	wantError(t, n.Trust.Certificates.TrySigning(), wire.ErrNoCAKey.Error())
	must(t, finishTakeover(t, n))
	signFor(t, n, tlsutil.Subject{Service: "web"})
}

func TestIntermediateForASecondaryDatacenter(t *testing.T) {
	t.Parallel()
	root := newConsulRoot(t)
	ask := func(n *servertest.Node, trustDomain string, names ...string) (cert string, err error) {
		_, request := intermediateRequest(t, trustDomain, names...)
		err = n.Call(t.Context(), wire.MethodConnectCASignIntermediate, &wire.SignRequest{CSR: request}, &cert)
		return cert, err
	}
	var n *servertest.Node
	for setting, lifetime := range map[any]time.Duration{nil: year, "216h": 216 * time.Hour, int64(3 * time.Hour): 3 * time.Hour} {
		ca := primaryOf(root)
		ca.settings = map[string]any{"IntermediateCertTTL": setting}
		n = ca.start(t, servertest.Options{})
		cert, err := ask(n, consulDomain)
		must(t, err)
		must(t, tlsutil.VerifyIssued([]byte(cert), root.Cert))
		certs, err := tlsutil.ParseCertificates([]byte(cert))
		must(t, err)
		if c := certs[0]; !c.IsCA || !c.MaxPathLenZero || c.NotAfter.Sub(c.NotBefore) != lifetime+tlsutil.Backdate {
			t.Errorf("with the setting %v: CA %t, path length %d, until %s", setting, c.IsCA, c.MaxPathLen, c.NotAfter)
		}
	}
	_, err := ask(n, "other.consul")
	wantError(t, err, "must contain the URI spiffe://"+consulDomain)
	_, err = ask(n, consulDomain, "server.dc1.consul")
	wantError(t, err, "no other name")
	_, err = ask(secondaryOf(t, root, year).start(t, servertest.Options{}), consulDomain)
	wantError(t, err, "path length")
	must(t, finishTakeover(t, n))
	awaitOwnCA(t, n)
	_, err = ask(n, consulDomain)
	wantError(t, err, "does not sign intermediate")
}

// The primary datacenter keeps its CA while a secondary one signs below it. If that one is away, only an operator replaces the CA.
func TestPrimaryKeepsItsCAForASecondary(t *testing.T) {
	t.Parallel()
	root, other := newConsulRoot(t), newConsulRoot(t)
	memory := secureplan.Memory{File: filepath.Join(t.TempDir(), "datacenters.json"), ForgetAfter: time.Hour}
	seen, err := json.Marshal(map[string]any{"Areas": map[string]time.Time{"dc2": time.Now()}})
	must(t, err)
	must(t, os.WriteFile(memory.File, seen, 0o600))
	log := &expect.Log{}
	primary := primaryOf(root).start(t, servertest.Options{Datacenters: memory, Hold: time.Millisecond, Log: hclog.New(&hclog.LoggerOptions{Output: log})})
	secondary := secondaryOf(t, root, year).start(t, servertest.Options{Datacenter: "dc2"})
	must(t, finishTakeover(t, primary))
	stop := background(t, primary.Trust.Lead)
	expect.Eventually(t, "the leader waits", func() bool { return strings.Contains(log.String(), "keeping Consul's CA") })
	stop()
	primary.Router.SetServers("dc2", []rpcclient.Target{secondary.Target})
	const refusal = "finish the takeover of dc2 first"
	wantError(t, primary.Call(t.Context(), wire.MethodAuthorityRotateCA, &wire.RotateCARequest{}, &wire.CAChangeReply{}), refusal)
	wantError(t, primary.Trust.CA.Import(t.Context(), slices.Concat(other.Cert, other.Key), wire.WriteRequest{}), refusal)
	must(t, finishTakeover(t, secondary))
	awaitOwnCA(t, secondary)
	awaitOwnCA(t, primary)

	alone := primaryOf(root).start(t, servertest.Options{Datacenters: memory, Hold: time.Millisecond})
	must(t, finishTakeover(t, alone))
	must(t, alone.Trust.CA.Import(t.Context(), slices.Concat(other.Cert, other.Key), wire.WriteRequest{}))
}

// A secondary datacenter names the end of its intermediate from the start, and is unhealthy once the primary has another root.
func TestSecondarySaysWhenToFinish(t *testing.T) {
	t.Parallel()
	root := newConsulRoot(t)
	ca := secondaryOf(t, root, year)
	intermediate, err := tlsutil.ParseCertificates(ca.intermediate)
	must(t, err)
	for want, primaryRoot := range map[string]*tlsutil.Pair{
		intermediate[0].NotAfter.UTC().Format(time.RFC3339): root, "dc1 has a new root CA": newConsulRoot(t),
	} {
		primary := primaryOf(primaryRoot).start(t, servertest.Options{})
		n := ca.start(t, servertest.Options{Datacenter: "dc2", ACL: access.Settings{PrimaryDatacenter: "dc1"}})
		n.Router.SetServers("dc1", []rpcclient.Target{primary.Target})
		stop := background(t, n.Trust.Lead)
		expect.Eventually(t, "health says "+want, func() bool {
			found := n.Trust.Problems()
			return len(found) == 1 && strings.Contains(found[0].Text, want) && found[0].IsNotice() == (primaryRoot == root)
		})
		stop()
		must(t, finishTakeover(t, n))
		if found := n.Trust.Problems(); len(found) > 0 {
			t.Errorf("after the takeover: %+v", found)
		}
	}
}

// The index of a certificate rises in an idle cluster, and at the end of the takeover. Until then, Consul can go on from it.
func TestIndexOfCertificates(t *testing.T) {
	t.Parallel()
	n := primaryOf(newConsulRoot(t)).start(t, servertest.Options{})
	index := func() uint64 { return signFor(t, n, tlsutil.Subject{Service: "web"}).ModifyIndex }
	_, err := n.Raft.ApplyEntry(t.Context(), fsm.AdvanceIndex())
	must(t, err)
	first := index()
	synctest.Test(t, func(t *testing.T) {
		untilRenewal, cancel := context.WithTimeout(t.Context(), 35*time.Hour)
		defer cancel()
		n.Trust.Certificates.AdvanceIndex(untilRenewal)
	})
	renewed := index()
	if renewed <= first || renewed > n.Raft.AppliedIndex() {
		t.Errorf("the indexes are %d and %d, and that of the log is %d", first, renewed, n.Raft.AppliedIndex())
	}
	must(t, finishTakeover(t, n))
	if last := index(); last <= renewed {
		t.Errorf("the index falls from %d to %d", renewed, last)
	}
}

// What replaces the CA that the cluster has kept from Consul, and what makes it the operator's own.
func TestExposedCA(t *testing.T) {
	t.Parallel()
	root := newConsulRoot(t)
	for name, test := range map[string]struct {
		command    func(*servertest.Node) error
		isReplaced bool
	}{
		"rotate": {func(n *servertest.Node) error {
			return n.Call(t.Context(), wire.MethodAuthorityRotateCA, &wire.RotateCARequest{}, &wire.CAChangeReply{})
		}, true},
		"secure": {func(n *servertest.Node) error {
			return n.Call(t.Context(), wire.MethodSecureSet, &wire.SecureSetRequest{Target: wire.SecureStrict}, &wire.SecureSetReply{})
		}, true},
		"import": {func(n *servertest.Node) error {
			return n.Trust.CA.Import(t.Context(), slices.Concat(root.Cert, root.Key), wire.WriteRequest{})
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			n := primaryOf(root).start(t, servertest.Options{LAN: openPool(t, gossip.LAN)})
			must(t, finishTakeover(t, n))
			kept := awaitOwnCA(t, n)
			wantNotice(t, n, wire.ProblemConsulKey, "lictor secure")
			must(t, test.command(n))
			if isReplaced := rootsAt(t, n).ActiveRootID != kept.ID; isReplaced != test.isReplaced {
				t.Errorf("the CA is replaced: %t", isReplaced)
			}
			must(t, tlsutil.VerifyIssued([]byte(signFor(t, n, tlsutil.Subject{Service: "web"}).CertPEM), root.Cert))
			if test.isReplaced { // programs may still trust Consul's CA, before and after the agents have dropped it
				wantNotice(t, n, wire.ProblemConsulKey, "lictor authority drop-cross-signatures")
				changeCA(t, n, wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{Force: true})
				wantNotice(t, n, wire.ProblemConsulKey, "lictor authority drop-cross-signatures")
				changeCA(t, n, wire.MethodAuthorityDropCrossSignatures, &wire.DropCrossSignaturesRequest{})
			}
			wantNotice(t, n, "", "")
		})
	}
}

// A follower without a certificate cannot fetch the key later, so it copies the key from its own state. Consul's old roots do not hold the
// key there.
func TestEachServerKeepsTheKeyOfConsulsCA(t *testing.T) {
	t.Parallel()
	dataDir := t.TempDir()
	ca, own := primaryOf(newConsulRoot(t)), authority.New(dataDir, "")
	leader, follower := ca.start(t, servertest.Options{}), ca.start(t, servertest.Options{Authority: own})
	w := leader.State().Begin()
	w.PutConsulObject(3, state.KindCARoot, "older", map[string]any{"RootCert": string(newConsulRoot(t).Cert)})
	w.Commit()
	background(t, func(ctx context.Context) { _ = follower.Trust.Certificates.CopyConsulCAKey(ctx) })
	expect.Eventually(t, "the follower has a file with the key", func() bool { return len(authority.KeyFiles(dataDir)) > 0 })
	must(t, finishTakeover(t, leader))
	kept := awaitOwnCA(t, leader)
	missesIt := t.TempDir()
	must(t, os.CopyFS(missesIt, os.DirFS(dataDir)))
	if authority.New(dataDir, "").MakeCurrent(kept.ID) != nil {
		t.Error("after a restart, the follower lacks the key")
	}
	later := newConsulRoot(t)
	laterID, restarted := authority.OwnRecord(&wire.CARoot{RootCert: string(later.Cert)}).ID, authority.New(missesIt, "")
	must(t, restarted.Adopt(laterID, slices.Concat(later.Cert, later.Key)))
	if restarted.Has(kept.ID) || !restarted.Has(laterID) {
		t.Error("a replay of the log puts the copy in the place of a later CA")
	}
	if leader.State().SharedCAKey(kept) != "" || caCount(t, leader) != 2 {
		t.Errorf("the state has the key, or has lost the old root: %+v", rootsAt(t, leader).Roots)
	}
}
