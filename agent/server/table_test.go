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
	"regexp"
	"strings"
	"testing"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// The classes of callers, and sets of them. They are defined here again, so that a change
// of the product's sets does not change the tests.
const (
	everybody = wire.AllowNobody | wire.AllowClient | wire.AllowCLI | wire.AllowServer | wire.AllowRemoteServer
	agents    = wire.AllowClient | wire.AllowServer | wire.AllowRemoteServer
	data      = agents | wire.AllowUnasked
	withCLI   = agents | wire.AllowCLI
)

// want says who may call each method. It is written by hand. Whoever adds a method or
// changes its row must change this list too.
var want = map[string]wire.Access{
	"Status.Ping":          everybody,
	"Status.CallerAddress": everybody,
	"Status.Leader":        everybody,
	"Status.Peers":         everybody,
	"Status.WriteMark":     data,
	"Status.ProbeDisk":     wire.AllowServer,
	"Status.RaftStats":     wire.AllowServer,
	"Verification.Begin":   wire.AllowServer,
	"Verification.Digests": wire.AllowServer,
	"Internal.AgentInfo":   everybody,

	"Internal.KeyringOperation": withCLI,
	"Internal.EventFire":        withCLI,
	"Internal.StateEncryption":  wire.AllowClient | wire.AllowServer,
	"Agent.Monitor":             wire.AllowServer | wire.AllowCLI,

	"Internal.NodeInfo":        data,
	"Internal.NodeDump":        data,
	"Internal.ServiceDump":     data,
	"Internal.CatalogOverview": data,

	"ACL.Report":   withCLI,
	"ACL.Needs":    wire.AllowClient | wire.AllowServer,
	"ACL.Observed": wire.AllowClient | wire.AllowServer,

	"Catalog.Register":        data,
	"Catalog.Deregister":      data,
	"Catalog.ListDatacenters": data,
	"Catalog.ListNodes":       data,
	"Catalog.ListServices":    data,
	"Catalog.ServiceList":     data,
	"Catalog.ServiceNodes":    data,
	"Catalog.AddressOwners":   data,
	"Catalog.NodeServices":    data,
	"Catalog.NodeServiceList": data,

	"Health.ChecksInState":    data,
	"Health.NodeChecks":       data,
	"Health.ServiceChecks":    data,
	"Health.ServiceNodes":     data,
	"Health.ServiceNodesJSON": data,
	"Health.Servers":          data,
	"Health.Failing":          data,

	"KVS.Apply":    data,
	"KVS.Get":      data,
	"KVS.List":     data,
	"KVS.ListKeys": data,

	"Session.Apply":        data,
	"Session.Renew":        data,
	"Session.Get":          data,
	"Session.List":         data,
	"Session.NodeSessions": data,

	"PreparedQuery.Apply":         data,
	"PreparedQuery.Get":           data,
	"PreparedQuery.List":          data,
	"PreparedQuery.Explain":       data,
	"PreparedQuery.Execute":       data,
	"PreparedQuery.ExecuteRemote": wire.AllowServer | wire.AllowRemoteServer,

	"ACL.AgentToken":        wire.AllowServer,
	"ACL.TokensUsed":        wire.AllowServer | wire.AllowRemoteServer,
	"ACL.BootstrapTokens":   data,
	"ACL.TokenSet":          data,
	"ACL.TokenClone":        data,
	"ACL.TokenDelete":       data,
	"ACL.TokenRead":         data,
	"ACL.TokenList":         data,
	"ACL.TokenBatchRead":    data,
	"ACL.PolicySet":         data,
	"ACL.PolicyDelete":      data,
	"ACL.PolicyRead":        data,
	"ACL.PolicyList":        data,
	"ACL.PolicyBatchRead":   data,
	"ACL.PolicyResolve":     data,
	"ACL.RoleSet":           data,
	"ACL.RoleDelete":        data,
	"ACL.RoleRead":          data,
	"ACL.Permitted":         data,
	"ACL.RoleList":          data,
	"ACL.RoleBatchRead":     data,
	"ACL.RoleResolve":       data,
	"ACL.AuthMethodSet":     data,
	"ACL.AuthMethodDelete":  data,
	"ACL.AuthMethodRead":    data,
	"ACL.AuthMethodList":    data,
	"ACL.BindingRuleSet":    data,
	"ACL.BindingRuleDelete": data,
	"ACL.BindingRuleRead":   data,
	"ACL.BindingRuleList":   data,
	"ACL.Authorize":         data,
	"ACL.Login":             data,
	"ACL.Logout":            data,
	"ACL.RenewLogin":        data,
	"ACL.OIDCAuthURL":       data,
	"ACL.OIDCCallback":      data,
	"ACL.ReplicationStatus": data,

	"ConnectCA.Roots": data,

	"Takeover.Kept": data, "Takeover.Finish": wire.AllowClient | wire.AllowServer | wire.AllowCLI | wire.AllowRemoteServer,
	"ConfigEntry.Apply": data, "ConfigEntry.Delete": data, "ConfigEntry.Get": data, "ConfigEntry.List": data, "ConfigEntry.ListAll": wire.AllowServer | wire.AllowRemoteServer,
	"ConfigEntry.ResolveServiceConfig": data, "ConnectCA.ConfigurationGet": data,
	"Intention.Apply": data, "Intention.Get": data, "Intention.List": data, "Intention.Match": data, "Intention.Check": data,
	"ACL.Apply": data, "ACL.Get": data, "ACL.List": data, "ACL.GetPolicy": data,
	"ConnectCA.SignIntermediate": wire.AllowServer | wire.AllowRemoteServer,
	"ConnectCA.Sign":             wire.AllowClient | wire.AllowServer,
	"AutoEncrypt.Sign":           wire.AllowJoining,

	"AutoConfig.InitialConfiguration": wire.AllowJoining,

	"Authority.Join":            wire.AllowJoining | wire.AllowServer,
	"Authority.Renew":           wire.AllowJoining,
	"Authority.CreateToken":     wire.AllowServer | wire.AllowCLI,
	"Authority.RevokeToken":     wire.AllowServer | wire.AllowCLI,
	"Authority.Revoke":          wire.AllowServer | wire.AllowCLI,
	"Authority.TrustDatacenter": wire.AllowServer | wire.AllowCLI,
	"Authority.ListMembers":     wire.AllowServer | wire.AllowCLI,
	"Authority.ListTokens":      wire.AllowServer | wire.AllowCLI,
	"Authority.Key":             wire.AllowServer,
	"Authority.UseCA":           wire.AllowServer,
	"Authority.RotateCA":        wire.AllowServer | wire.AllowCLI,
	"Authority.DropOldCAs":      wire.AllowServer | wire.AllowCLI,

	"Roster.Enlist":     wire.AllowJoining,
	"Roster.Write":      wire.AllowServer,
	"Roster.Statements": wire.AllowJoining,
	"Roster.Sign":       wire.AllowServer,

	"Secure.Plan":    wire.AllowClient | wire.AllowServer | wire.AllowUnasked,
	"Secure.Confirm": wire.AllowClient | wire.AllowServer,
	"Secure.Adopt":   wire.AllowJoining | wire.AllowClient | wire.AllowServer,
	"Secure.WANKeys": wire.AllowJoining,
	"Secure.Set":     withCLI,
	"Secure.Status":  withCLI,

	"Secure.GossipKey":  agents,
	"Secure.KeyPhase":   wire.AllowServer | wire.AllowRemoteServer,
	"Secure.RotateKeys": wire.AllowClient | wire.AllowServer | wire.AllowCLI,
	"Secure.Evict":      wire.AllowServer | wire.AllowCLI,

	"Txn.Apply": data,
	"Txn.Read":  data,

	"Coordinate.Update":          data,
	"Coordinate.ListDatacenters": data,
	"Coordinate.ListNodes":       data,
	"Coordinate.Node":            data,

	"Operator.RaftGetConfiguration":      data,
	"Operator.RaftRemovePeerByAddress":   data,
	"Operator.ForceLeave":                data,
	"Operator.RaftRemovePeerByID":        data,
	"Operator.TransferLeader":            data,
	"Operator.AutopilotGetConfiguration": data,
	"Operator.AutopilotSetConfiguration": data,
	"Operator.ServerHealth":              data,
	"Operator.AutopilotState":            data,
	"Operator.Usage":                     data,
	"Operator.AreaApply":                 data,
	"Operator.AreaList":                  data,
	"Operator.AreaMembers":               data,
	"Operator.AreaJoin":                  data,
	"Operator.AreaTryTLS":                wire.AllowServer,
	"Operator.EncryptionStatus":          withCLI,
	"Operator.EncryptionStatements":      wire.AllowClient | wire.AllowServer,
	"Operator.VerifyEncryption":          withCLI,
}

// Only methods for the data of users accept large requests, and those that store or list objects of access control. An agent that
// is still joining can send none.
func TestWhichMethodsTakeLargeRequests(t *testing.T) {
	large := regexp.MustCompile(`^(Catalog|Health|KVS|Txn|Session|PreparedQuery|Coordinate|Internal)\.|^ACL\..*(Set|Clone|BatchRead|Resolve|Needs)$`)
	aboutTheCluster := regexp.MustCompile(`^Health.Servers$|^Internal.(AgentInfo|EventFire|KeyringOperation|StateEncryption)$`)
	for name, row := range servertest.Build(server.Config{}).Table() {
		if row.Body != 0 != (large.MatchString(name) && !aboutTheCluster.MatchString(name)) {
			t.Errorf("%s: the largest request has %d bytes", name, row.Body)
		}
		if row.Body != 0 && row.Access&wire.AllowJoining != 0 {
			t.Errorf("%s takes large requests from agents that are joining", name)
		}
	}
}

func TestEveryMethodSaysWhoMayCallIt(t *testing.T) {
	table := servertest.Build(server.Config{}).Table()
	for name, row := range table {
		access, ok := want[name]
		switch {
		case !ok:
			t.Errorf("%s: this test does not know who may call it", name)
		case row.Access != access:
			t.Errorf("%s: may be called by %s, want %s", name, row.Access, access)
		}
	}
	for _, names := range []iter.Seq[string]{maps.Keys(want), maps.Keys(wire.Methods)} {
		for name := range names {
			if _, ok := table[name]; !ok {
				t.Errorf("%s: there is no such method", name)
			}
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
	const nobody, unasked = wire.AllowNobody, wire.AllowNobody | wire.AllowUnasked
	strangers := func(netip.Addr) tlsutil.Role { return tlsutil.RoleNone }
	at := func(r tlsutil.Role) func(netip.Addr) tlsutil.Role { return func(netip.Addr) tlsutil.Role { return r } }
	for name, c := range map[string]struct {
		server, caller tlsutil.Stanza
		addrRole       func(netip.Addr) tlsutil.Role
		classes        wire.Access
	}{
		"client":                         {strict, stanza(tlsutil.RoleClient, "dc1", false), strangers, wire.AllowClient},
		"operator":                       {strict, stanza(tlsutil.RoleCLI, "dc1", false), strangers, wire.AllowCLI},
		"server":                         {strict, stanza(tlsutil.RoleServer, "dc1", false), strangers, wire.AllowServer},
		"server of dc2":                  {strict, stanza(tlsutil.RoleServer, "dc2", false), strangers, wire.AllowRemoteServer},
		"client of dc2":                  {strict, stanza(tlsutil.RoleClient, "dc2", false), at(tlsutil.RoleServer), wire.AllowNobody},
		"agent that joins":               {strict, tlsutil.Stanza{}, strangers, wire.AllowJoining},
		"stranger in plaintext":          {tlsutil.Stanza{}, tlsutil.Stanza{}, strangers, unasked},
		"stranger, but gossip has a key": {tlsutil.Stanza{}, tlsutil.Stanza{}, strangers, nobody},
		"client by its address":          {tlsutil.Stanza{}, tlsutil.Stanza{}, at(tlsutil.RoleClient), unasked | wire.AllowClient},
		"server by its address":          {tlsutil.Stanza{}, tlsutil.Stanza{}, at(tlsutil.RoleServer), unasked | wire.AllowServer},
		"dc2 by its address":             {tlsutil.Stanza{}, tlsutil.Stanza{}, at(tlsutil.RoleRemoteServer), unasked | wire.AllowRemoteServer},

		// Certificates of a company's CA, which name hosts.
		"host, server by its address":           {anyName, named("a.example.net"), at(tlsutil.RoleServer), unasked | wire.AllowServer},
		"host, client by its address":           {anyName, named("a.example.net"), at(tlsutil.RoleClient), unasked | wire.AllowClient},
		"host at an unknown address":            {anyName, named("a.example.net"), strangers, unasked},
		"host, client, and host names count":    {strict, named("a.example.net"), at(tlsutil.RoleClient), nobody | wire.AllowClient},
		"host, server, and host names count":    {strict, named("a.example.net"), at(tlsutil.RoleServer), nobody},
		"wildcard of a server":                  {strict, named("*.dc1.consul"), at(tlsutil.RoleServer), wire.AllowServer},
		"wildcard of a client":                  {strict, named("*.dc1.consul"), at(tlsutil.RoleClient), wire.AllowClient},
		"wildcard at an unknown address":        {strict, named("*.dc1.consul"), strangers, nobody},
		"both names, of a server":               {strict, named("server.dc1.consul", "client.dc1.consul"), at(tlsutil.RoleServer), wire.AllowServer},
		"both names, at an unknown address":     {strict, named("server.dc1.consul", "client.dc1.consul"), strangers, wire.AllowClient},
		"a client's name at a server":           {anyName, named("client.dc1.consul"), at(tlsutil.RoleServer), wire.AllowClient},
		"dc2 in the name of a server here":      {anyName, named("server.dc2.consul"), at(tlsutil.RoleServer), wire.AllowServer},
		"dc2 in the name, and host names count": {strict, named("server.dc2.consul"), at(tlsutil.RoleServer), wire.AllowRemoteServer},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cl := &servertest.Cluster{}
			n := servertest.StartNode(t, cl, "a", servertest.Options{Stanza: c.server, AddrRole: c.addrRole, Open: name != "stranger, but gossip has a key"})
			cl.Lead(n.Raft)
			conf, err := tlsutil.New(tlsutil.Config{InternalRPC: c.caller, Datacenter: "dc1", Domain: "consul"}, nil)
			if err != nil {
				t.Fatal(err)
			}
			pool := rpc.NewPool(rpc.PoolConfig{TLS: conf})
			t.Cleanup(func() { pool.Close() })
			call := func(method string) error {
				return pool.Call(servertest.Context(t), n.Target, method, wire.Empty{}, nil)
			}
			if c.classes == wire.AllowJoining {
				conf := servertest.JoinTarget(t, authority.Cert)
				call = func(method string) error {
					return rpc.CallJoining(servertest.Context(t), netip.Addr{}, n.Target.Addr, conf, method, wire.Empty{}, nil)
				}
			}
			for method := range n.Table() {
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
				if allowed := want[method]&c.classes != 0; allowed == denied {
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
