package httpapi

import (
	"crypto/tls"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"lictor/internal/peercred"
	"lictor/tlsutil"
)

// Every route says who may use it over plain HTTP. The test has its own list, so that
// every change must be made twice.
func TestWhoMayUseWhat(t *testing.T) {
	a, _ := serve(t, Config{}, false)
	want := map[string]access{
		"/v1/operator/keyring":                 secrets,
		"/v1/authority/import":                 authority,
		"/v1/authority/revoke/":                authority,
		"/v1/authority/rotate":                 authority,
		"/v1/authority/finish":                 authority,
		"/v1/authority/join-token":             authority,
		"/v1/authority/join-token/":            authority,
		"/v1/authority/trust":                  authority,
		"/v1/authority/members":                authority,
		"/v1/authority/join-tokens":            authority,
		"/v1/agent/connect/ca/leaf/":           local,
		"/v1/agent/leave":                      operators,
		"/v1/agent/force-leave/":               operators,
		"/v1/agent/join/":                      operators,
		"/v1/agent/reload":                     operators,
		"/v1/agent/monitor":                    operators,
		"/v1/operator/encryption/verify":       operators,
		"/v1/operator/raft/peer":               operators,
		"/v1/operator/raft/transfer-leader":    operators,
		"/v1/operator/autopilot/configuration": operatorWrites,
		"/v1/operator/area":                    operatorWrites,
		"/v1/operator/area/":                   operatorWrites,
		"/v1/operator/keyring/rotate":          operators,
		"/v1/operator/evict/":                  authority,
		"/v1/operator/secure":                  operatorWrites,
		"/v1/operator/secure/lower":            authority,
		"/v1/snapshot":                         operatorWrites,
		"/v1/operator/takeover/finish":         operators,
	}
	got := map[string]access{}
	for _, row := range a.table() {
		if row.access == 0 {
			t.Errorf("%s does not say who may use it", row.path)
		}
		if row.access != anyone {
			got[row.path] = row.access
		}
	}
	if !maps.Equal(got, want) {
		t.Errorf("for operators are %v, want %v", got, want)
	}
	if err := a.checkAccess(httptest.NewRequest(http.MethodGet, "/", nil), &compiledRoute{}, credential{}); err == nil {
		t.Error("a route that does not say who may use it is open")
	}
}

// Of the routes for operators, the group of a unix socket may use those that give out or change no key and no token.
func TestGroupOfTheSocket(t *testing.T) {
	a, _ := serve(t, Config{}, false)
	open := strings.Fields(`/v1/agent/leave /v1/agent/force-leave/ /v1/agent/join/ /v1/agent/reload /v1/agent/monitor
		/v1/operator/encryption/verify /v1/operator/raft/peer /v1/operator/raft/transfer-leader /v1/operator/autopilot/configuration
		/v1/operator/area /v1/operator/area/ /v1/operator/takeover/finish`)
	for _, row := range a.table() {
		if row.access == anyone || row.access == local { // every user of the machine may use these
			continue
		}
		if err := refuseUser(peercred.User{Socket: true, InSocketGroup: true}, row); (err == nil) != slices.Contains(open, row.path) {
			t.Errorf("%s: %v", row.path, err)
		}
	}
}

// Whoever can make a join token for a server can become one. So a client agent's certificate
// must not be enough, although HTTPS accepts it.
func TestOnlyServersAndOperatorsManageTokensOverHTTPS(t *testing.T) {
	ca := newCA()
	issue := func(kind tlsutil.Role, dc string) *tlsutil.Pair {
		t.Helper()
		p, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: kind, Datacenter: dc, Domain: "consul", Days: 1})
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	own := issue(tlsutil.RoleServer, "dc1")
	for _, verify := range []bool{true, false} {
		stanza := tlsutil.Stanza{CAPEM: ca.Cert, CertPEM: own.Cert, KeyPEM: own.Key, VerifyIncoming: verify}
		conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", Server: true, InternalRPC: stanza, HTTPS: stanza}, nil)
		if err != nil {
			t.Fatal(err)
		}
		_, addr := serve(t, Config{TLS: conf}, true)
		for what, row := range map[string]struct {
			cert *tlsutil.Pair
			want int
		}{
			"a server":                    {own, 200},
			"an operator":                 {issue(tlsutil.RoleCLI, "dc1"), 200},
			"a client agent":              {issue(tlsutil.RoleClient, "dc1"), 403},
			"a server of another cluster": {issue(tlsutil.RoleServer, "dc2"), 403},
			"an operator somewhere else":  {issue(tlsutil.RoleCLI, "dc2"), 403},
		} {
			if !verify {
				row.want = 403 // the agent asks nobody for a certificate
			}
			pair, err := tls.X509KeyPair(row.cert.Cert, row.cert.Key)
			if err != nil {
				t.Fatal(err)
			}
			tr := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{pair}}}
			for _, request := range []string{"PUT /v1/authority/join-token", "GET /v1/authority/join-tokens", "DELETE /v1/authority/join-token/id1"} {
				method, path, _ := strings.Cut(request, " ")
				req, err := http.NewRequest(method, "https://"+addr+path, nil)
				if err != nil {
					t.Fatal(err)
				}
				resp, err := tr.RoundTrip(req)
				if err != nil {
					t.Fatalf("%s: %v", what, err)
				}
				resp.Body.Close()
				if resp.StatusCode != row.want {
					t.Errorf("%s, verify_incoming %t: %s: %d, want %d", what, verify, request, resp.StatusCode, row.want)
				}
			}
			tr.CloseIdleConnections()
		}
	}
}
