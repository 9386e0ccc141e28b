package httpapi

import (
	"encoding/json"
	"io"
	"strings"
	"testing"
	"time"

	"lictor/agent/httpapi/trust"
	"lictor/rpc"
	"lictor/rpc/wire"
)

func TestJoinTokenCreate(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	create := func(body string) (int, string) {
		t.Helper()
		resp := do(t, "PUT", "http://"+addr+"/v1/authority/join-token?dc=dc1", body)
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.StatusCode, string(b)
	}
	for body, want := range map[string]wire.CreateJoinTokenRequest{
		"":   {Datacenter: "dc1"},
		"{}": {Datacenter: "dc1"},
		`{"Server": true, "Node": "web-1", "TTL": "90m", "Uses": 3}`: {Datacenter: "dc1", Server: true, Node: "web-1", TTL: 90 * time.Minute, Uses: 3},
	} {
		code, text := create(body)
		if want := `{"ID":"id1","Token":"lictor-join-secret","Expires":"1970-01-01T00:00:01Z"}`; code != 200 || text != want {
			t.Errorf("%s: %d %s, want %s", body, code, text, want)
		}
		if got := lastCall[*wire.CreateJoinTokenRequest](t, f.servers, "Authority.CreateToken"); *got != want {
			t.Errorf("%s: asked for %+v, want %+v", body, *got, want)
		}
	}
	for body, want := range map[string]string{
		`{"TTL": "1"}`: "invalid duration", `{"TTL": "-1h"}`: "negative", `{"Uses": -1}`: "negative", `{"Uses": "1"}`: "whole number", `{"Sever": true}`: "Sever", "[]": "object",
	} {
		if code, text := create(body); code != 400 || !strings.Contains(text, want) {
			t.Errorf("%s: %d %s, want 400 with %q", body, code, text, want)
		}
	}
	f.refuse = map[string]error{"Authority.CreateToken": rpc.RemoteError("Permission denied: Authority.CreateToken may be called by cli, server, and this connection is remote server")}
	if code, text := create("{}"); code != 403 || !strings.Contains(text, "only the servers") {
		t.Errorf("for another datacenter: %d %s", code, text)
	}
	f.refuse, f.client = nil, true
	if code, text := create("{}"); code != 403 || !strings.Contains(text, "only the servers") || !strings.Contains(text, "Send the request to a server") {
		t.Errorf("on a client agent: %d %s", code, text)
	}
}

func TestJoinTokenList(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	list := func() (code int, text string, tokens []trust.JoinToken) {
		t.Helper()
		resp := do(t, "GET", "http://"+addr+"/v1/authority/join-tokens", "")
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		if resp.StatusCode == 200 {
			if err := json.Unmarshal(b, &tokens); err != nil {
				t.Fatalf("%s: %v", b, err)
			}
		}
		return resp.StatusCode, string(b), tokens
	}
	if _, text, _ := list(); text != "[]" {
		t.Errorf("without tokens: %s", text)
	}
	later, before := time.Now().Add(time.Hour), time.Now().Add(-time.Hour)
	use := wire.JoinTokenUse{Key: []byte("public key"), Node: "web-1", Addr: "10.0.0.1:1234", Time: before}
	f.replies["Authority.ListTokens"] = wire.IndexedJoinTokens{Tokens: []*wire.JoinToken{
		{ID: "open", Uses: 2, Expires: later, UsedBy: []wire.JoinTokenUse{use}, Node: "n", Server: true, Hash: []byte("hash")},
		{ID: "used", Uses: 1, Expires: before, UsedBy: []wire.JoinTokenUse{use}},
		{ID: "expired", Uses: 1, Expires: before},
		{ID: "revoked", Uses: 1, Expires: later, Revoked: true},
	}}
	_, text, tokens := list()
	if len(tokens) != 4 {
		t.Fatalf("%d tokens: %s", len(tokens), text)
	}
	for _, token := range tokens {
		if token.State != token.ID {
			t.Errorf("the %s token is %s", token.ID, token.State)
		}
	}
	if first := tokens[0]; !first.Server || first.Node != "n" || first.Uses != 2 || len(first.UsedBy) != 1 || first.UsedBy[0].Node != "web-1" || first.UsedBy[0].Addr != "10.0.0.1:1234" {
		t.Errorf("%+v", first)
	}
	for _, secret := range []string{"Hash", "Key"} {
		if strings.Contains(text, secret) {
			t.Errorf("the answer has the field %s: %s", secret, text)
		}
	}
	f.client = true
	if code, text, _ := list(); code != 403 || !strings.Contains(text, "only the servers") {
		t.Errorf("on a client agent: %d %s", code, text)
	}
}

func TestJoinTokenRevoke(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	for id, want := range map[string]int{"id1": 200, "other": 404, "": 400} {
		f.refuse = nil
		if id == "other" {
			f.refuse = map[string]error{"Authority.RevokeToken": rpc.RemoteError(`revoke a join token: there is no join token "other"`)}
		}
		if resp := do(t, "DELETE", "http://"+addr+"/v1/authority/join-token/"+id, ""); resp.StatusCode != want {
			t.Errorf("%q: %d, want %d", id, resp.StatusCode, want)
		}
	}
	f.client = true
	if resp := do(t, "DELETE", "http://"+addr+"/v1/authority/join-token/id1", ""); resp.StatusCode != 403 {
		t.Errorf("on a client agent: %d", resp.StatusCode)
	}
}
