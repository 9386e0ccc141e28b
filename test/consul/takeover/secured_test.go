package takeover_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"lictor/test/consul"
	"lictor/test/harness"
)

// The tokens of a secured cluster.
const (
	rootToken    = "7d1f3a52-6b0e-4c89-a2d4-95e8c07b3f61"
	agentToken   = "3f0c8a1e-52d7-4b9e-9c64-7a1d0e5b2f38" // of all agents
	userToken    = "c5b1d94e-0a37-4f62-8e1b-d2963a7f4c05" // may read the keys that begin with kept/
	legacyToken  = "9a4e6c10-d83b-47f5-b1a9-2c5f7e0d8b34" // the same, with rules of its own
	unknownToken = "0e9d7c3b-1f5a-4682-b0c4-6d8e2a4f9b17"
)

// secured is the part of a cluster that has a gossip key, certificates that were made by hand, and access control. Client
// agents have their certificates from the servers, and so from the CA that Consul keeps in the state.
type secured struct {
	*cluster
	ca      *harness.CA
	readers []string // tokens that may read kept/flags
}

func newSecured(m *cluster) *secured {
	m.Helper()
	ca, err := harness.NewCA("by hand")
	must(m, err)
	m.agents.Token(rootToken)
	return &secured{cluster: m, ca: ca}
}

func (m *secured) configure(a *harness.Agent) {
	m.Helper()
	files, tokens := map[string][]byte{"ca.pem": m.ca.PEM}, keys{"agent": agentToken}
	conf := keys{
		"encrypt": harness.GossipKey, "ca_file": "ca.pem", "verify_outgoing": true, "verify_server_hostname": true, "auto_encrypt": keys{"tls": true},
		"primary_datacenter": "dc1", "acl": keys{"enabled": true, "default_policy": "deny", "tokens": tokens},
	}
	if a.Server {
		cert, err := m.ca.Issue(time.Now().Add(100*24*time.Hour), harness.RoleName(true, a.Datacenter), "localhost")
		must(m, err)
		files["cert.pem"], files["key.pem"] = cert.CertPEM, cert.KeyPEM
		tokens["master"] = rootToken
		conf["cert_file"], conf["key_file"], conf["verify_incoming"] = "cert.pem", "key.pem", true
		conf["auto_encrypt"], conf["connect"] = keys{"allow_tls": true}, keys{"enabled": true, "ca_config": keys{"csr_max_per_second": 0}}
	}
	b, err := json.Marshal(conf)
	must(m, err)
	must(m, a.Config(map[string][]byte{"agent.json": b}))
	must(m, a.Put(files))
}

func (m *secured) makeTokens() {
	m.Helper()
	put := func(path, body string, args ...any) {
		m.write(m.servers[0], http.MethodPut, path, fmt.Sprintf(body, args...))
	}
	put("/v1/acl/policy", `{"Name": "agent", "Rules": %q}`, `node_prefix "" { policy = "write" } service_prefix "" { policy = "write" }`)
	put("/v1/acl/token", `{"SecretID": %q, "Policies": [{"Name": "agent"}]}`, agentToken)
	put("/v1/acl/policy", `{"Name": "user", "Rules": %q}`, `key_prefix "kept/" { policy = "read" }`)
	put("/v1/acl/role", `{"Name": "user", "Policies": [{"Name": "user"}]}`)
	put("/v1/acl/token", `{"SecretID": %q, "Roles": [{"Name": "user"}]}`, userToken)
	m.readers = []string{userToken}
	if m.release.Before("1.11") {
		for _, prefix := range []string{"other/", "kept/"} { // the first call creates the token
			put("/v1/acl/update", `{"ID": %q, "Type": "client", "Rules": %q}`, legacyToken, `key "`+prefix+`" { policy = "read" }`)
		}
		m.readers = append(m.readers, legacyToken)
		m.awaitAccessorIDs()
	}
}

// awaitAccessorIDs waits until all tokens have an accessor ID. The leader of Consul gives one to a legacy token in the background.
func (m *secured) awaitAccessorIDs() {
	m.Helper()
	poll(m, "the accessor IDs of all tokens", func() error {
		type token struct{ AccessorID string }
		var tokens []token
		if err := m.servers[0].GetJSON("/v1/acl/tokens?consistent", &tokens); err != nil {
			return err
		}
		if slices.Contains(tokens, token{}) {
			return fmt.Errorf("the tokens are %v", tokens)
		}
		return nil
	})
}

// enforces checks the access control of an agent that has just started. Until it has a server or the state, it may refuse
// everybody.
func (m *cluster) enforces(a *harness.Agent) {
	m.Helper()
	if m.secured == nil {
		return
	}
	status := func(method, token string) int {
		answer, err := consul.Ask(a, consul.Request{Method: method, Path: "/v1/kv/kept/flags?stale", Token: token})
		must(m, err)
		return answer.Status
	}
	for _, token := range m.secured.readers {
		poll(m, a.Name+" to answer the token "+token, func() error {
			for _, outsider := range []string{"", unknownToken} {
				if status(http.MethodGet, outsider) == http.StatusOK {
					m.Fatalf("%s answers the token %q", a.Name, outsider)
				}
			}
			if got := status(http.MethodGet, token); got != http.StatusOK {
				return fmt.Errorf("status %d", got)
			}
			return nil
		})
		if status(http.MethodDelete, token) == http.StatusOK {
			m.Fatalf("%s lets the token %s write", a.Name, token)
		}
	}
}

// roots returns the certificates of the CAs that a server knows.
func (m *cluster) roots(s *harness.Agent) (certs []string, _ error) {
	var found struct{ Roots []struct{ RootCert string } }
	err := s.GetJSON("/v1/connect/ca/roots?stale", &found)
	for _, r := range found.Roots {
		certs = append(certs, r.RootCert)
	}
	return certs, err
}
