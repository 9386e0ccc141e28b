package cli

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"lictor/agent/localrpc"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// apiServer is an HTTP API. answers maps "METHOD path?query" to the body of the answer.
// Other requests get the status 500. It records all requests.
func apiServer(t testing.TB, answers map[string]string) (string, *[]string) {
	t.Helper()
	asked := &[]string{}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		key := r.Method + " " + r.URL.String()
		*asked = append(*asked, strings.TrimSpace(key+" "+string(body)))
		if r.Header.Get("X-Consul-Token") != "t0ken" {
			http.Error(w, "no token", http.StatusForbidden)
			return
		}
		answer, ok := answers[key]
		if !ok {
			http.Error(w, "boom", http.StatusInternalServerError)
			return
		}
		fmt.Fprint(w, answer)
	}))
	t.Cleanup(srv.Close)
	return srv.URL, asked
}

func dialTest(t testing.TB, h *HTTPTarget) *HTTPClient {
	t.Helper()
	h.Token = "t0ken"
	c, err := DialHTTP(t.Context(), h)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func TestHTTPClient(t *testing.T) {
	members, err := json.Marshal(threeMembers())
	if err != nil {
		t.Fatal(err)
	}
	addr, asked := apiServer(t, map[string]string{
		"GET /v1/agent/members?segment=_all":        string(members),
		"GET /v1/agent/members?segment=_all&wan=1":  "[]",
		"PUT /v1/agent/join/10.0.0.1:8301?wan=1":    "",
		"PUT /v1/agent/leave":                       "",
		"PUT /v1/agent/force-leave/n?prune=1":       "",
		"PUT /v1/agent/reload":                      "",
		"PUT /v1/agent/reload?allow-lower-security": `{"Changed":["a"]}`,
		"GET /v1/agent/self":                        `{"Config":{},"Stats":{"agent":{"checks":"0"}}}`,
		"GET /v1/operator/keyring?relay-factor=2":   `[{"WAN":true,"Keys":{"k":1},"NumNodes":1}]`,
		"POST /v1/operator/keyring":                 "",
		"PUT /v1/operator/keyring":                  "",
		"PUT /v1/event/fire/d?dc=dc2&node=n":        `{"ID":"an-id"}`,
		"GET /v1/agent/monitor?loglevel=DEBUG":      "one\ntwo\n",
	})
	c, ctx := dialTest(t, &HTTPTarget{Addr: addr}), t.Context()
	check := func(what string, ok bool, err error) {
		t.Helper()
		if !ok || err != nil {
			t.Errorf("%s: %v, asked %q", what, err, (*asked)[len(*asked)-1])
		}
	}
	m, err := c.Members(ctx, gossip.LAN)
	check("members", len(m) == 3, err)
	m, err = c.Members(ctx, gossip.WAN)
	check("wan members", len(m) == 0, err)
	check("join", true, c.Join(ctx, "10.0.0.1:8301", gossip.WAN))
	check("leave", true, c.Leave(ctx))
	check("force-leave", true, c.ForceLeave(ctx, "n", true, gossip.LAN))
	report, err := c.Reload(ctx, wire.ReloadRequest{})
	check("reload of an agent of Consul", report == nil, err)
	report, err = c.Reload(ctx, wire.ReloadRequest{AllowLowerSecurity: true})
	check("reload", report != nil && len(report.Changed) == 1, err)
	stats, err := c.Stats(ctx)
	check("stats", stats["agent"]["checks"] == "0", err)
	keys, err := c.Keyring(ctx, &wire.KeyringRequest{Operation: wire.KeyringList, RelayFactor: 2})
	check("keyring list", len(keys) == 1 && keys[0].WAN && keys[0].Keys["k"] == 1, err)
	_, err = c.Keyring(ctx, &wire.KeyringRequest{Operation: wire.KeyringInstall, Key: "secret"})
	check("install", strings.Contains((*asked)[len(*asked)-1], `{"Key":"secret"}`), err)
	_, err = c.Keyring(ctx, &wire.KeyringRequest{Operation: wire.KeyringUse, Key: "secret"})
	check("use", true, err)
	_, err = c.Keyring(ctx, &wire.KeyringRequest{Operation: wire.KeyringRemove, Key: "secret"})
	if err == nil || !strings.Contains(err.Error(), "Unexpected response code: 500 (boom") || strings.Contains(err.Error(), "secret") {
		t.Errorf("remove: %v", err)
	}
	id, err := c.FireEvent(ctx, "dc2", &wire.UserEvent{Name: "d", NodeFilter: "n", Payload: []byte("p")})
	check("event", id == "an-id", err)
	var lines []string
	err = c.Monitor(ctx, "DEBUG", func(l string) { lines = append(lines, l) })
	if !errors.Is(err, localrpc.ErrStreamEnded) || strings.Join(lines, ",") != "one,two" {
		t.Errorf("monitor: %q, %v", lines, err)
	}
}

func TestHTTPMonitorEndsWithItsContext(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "one")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}))
	t.Cleanup(srv.Close)
	ctx, cancel := context.WithCancel(t.Context())
	c, err := DialHTTP(ctx, &HTTPTarget{Addr: srv.URL})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Monitor(ctx, "", func(string) { cancel() }); err != nil {
		t.Errorf("an interrupted monitor returns %v", err)
	}
}

func TestHTTPRefusedSaysWhereAndHow(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := ln.Addr().String()
	ln.Close()
	c := dialTest(t, &HTTPTarget{Addr: addr})
	_, err = c.Reload(t.Context(), wire.ReloadRequest{})
	if err == nil {
		t.Fatal("nobody listens, but it was reloaded")
	}
	for _, part := range []string{"connection refused", addr, "-http-addr", "LICTOR_HTTP_ADDR", "-rpc-addr"} {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("%q is not in %q", part, err)
		}
	}
}

func TestHTTPOverASocketAndTLS(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "[]") })

	dir, err := os.MkdirTemp("", "") // short: the name of a socket is bounded
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	ln, err := net.Listen("unix", filepath.Join(dir, "s"))
	expect.Supported(t, err)
	srv := &httptest.Server{Listener: ln, Config: &http.Server{Handler: handler}}
	srv.Start()
	t.Cleanup(srv.Close)
	if _, err := dialTest(t, &HTTPTarget{Addr: "unix://" + ln.Addr().String()}).Members(t.Context(), gossip.LAN); err != nil {
		t.Errorf("socket: %v", err)
	}

	secure := httptest.NewTLSServer(handler)
	t.Cleanup(secure.Close)
	host := strings.TrimPrefix(secure.URL, "https://")
	// The module's own variable must not turn verification off behind our back.
	t.Setenv("CONSUL_HTTP_SSL_VERIFY", "false")
	if _, err := dialTest(t, &HTTPTarget{Addr: secure.URL}).Members(t.Context(), gossip.LAN); err == nil || !strings.Contains(err.Error(), "-ca-file") {
		t.Errorf("a server that nobody vouches for: %v", err)
	}
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})
	caFile := filepath.Join(dir, "ca.pem")
	if err := os.WriteFile(caFile, append([]byte("\ufeff"), ca...), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := dialTest(t, &HTTPTarget{Addr: secure.URL, TLS: api.TLSConfig{CAFile: caFile}}).Members(t.Context(), gossip.LAN); err != nil {
		t.Errorf("a CA file with a byte order mark: %v", err)
	}
	odd := "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
	folder := t.TempDir()
	if err := errors.Join(os.WriteFile(filepath.Join(folder, "odd.pem"), []byte(odd), 0o600), os.WriteFile(filepath.Join(folder, "ca.pem"), ca, 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := dialTest(t, &HTTPTarget{Addr: secure.URL, TLS: api.TLSConfig{CAPath: folder}}).Members(t.Context(), gossip.LAN); err != nil {
		t.Errorf("an odd file among the CAs: %v", err)
	}
	if err := os.WriteFile(caFile, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := DialHTTP(t.Context(), &HTTPTarget{Addr: secure.URL, TLS: api.TLSConfig{CAFile: caFile}}); err == nil || !strings.Contains(err.Error(), "ca.pem: the file is empty") {
		t.Errorf("without a CA, that of the machine would count: %v", err)
	}
	if _, err := dialTest(t, &HTTPTarget{Addr: secure.URL, TLS: api.TLSConfig{CAPem: ca, Address: "elsewhere"}}).Members(t.Context(), gossip.LAN); err == nil || !strings.Contains(err.Error(), "-tls-server-name") {
		t.Errorf("a server of another name: %v", err)
	}
	demanding := httptest.NewUnstartedServer(handler)
	demanding.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	demanding.StartTLS()
	t.Cleanup(demanding.Close)
	if _, err := dialTest(t, &HTTPTarget{Addr: demanding.URL, TLS: api.TLSConfig{CAPem: ca}}).Members(t.Context(), gossip.LAN); err == nil || !strings.Contains(err.Error(), "-client-cert") {
		t.Errorf("a server that wants a certificate: %v", err)
	}
	plain := httptest.NewServer(handler)
	t.Cleanup(plain.Close)
	if _, err := dialTest(t, &HTTPTarget{Addr: strings.TrimPrefix(plain.URL, "http://"), SSL: true}).Members(t.Context(), gossip.LAN); err == nil || !strings.Contains(err.Error(), "serves plain HTTP") {
		t.Errorf("HTTPS to plain HTTP: %v", err)
	}
	if _, err := dialTest(t, &HTTPTarget{Addr: host}).Members(t.Context(), gossip.LAN); err == nil || !strings.Contains(err.Error(), "serves HTTPS") {
		t.Errorf("plain HTTP to HTTPS: %v", err)
	}
	unverified := &HTTPTarget{Addr: host, SSL: true, TLS: api.TLSConfig{InsecureSkipVerify: true}}
	if _, err := dialTest(t, unverified).Members(t.Context(), gossip.LAN); err != nil {
		t.Errorf("verification off: %v", err)
	}
	if _, err := DialHTTP(t.Context(), &HTTPTarget{Addr: host, TLS: api.TLSConfig{CAFile: "/none.pem"}}); err == nil {
		t.Error("a CA file that is not there is accepted")
	}
}

func threeMembers() []*api.AgentMember {
	return []*api.AgentMember{
		{Name: "web", Addr: "10.0.0.3", Port: 8301, Status: 4, Tags: map[string]string{"role": "node", "build": "0.1.0:abc", "vsn": "2", "dc": "dc1", "segment": ""}},
		{Name: "b-server", Addr: "10.0.0.2", Port: 8301, Status: 1, Tags: map[string]string{"role": "consul", "build": "1.21.4:lictor-0.2.0", "vsn": "2", "dc": "dc1", "segment": ""}},
		{Name: "a-client", Addr: "::1", Port: 8301, Status: 1, Tags: map[string]string{"role": "node", "build": "1.20.1:abc", "vsn": "2", "dc": "dc1"}},
	}
}
