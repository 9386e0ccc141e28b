package httpapi

import (
	"crypto/tls"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"lictor/agent/httpapi/handler"
	"lictor/internal/peercred"
	"lictor/test/harness/routetable"
	"lictor/tlsutil"
)

func TestEveryRouteHasARow(t *testing.T) {
	routes := new(API).table()
	for _, r := range routes {
		if row := routetable.Find(r.path); row.Methods != strings.Join(r.methods, " ") {
			t.Errorf("%s needs a row with its methods in test/harness/routetable/rows.go. For example:\n"+
				"{Path: %[1]q, Methods: %q, Access: Anyone, Right: ByServers, NotCompared: OnlyLictor},", r.path, strings.Join(r.methods, " "))
		}
	}
	for _, row := range routetable.Rows {
		if !slices.ContainsFunc(routes, func(r route) bool { return r.path == row.Path }) {
			t.Errorf("%s is in test/harness/routetable/rows.go, and is no route", row.Path)
		}
		for _, request := range row.Requests() {
			if !request.JSON && hasJSONExample(row, request.Method) {
				t.Errorf("%s %s takes a body, so its row in test/harness/routetable/rows.go needs that method in JSON", request.Method, row.Path)
			}
		}
	}
}

func hasJSONExample(row routetable.Route, method string) bool {
	return strings.HasPrefix(row.Samples[method].Body, "{") || slices.ContainsFunc(row.Audit, func(a routetable.Audited) bool {
		return strings.HasPrefix(a.Request, method+" ") && strings.HasPrefix(a.Body, "{")
	})
}

// Every route says who may use it over plain HTTP. The tests have their own table, so that every change must be made twice.
func TestWhoMayUseWhat(t *testing.T) {
	a, _ := serve(t, Config{}, false)
	values := map[routetable.Access]accessRule{
		routetable.Anyone: anyone, routetable.Local: localUsers, routetable.Operators: operators,
		routetable.OperatorWrites: operatorWrites, routetable.Secrets: secrets, routetable.Authority: authority,
	}
	for _, row := range a.table() {
		if want := routetable.Find(row.path).Access; row.access == 0 || row.access != values[want] {
			t.Errorf("%s has another access than its row in test/harness/routetable/rows.go, which says %q", row.path, want)
		}
	}
	if err := a.checkAccess(httptest.NewRequest(http.MethodGet, "/", nil), &compiledRoute{}, handler.Credential{}); err == nil {
		t.Error("a route that does not say who may use it is open")
	}
}

// Of the routes for operators, the group of a unix socket may use those that give out or change no key and no token.
func TestGroupOfTheSocket(t *testing.T) {
	a, _ := serve(t, Config{}, false)
	for _, row := range a.table() {
		if row.access == anyone || row.access == localUsers { // every user of the machine may use these
			continue
		}
		if err := a.refuseUser(peercred.User{Socket: true, InSocketGroup: true}, row, http.MethodPut); (err == nil) != routetable.Find(row.path).SocketGroup {
			t.Errorf("%s: %v; see SocketGroup in test/harness/routetable", row.path, err)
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

// An ordinary user of this machine may use a restricted route if another machine could from this machine's address. The local RPC gets
// the same answers, unless the user cannot reach the API at all.
func TestLocalUsersMayWhatOtherMachinesMay(t *testing.T) {
	ca := newCA()
	own, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	const loopback, network, socket = "127.0.0.1:8500", "[::]:8500", "unix:///run/api"
	ordinary, overSocket := peercred.User{Name: "user 7"}, peercred.User{Name: "user 7", Socket: true}
	outsideLinux, hungUp := peercred.User{Unknown: peercred.ErrNoLookup}, peercred.User{Unknown: net.ErrClosed}
	requests := []struct{ letter, method, path string }{
		{"r", "GET", "/v1/agent/self"}, {"w", "PUT", "/v1/event/fire/x"}, {"m", "GET", monitorPath}, {"c", "PUT", "/v1/agent/leave"},
		{"s", "GET", keyringPath}, {"a", "PUT", "/v1/authority/join-token"}, {"?", "GET", "/v1/nothing"},
	}
	for _, c := range []struct {
		user                  peercred.User
		plain, secure, writer string
		certificates          bool
		want                  string
	}{
		{user: ordinary, plain: loopback, want: "rw"},
		{user: ordinary, plain: loopback, secure: loopback, want: "rw"},
		{user: ordinary, plain: network, want: "rwmc"},
		{user: ordinary, plain: network, writer: "0.0.0.0/0", want: "rwmc"},
		{user: ordinary, plain: network, writer: "127.0.0.0/8", want: "rwm"},
		{user: ordinary, plain: network, writer: "127.0.0.0/8 10.0.0.5/32", want: "rwm"},
		{user: ordinary, plain: network, writer: "127.0.0.0/8 10.0.0.1/32", want: "rwmc"},
		{user: ordinary, plain: network, writer: "127.0.0.0/8 fe80::/10", want: "rwm"},
		{user: ordinary, plain: network, writer: "127.0.0.0/8 fd00::/8", want: "rwmc"},
		{user: ordinary, plain: "10.0.0.1:8500", writer: "127.0.0.0/8 fd00::/8", want: "rwm"},
		{user: ordinary, plain: loopback, writer: "127.0.0.0/8 10.0.0.0/8", want: "rw"},
		{user: ordinary, plain: loopback, secure: network, writer: "127.0.0.0/8 10.0.0.5/32", want: "rwms"},
		{user: ordinary, plain: loopback, secure: network, want: "rwmcs"},
		{user: ordinary, plain: loopback, secure: network, certificates: true, want: "rw"},
		{user: ordinary, secure: network, certificates: true, want: "r"},
		{user: ordinary, plain: socket, want: "r"},
		{user: overSocket, plain: socket, want: "rw"},
		{user: overSocket, want: "r"},
		{user: outsideLinux, plain: loopback, want: "rwmc"},
		{user: outsideLinux, secure: network, certificates: true, want: "r"},
		{user: hungUp, plain: loopback, want: "rw"},
	} {
		stanza := tlsutil.Stanza{CAPEM: ca.Cert, CertPEM: own.Cert, KeyPEM: own.Key, VerifyIncoming: c.certificates}
		conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", HTTPS: stanza}, nil)
		if err != nil {
			t.Fatal(err)
		}
		cfg := Config{TLS: conf, Addrs: func() (_, _ []string) { return strings.Fields(c.plain), strings.Fields(c.secure) }}
		for _, writer := range strings.Fields(c.writer) {
			cfg.AllowWriteHTTPFrom = append(cfg.AllowWriteHTTPFrom, netip.MustParsePrefix(writer))
		}
		a, _ := serve(t, cfg, false)
		a.interfaceAddrs = func() (addrs []net.Addr, _ error) {
			for _, addr := range []string{"127.0.0.1/8", "10.0.0.1/24", "::1/128", "fe80::1/64", "fd00::1/64"} {
				ip, network, _ := net.ParseCIDR(addr)
				addrs = append(addrs, &net.IPNet{IP: ip, Mask: network.Mask})
			}
			return addrs, nil
		}
		got := ""
		for _, r := range requests {
			if a.CheckUser(r.method, r.path, c.user) == nil {
				got += r.letter
			}
		}
		if got != c.want {
			t.Errorf("%+v: the user may %q", c, got)
		}
	}
}
