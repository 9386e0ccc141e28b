package server_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"iter"
	"maps"
	"math/big"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Only methods for the data of users accept large requests, and those that store or list objects of access control. An agent that
// is still joining can send none.
func TestWhichMethodsTakeLargeRequests(t *testing.T) {
	large := regexp.MustCompile(`^(Catalog|Health|KVS|Txn|Session|PreparedQuery|Coordinate|Internal)\.|^ACL\..*(Set|Clone|BatchRead|Resolve|Needs)$`)
	expected := methodTable()
	for name, row := range servertest.Build(server.Config{}).Table() {
		if row.Body != 0 != (large.MatchString(name) && !expected[name].smallRequests) {
			t.Errorf("%s: the largest request has %d bytes; see the column smallRequests in methods_test.go", name, row.Body)
		}
		if row.Body != 0 && row.Access&wire.AllowJoining != 0 {
			t.Errorf("%s takes large requests from agents that are joining", name)
		}
	}
}

func TestEveryMethodHasARow(t *testing.T) {
	table, expected := servertest.Build(server.Config{}).Table(), methodTable()
	for name := range table {
		if m := expected[name]; m.callers == 0 || !m.token.isStated() || len(m.examples.requests) == 0 && !m.examples.forwarded {
			t.Errorf(`%s needs a row with three columns in methodTable in agent/server/methods_test.go. For example:
	%[1]q: {
		callers:  data,
		token:    need{rules: operatorRead, req: &wire.YourRequest{}},
		examples: called[wire.YourReply](&wire.YourRequest{}),
	},`, name)
		}
	}
	for _, names := range []iter.Seq[string]{maps.Keys(expected), maps.Keys(wire.Methods)} {
		for name := range names {
			if _, ok := table[name]; !ok {
				t.Errorf("%s: no package of the server lists a handler for it", name)
			}
		}
	}
}

func TestEveryMethodSaysWhoMayCallIt(t *testing.T) {
	table := servertest.Build(server.Config{}).Table()
	for name, m := range methodTable() {
		if got := table[name].Access; got != m.callers {
			t.Errorf("%s may be called by %s, and its row in methods_test.go says: %s", name, got, m.callers)
		}
	}
}

// The client may retry only methods that the server allows to run twice, and no writes.
func TestWhatRoutersSendAgain(t *testing.T) {
	for name, m := range methodTable() {
		if repeatable := wire.Methods[name].Repeatable; repeatable == m.once {
			t.Errorf("%s is sent again after a lost connection: %t; its row in methods_test.go says once: %t", name, repeatable, m.once)
		}
	}
}

// A method counts for a rate, or the manual says that it does not.
func TestWhatIsNotCounted(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/limits.md")
	if err != nil {
		t.Fatal(err)
	}
	for name, m := range methodTable() {
		if isUncounted := wire.Methods[name].Counted == wire.Uncounted; isUncounted != (m.uncounted != "") {
			t.Errorf("%s is Uncounted in wire.Methods: %t; its row in methods_test.go says uncounted: %q", name, isUncounted, m.uncounted)
		}
		if m.uncounted != "" && !strings.Contains(string(page), "\n- "+string(m.uncounted)+"\n") {
			t.Errorf("%s: limits.md does not list %q", name, m.uncounted)
		}
	}
}

// A change of the whole cluster is tried while agents are away, unless it leaves nobody out.
func TestEachClusterChangeIsTriedWithAbsentees(t *testing.T) {
	source, err := os.ReadFile("trust/away_test.go")
	if err != nil {
		t.Fatal(err)
	}
	_, changes, _ := strings.Cut(string(source), "\nvar clusterChanges = ")
	changes, _, _ = strings.Cut(changes, "\n}\n")
	for name, m := range methodTable() {
		service, rest, _ := strings.Cut(name, ".")
		isTried := regexp.MustCompile(`": \{\s*wire\.Method` + service + rest + `,`).MatchString(changes)
		if slices.Contains([]string{"Secure", "Authority", "Roster"}, service) && !isTried && m.leavesNobodyOut == "" {
			t.Errorf("%s needs a test in clusterChanges in trust/away_test.go, or leavesNobodyOut in its row in methods_test.go", name)
		}
	}
}

// signNames issues a certificate with exactly these DNS names, as a company's CA does.
func signNames(t *testing.T, ca *tlsutil.Pair, names []string) *tlsutil.Pair {
	t.Helper()
	signer, err := tls.X509KeyPair(ca.Cert, ca.Key)
	if err != nil {
		t.Fatal(err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(7), DNSNames: names, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, signer.Leaf, key.Public(), signer.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return &tlsutil.Pair{
		Cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		Key:  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
	}
}

// Every class of caller calls every method over a real connection. If verify_incoming is
// on, the certificate identifies the caller; if it is off, the address does.
func TestEveryMethodForEveryCaller(t *testing.T) {
	authority, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	stanza := func(role tlsutil.Role, dc string, incoming bool) tlsutil.Stanza {
		cert, err := tlsutil.IssueCertificate(authority, tlsutil.CertRequest{Kind: role, Datacenter: dc, Domain: "consul", Days: 1})
		if err != nil {
			t.Fatal(err)
		}
		return tlsutil.Stanza{CAPEM: authority.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key,
			VerifyIncoming: incoming, VerifyOutgoing: true, VerifyServerHostname: true}
	}
	strict := stanza(tlsutil.RoleServer, "dc1", true)
	anyName := strict
	anyName.VerifyServerHostname = false
	named := func(names ...string) tlsutil.Stanza {
		cert := signNames(t, authority, names)
		return tlsutil.Stanza{CAPEM: authority.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyOutgoing: true}
	}
	expected := methodTable()
	const nobody, unasked = wire.AllowNobody, wire.AllowNobody | wire.AllowUnasked
	noRole := func(netip.Addr) tlsutil.Role { return tlsutil.RoleNone }
	at := func(r tlsutil.Role) func(netip.Addr) tlsutil.Role { return func(netip.Addr) tlsutil.Role { return r } }
	for name, c := range map[string]struct {
		server, caller tlsutil.Stanza
		addrRole       func(netip.Addr) tlsutil.Role
		classes        wire.Access
	}{
		"client":                         {strict, stanza(tlsutil.RoleClient, "dc1", false), noRole, wire.AllowClient},
		"operator":                       {strict, stanza(tlsutil.RoleCLI, "dc1", false), noRole, wire.AllowCLI},
		"server":                         {strict, stanza(tlsutil.RoleServer, "dc1", false), noRole, wire.AllowServer},
		"server of dc2":                  {strict, stanza(tlsutil.RoleServer, "dc2", false), noRole, wire.AllowRemoteServer},
		"client of dc2":                  {strict, stanza(tlsutil.RoleClient, "dc2", false), at(tlsutil.RoleServer), wire.AllowNobody},
		"agent that joins":               {strict, tlsutil.Stanza{}, noRole, wire.AllowJoining},
		"outsider in plaintext":          {tlsutil.Stanza{}, tlsutil.Stanza{}, noRole, unasked},
		"outsider, but gossip has a key": {tlsutil.Stanza{}, tlsutil.Stanza{}, noRole, nobody},
		"client by its address":          {tlsutil.Stanza{}, tlsutil.Stanza{}, at(tlsutil.RoleClient), unasked | wire.AllowClient},
		"server by its address":          {tlsutil.Stanza{}, tlsutil.Stanza{}, at(tlsutil.RoleServer), unasked | wire.AllowServer},
		"dc2 by its address":             {tlsutil.Stanza{}, tlsutil.Stanza{}, at(tlsutil.RoleRemoteServer), unasked | wire.AllowRemoteServer},

		// Certificates of a company's CA, which name hosts.
		"host, server by its address":           {anyName, named("a.example.net"), at(tlsutil.RoleServer), unasked | wire.AllowServer},
		"host, client by its address":           {anyName, named("a.example.net"), at(tlsutil.RoleClient), unasked | wire.AllowClient},
		"host at an unknown address":            {anyName, named("a.example.net"), noRole, unasked},
		"host, client, and host names count":    {strict, named("a.example.net"), at(tlsutil.RoleClient), nobody | wire.AllowClient},
		"host, server, and host names count":    {strict, named("a.example.net"), at(tlsutil.RoleServer), nobody},
		"wildcard of a server":                  {strict, named("*.dc1.consul"), at(tlsutil.RoleServer), wire.AllowServer},
		"wildcard of a client":                  {strict, named("*.dc1.consul"), at(tlsutil.RoleClient), wire.AllowClient},
		"wildcard at an unknown address":        {strict, named("*.dc1.consul"), noRole, nobody},
		"both names, of a server":               {strict, named("server.dc1.consul", "client.dc1.consul"), at(tlsutil.RoleServer), wire.AllowServer},
		"both names, at an unknown address":     {strict, named("server.dc1.consul", "client.dc1.consul"), noRole, wire.AllowClient},
		"a client's name at a server":           {anyName, named("client.dc1.consul"), at(tlsutil.RoleServer), wire.AllowClient},
		"dc2 in the name of a server here":      {anyName, named("server.dc2.consul"), at(tlsutil.RoleServer), wire.AllowServer},
		"dc2 in the name, and host names count": {strict, named("server.dc2.consul"), at(tlsutil.RoleServer), wire.AllowRemoteServer},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cl := &servertest.Cluster{}
			n := servertest.StartNode(t, cl, "a", servertest.Options{Stanza: c.server, AddrRole: c.addrRole, Open: name != "outsider, but gossip has a key"})
			cl.Lead(n.Raft)
			conf, err := tlsutil.New(tlsutil.Config{InternalRPC: c.caller, Datacenter: "dc1", Domain: "consul"}, nil)
			if err != nil {
				t.Fatal(err)
			}
			pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
			t.Cleanup(func() { pool.Close() })
			call := func(method string) error {
				return pool.Call(servertest.Context(t), n.Target, method, wire.Empty{}, nil)
			}
			if c.classes == wire.AllowJoining {
				conf := servertest.JoinTarget(t, authority.Cert)
				call = func(method string) error {
					return rpcclient.CallJoining(servertest.Context(t), netip.Addr{}, n.Target.Addr, conf, method, wire.Empty{}, nil)
				}
			}
			for method, m := range expected {
				err := call(method)
				var remote rpc.RemoteError
				if err != nil && !errors.As(err, &remote) {
					t.Errorf("%s: no answer: %v", method, err)
					continue
				}
				denied := strings.HasPrefix(string(remote), wire.ErrPermissionDenied.Error())
				if !denied && (errors.Is(err, wire.ErrNoMethod) || rpc.Retryable(err)) { // the handler may find fault with the empty request
					t.Errorf("%s has not run: %v", method, err)
				}
				if allowed := m.callers&c.classes != 0; allowed == denied {
					t.Errorf("%s: denied %v (%v), want allowed %v", method, denied, err, allowed)
				}
			}
			for method, text := range map[string]string{
				"KVS.Steal": "rpc: can't find method KVS.Steal", "Steal.Keys": "rpc: can't find service Steal.Keys",
			} {
				var remote rpc.RemoteError
				if err := call(method); !errors.As(err, &remote) || string(remote) != text {
					t.Errorf("%s: %v", method, err)
				}
			}
			if c.classes&data == 0 {
				n.Raft.Locked(func() {
					if n.Raft.Applies != 0 {
						t.Error("something was written")
					}
				})
			}
		})
	}
}
