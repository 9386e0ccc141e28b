package trust_test

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl/introtoken"
	"lictor/agent/acl/introtoken/tokentest"
	tokenissuer "lictor/agent/acl/issuer"
	"lictor/agent/server"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/trust/authority"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// tokenIssuer is an issuer that gives configurations to client agents with a token.
type tokenIssuer struct {
	*issuer
	log    *expect.Log
	key    any // signs the tokens
	config *server.Config
}

func startTokenIssuer(t *testing.T) *tokenIssuer {
	t.Helper()
	key := tokentest.NewKey(t)
	verifier, err := introtoken.New(introtoken.Config{
		Config: tokenissuer.Config{PublicKeys: []string{tokentest.PublicPEM(t, key)}, Algorithms: []string{"ES256"}, Issuer: "vault", Audiences: []string{"dc1"}},
		Claims: map[string]string{"sub": "node"}, Assertions: []string{`value.node == "${node}"`},
	})
	if err != nil {
		t.Fatal(err)
	}
	i := &tokenIssuer{log: &expect.Log{}, key: key}
	i.issuer = startIssuerWith(t, func(c *server.Config) {
		c.Trust.AutoConfig, c.LAN = verifier, openPool(t, gossip.LAN)
		i.config = c
		c.Log = hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: i.log})
	}, member("alive", "10.0.0.2"), member("here", "127.0.0.1"))
	return i
}

func (i *tokenIssuer) token(t *testing.T, node string) string {
	return tokentest.Sign(t, "ES256", i.key, tokentest.Valid(node, nil))
}

// introduce sends a request for a node, which the function change may change. It returns the new
// certificate with its key, too.
func (i *tokenIssuer) introduce(t *testing.T, node string, names tlsutil.NamedRequest, change func(*wire.AutoConfigRequest)) (*wire.AutoConfigReply, *tlsutil.Pair, error) {
	t.Helper()
	key, request, err := tlsutil.NewNamedRequest("unknown", names)
	if err != nil {
		t.Fatal(err)
	}
	conf, err := i.configurator(t, nil, false).OutgoingRPC("dc1")
	if err != nil {
		t.Fatal(err)
	}
	req, reply := &wire.AutoConfigRequest{Datacenter: "dc1", Node: node, CSR: string(request), JWT: i.token(t, node)}, &wire.AutoConfigReply{}
	if change != nil {
		change(req)
	}
	err = rpcclient.CallJoining(servertest.Context(t), netip.Addr{}, i.addr, conf, "AutoConfig.InitialConfiguration", req, reply)
	return reply, &tlsutil.Pair{Cert: []byte(reply.Certificate.CertPEM), Key: key}, err
}

// A client agent with a token gets all that it needs. Then it renews its certificate as members
// with a join token do.
func TestAutoConfig(t *testing.T) {
	t.Parallel()
	i := startTokenIssuer(t)
	names := clientNamed("web1")
	names.DNSNames, names.IPs = append(names.DNSNames, "web1.example.com"), append(names.IPs, net.ParseIP("10.0.0.9"))
	reply, cert, err := i.introduce(t, "web1", names, nil)
	if err != nil {
		t.Fatal(err)
	}
	c := reply.Config
	if c.Datacenter != "dc1" || c.Domain != "consul" || len(c.GossipKeys) != 1 || !bytes.Equal(c.GossipKeys[0], keyA) || !c.Settings.VerifyIncoming || !c.Settings.GossipVerifyIncoming {
		t.Errorf("configuration %+v", c)
	}
	if len(reply.CARoots.Roots) != 1 || reply.CARoots.ActiveRootID != i.root.ID || reply.Certificate.Agent != "web1" ||
		strings.Join(reply.ExtraCACertificates, "") != string(i.manual.Cert)+i.root.RootCert {
		t.Errorf("roots %+v, certificate %+v, CAs %q", reply.CARoots, reply.Certificate, reply.ExtraCACertificates)
	}

	agent, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{
		CAPEM: []byte(strings.Join(reply.ExtraCACertificates, "")), CertPEM: cert.Cert, KeyPEM: cert.Key,
	}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if has, announced := agent.Trust().Fingerprint(), i.endpoints.Trust.Certificates.MemberTrust(); has != announced {
		t.Errorf("the agent has the CAs %s, and the server announces %s: the agent would renew its certificate again and again", has, announced)
	}

	pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: i.configurator(t, cert, false)})
	t.Cleanup(func() { pool.Close() })
	target := rpcclient.Target{Addr: i.addr, Datacenter: "dc1", Name: "s1"}
	if err := pool.Call(servertest.Context(t), target, "ConnectCA.Roots", &wire.DCSpecificRequest{Datacenter: "dc1"}, &wire.IndexedCARoots{}); err != nil {
		t.Errorf("a call with the new certificate: %v", err)
	}
	if err := pool.Call(servertest.Context(t), target, "Authority.Key", &wire.Empty{}, nil); err == nil || !strings.Contains(err.Error(), "Permission denied") {
		t.Errorf("a client agent asks for the key of the CA: %v", err)
	}

	manual, err := tlsutil.PublicKeyHash(parse(t, string(i.manual.Cert)).PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	conf, err := tlsutil.JoinTarget{CAHash: manual, Datacenter: "dc1", Domain: "consul"}.Config(slices.Concat(cert.Cert, cert.Key))
	if err != nil {
		t.Fatal(err)
	}
	var m wire.Membership
	if err := rpcclient.CallJoining(servertest.Context(t), netip.Addr{}, i.addr, conf, "Authority.Renew", &wire.RenewRequest{Request: newNewcomer(t).request}, &m); err != nil {
		t.Fatal(err)
	}
	old, renewed := parse(t, string(cert.Cert)), parse(t, m.Certificate)
	if !slices.Equal(old.DNSNames, renewed.DNSNames) || fmt.Sprint(old.IPAddresses, old.URIs) != fmt.Sprint(renewed.IPAddresses, renewed.URIs) || len(m.GossipKeys) != 1 {
		t.Errorf("renewed %q %v as %q %v", old.DNSNames, old.IPAddresses, renewed.DNSNames, renewed.IPAddresses)
	}
	if first, next := time.Until(old.NotAfter).Round(time.Hour), time.Until(renewed.NotAfter).Round(time.Hour); first != 3*day || next != 3*day {
		t.Errorf("the certificates are valid for %s and %s, want three days, as in Consul", first, next)
	}
}

// The clock of the server that has issued a certificate does not save it from a revocation. Nor
// does it help if that server learns of the revocation late.
func TestAutoConfigRevoked(t *testing.T) {
	t.Parallel()
	i := startTokenIssuer(t)
	_, cert, err := i.introduce(t, "web1", clientNamed("web1"), nil)
	if err != nil {
		t.Fatal(err)
	}
	revoked := authority.Revoked([]*wire.Revocation{{Node: "web1", Time: time.Now().Add(-time.Hour)}}, "dc1", "consul")
	if !revoked(parse(t, string(cert.Cert))) {
		t.Error("the certificate is still good")
	}
}

// The holder of a token cannot fill the disks of the servers with log lines.
func TestAutoConfigLog(t *testing.T) {
	t.Parallel()
	i := startTokenIssuer(t)
	for range 3 {
		if _, _, err := i.introduce(t, "web1", clientNamed("web1"), nil); err != nil {
			t.Fatal(err)
		}
	}
	if n := strings.Count(i.log.String(), "[INFO]  server: an agent joins with a token"); n != 1 {
		t.Errorf("%d lines for one agent, want 1:\n%s", n, i.log)
	}
}

// Nobody gets anything without a valid token, and nobody gets more than the token is for.
func TestAutoConfigRefuses(t *testing.T) {
	t.Parallel()
	i := startTokenIssuer(t)
	if err := i.endpoints.Call(servertest.Context(t), "Authority.Revoke", &wire.RevokeRequest{Node: "stolen"}, nil); err != nil {
		t.Fatal(err)
	}
	otherIssuer := tokentest.Sign(t, "ES256", tokentest.NewKey(t), tokentest.Valid("web1", nil))
	odd := `web1" or value.node != "`
	with := func(names ...string) tlsutil.NamedRequest {
		r := clientNamed("web1")
		r.DNSNames = names
		return r
	}
	type request = wire.AutoConfigRequest
	var calls sync.WaitGroup
	for name, row := range map[string]struct {
		node   string
		names  tlsutil.NamedRequest
		change func(*request)
		want   string // "" means that it gets its configuration
	}{
		"a valid token":                    {"web1", clientNamed("web1"), nil, ""},
		"again":                            {"web1", clientNamed("web1"), nil, ""},
		"a live member at its address":     {"here", clientNamed("here"), nil, ""},
		"no token":                         {"web1", clientNamed("web1"), func(r *request) { r.JWT = "" }, "because there is none"},
		"another issuer's key":             {"web1", clientNamed("web1"), func(r *request) { r.JWT = otherIssuer }, "because none of the keys that the server trusts has signed it"},
		"another node's token":             {"web2", clientNamed("web2"), func(r *request) { r.JWT = i.token(t, "web1") }, "because assertion 1 in claim_assertions is not true"},
		"a name that is an expression":     {odd, clientNamed("web1"), func(r *request) { r.JWT = i.token(t, "web1") }, "a name that cannot be compared"},
		"a certificate for another node":   {"web1", clientNamed("web2"), nil, "is for a different node than the token"},
		"a certificate for a service":      {"web1", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web1"}}, nil, "not for a client agent"},
		"the certificate of a server":      {"web1", with("server.dc1.consul"), nil, "no client agent can have the name"},
		"the name of a member":             {"web1", with("alive.example.com"), nil, ""},
		"a live member's name":             {"alive", clientNamed("alive"), nil, "belongs to the live member at 10.0.0.2"},
		"the name of a revoked node":       {"stolen", clientNamed("stolen"), nil, "were revoked"},
		"another datacenter":               {"web1", clientNamed("web1"), func(r *request) { r.Datacenter = "dc2" }, "mismatched datacenter"},
		"a segment":                        {"web1", clientNamed("web1"), func(r *request) { r.Segment = "a" }, "no segments or partitions"},
		"no certificate request":           {"web1", clientNamed("web1"), func(r *request) { r.CSR = "" }, "malformed"},
		"a valid token with too much text": {"web1", clientNamed("web1"), func(r *request) { r.JWT += strings.Repeat("A", 20<<10) }, "more than 16384 bytes"},
	} {
		calls.Go(func() {
			start := time.Now()
			reply, _, err := i.introduce(t, row.node, row.names, row.change)
			if row.want == "" != (err == nil) || err != nil && !strings.Contains(err.Error(), row.want) {
				t.Errorf("%s: %v, want %q", name, err, row.want)
			}
			if err != nil && (len(reply.Config.GossipKeys) > 0 || reply.Certificate.CertPEM != "") {
				t.Errorf("%s: got %+v", name, reply)
			}
			if err == nil && isValidFor(t, &tlsutil.Pair{Cert: []byte(reply.Certificate.CertPEM)}, "alive.example.com") {
				t.Errorf("%s: the certificate is valid for another member", name)
			}
			// Otherwise an outsider could make the server check thousands of signatures in a second.
			if strings.Contains(row.want, "because") && time.Since(start) < time.Second {
				t.Errorf("%s: the answer to a bad token came at once", name)
			}
		})
	}
	calls.Wait()
	log := i.log.String()
	for _, want := range []string{`refused an agent that wants to join with auto_config: from=127.0.0.1 reason="the intro token (auto_config) is not accepted, because `, "node=web2"} {
		if !strings.Contains(log, want) {
			t.Errorf("the log does not have %q:\n%s", want, log)
		}
	}
	if strings.Contains(log, otherIssuer) || strings.Contains(log, "eyJ") {
		t.Errorf("the log has a token:\n%s", log)
	}

	off := &tokenIssuer{issuer: startIssuer(t, true), key: i.key}
	if _, _, err := off.introduce(t, "web1", clientNamed("web1"), nil); err == nil || !strings.Contains(err.Error(), "set auto_config.authorization.enabled = true") {
		t.Errorf("without authorization: %v", err)
	}
}

// A plan may begin at the step plain although the servers refuse plaintext. With the settings of that step, an agent could not join.
func TestAutoConfigStaysWithStricterServers(t *testing.T) {
	t.Parallel()
	for _, plan := range []*wire.SecurePlan{
		{Step: wire.SecurePlain, Target: wire.SecureStrict},
		{Step: wire.SecureReady, Target: wire.SecurePlain, Lowering: true},
	} {
		i := startTokenIssuer(t)
		if done, err := i.config.StandIn.Raft.Apply(t.Context(), fsm.SecurePlan, plan); err != nil || done != true {
			t.Fatalf("%v, %v", done, err)
		}
		reply, _, err := i.introduce(t, "web1", clientNamed("web1"), nil)
		if err != nil {
			t.Fatal(err)
		}
		if s, want := reply.Config.Settings, !plan.Lowering; s.VerifyOutgoing != want || s.GossipVerifyOutgoing != want {
			t.Errorf("from %s to %s: %+v", plan.Step, plan.Target, s)
		}
	}
}
