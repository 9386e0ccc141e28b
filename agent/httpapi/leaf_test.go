package httpapi

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/acl"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// signing is a backend whose servers sign certificates.
type signing struct{ *fake }

func (s signing) RPC(ctx context.Context, method string, args, reply any) error {
	if method != "ConnectCA.Sign" {
		return s.fake.RPC(ctx, method, args, reply)
	}
	r, err := tlsutil.ParseNamedRequest(args.(*wire.SignRequest).CSR)
	if err != nil {
		return err
	}
	now := time.Now()
	*reply.(*wire.IssuedCert) = wire.IssuedCert{
		SerialNumber: "0a:0b", CertPEM: "cert", Service: r.Service, ServiceURI: r.URI("id.consul").String(),
		ValidAfter: now, ValidBefore: now.Add(time.Hour), RaftIndex: wire.RaftIndex{CreateIndex: 7, ModifyIndex: 7},
	}
	return nil
}

// The API client of Consul gets the certificate of a service, and can wait for the next one.
func TestLeafCertificate(t *testing.T) {
	t.Parallel()
	_, addr := serve(t, Config{Backend: signing{newFake(t, 1)}}, false)
	client, err := api.NewClient(&api.Config{Address: addr})
	if err != nil {
		t.Fatal(err)
	}
	leaf, meta, err := client.Agent().ConnectCALeaf("web", nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tlsutil.ParseKey([]byte(leaf.PrivateKeyPEM)); err != nil {
		t.Error(err)
	}
	if leaf.Service != "web" || leaf.ServiceURI != "spiffe://id.consul/ns/default/dc/dc1/svc/web" || leaf.SerialNumber != "0a:0b" || leaf.CertPEM != "cert" ||
		leaf.ValidBefore.Sub(leaf.ValidAfter) != time.Hour || leaf.ModifyIndex != 7 || meta.LastIndex != 7 {
		t.Errorf("index %d, %+v", meta.LastIndex, leaf)
	}
	same, _, err := client.Agent().ConnectCALeaf("web", &api.QueryOptions{WaitIndex: 7, WaitTime: time.Millisecond})
	if err != nil || same.PrivateKeyPEM != leaf.PrivateKeyPEM {
		t.Errorf("after the wait: %+v, %v", same, err)
	}
	for _, g := range []golden{
		{"GET", "/v1/agent/connect/ca/leaf/", "", 400, "Missing service name"},
		{"GET", "/v1/agent/connect/ca/leaf/a/b", "", 400, ""},
		{"GET", "/v1/agent/connect/ca/leaf/a%20b", "", 400, ""},
		{"GET", "/v1/agent/connect/ca/leaf/web?index=x", "", 400, "Invalid index"},
		{"GET", "/v1/agent/connect/ca/leaf/web?ns=other", "", 400, ""},
	} {
		g.check(t, addr)
	}
}

// The agent keeps the certificate of a service with its key. Only callers who may write to the service get it, also if
// somebody else has just got it.
func TestKeptCertificateNeedsAToken(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.holder("web", exact(acl.Service, "web", acl.Write))
	f.holder("reader", exact(acl.Service, "web", acl.Read), exact(acl.Service, "other", acl.Write))
	_, addr := serve(t, Config{Backend: signing{f}}, false)
	for _, query := range []string{"", "?cached", "?index=1", "?index=6&cached", "?index=7&wait=1ms", "?index=7&wait=1ms&cached", "?stale"} {
		t.Run("CVE-2026-105765 "+query, func(t *testing.T) {
			for _, c := range []struct {
				token, cache, refusal string
			}{
				{"web", "", ""},
				{"", "", "anonymous token lacks permission 'service:write' on \"web\""},
				{"", "max-age=3600, stale-if-error=3600", "anonymous token lacks permission"},
				{"reader", "", "token with AccessorID 'reader' lacks permission"},
				{"unknown", "", "ACL not found"},
				{"web", "", ""},
			} {
				resp := do(t, "GET", "http://"+addr+"/v1/agent/connect/ca/leaf/web"+query, "", "X-Consul-Token", c.token, "Cache-Control", c.cache)
				body, err := io.ReadAll(resp.Body)
				if err != nil {
					t.Fatal(err)
				}
				if c.refusal == "" {
					if resp.StatusCode != http.StatusOK || !strings.Contains(string(body), "PRIVATE KEY") || resp.Header.Get("Cache-Control") != "no-store" {
						t.Errorf("with the token %q: %d, %v", c.token, resp.StatusCode, resp.Header)
					}
					continue
				}
				if resp.StatusCode != http.StatusForbidden || !strings.Contains(string(body), c.refusal) || strings.Contains(string(body), "PEM") {
					t.Errorf("with the token %q: %d %.200s", c.token, resp.StatusCode, body)
				}
			}
		})
	}
}

// losing is a backend that takes a token's rights while the servers are asked for a certificate.
type losing struct{ signing }

func (l losing) RPC(ctx context.Context, method string, args, reply any) error {
	l.holder("web")
	return l.signing.RPC(ctx, method, args, reply)
}

// A token that loses its rights during a wait gets no certificate (CVE-2026-105765).
func TestCertificateAfterTheRightsAreLost(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.holder("web", exact(acl.Service, "web", acl.Write))
	_, addr := serve(t, Config{Backend: losing{signing{f}}}, false)
	resp := do(t, "GET", "http://"+addr+"/v1/agent/connect/ca/leaf/web?index=1", "", "X-Consul-Token", "web")
	if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusForbidden || strings.Contains(string(body), "PEM") {
		t.Errorf("%d %.200s", resp.StatusCode, body)
	}
}
