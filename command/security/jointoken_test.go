package security

import (
	"crypto/sha256"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/agent/trust/authority"
	"lictor/command/clitest"
	"lictor/tlsutil"
)

func TestJoinToken(t *testing.T) {
	const put, list = "PUT /v1/authority/join-token", "GET /v1/authority/join-tokens"
	const made = `{"ID":"0011223344556677","Token":"lictor-join-x","Expires":"2026-12-21T05:00:00Z"}`
	const self = "GET /v1/agent/self"
	token := authority.NewJoinToken(sha256.Sum256(nil), "dc1", "consul")
	text, err := token.Text()
	if err != nil {
		t.Fatal(err)
	}
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "create", Args: clitest.Words("join-token create"), Answers: map[string]string{put: made, self: `{"Member":{"Addr":"10.0.0.1","Port":8301}}`}, Out: "lictor-join-x\n",
			ErrOut: "This token is valid for one client agent until 2026-12-21 05:00 UTC. Write it to a file on the new machine, and run there:\n" +
				"\tlictor agent -retry-join=10.0.0.1 -join-token-file=FILE -data-dir=DIR\n" +
				"To revoke the token: lictor join-token revoke 0011223344556677\n",
			Asked: []string{put + ` {"Node":"","Server":false,"TTL":"1h0m0s","Uses":1}`, self}},
		{Name: "create for servers", Args: clitest.Words("join-token create -server -ttl=90s -uses=2 -node=s2"), Answers: map[string]string{put: made, self: `{"Member":{"Addr":"::1","Port":9301}}`}, Out: "lictor-join-x\n",
			ErrOut: "~for 2 servers named s2 until 2026-12-21 05:00 UTC. Write it to a file on the new machine, and run there:\n\tlictor agent -server -node=s2 -retry-join='[::1]:9301' -join-token-file=",
			Asked:  []string{put + ` {"Node":"s2","Server":true,"TTL":"1m30s","Uses":2}`, self}},
		{Name: "create, without an address", Args: clitest.Words("join-token create"), Answers: map[string]string{put: made}, Out: "lictor-join-x\n", ErrOut: "~-retry-join=ADDRESS "},
		{Name: "create for a server, with access control", Args: clitest.Words("join-token create -server"), Out: "lictor-join-x\n",
			Answers: map[string]string{put: made, self: `{"Member":{"Addr":"10.0.0.1","Port":8301,"Tags":{"acls":"1","port":"9300"}}}`},
			ErrOut:  "~settings as this one, and start it with these flags:\n\t-server -retry-join=10.0.0.1 -server-port=9300 -join-token-file=FILE\n"},
		{Name: "create for a server, without agent:read", Args: clitest.Words("join-token create -server"), Answers: map[string]string{put: made},
			Out: "lictor-join-x\n", ErrOut: "~these flags:\n\t-server -retry-join=ADDRESS -join-token-file=FILE\n"},
		{Name: "create, JSON", Args: clitest.Words("join-token create -format=json"), Answers: map[string]string{put: made},
			Out: "{\n  \"ID\": \"0011223344556677\",\n  \"Token\": \"lictor-join-x\",\n  \"Expires\": \"2026-12-21T05:00:00Z\"\n}\n"},
		{Name: "create, an error", Args: clitest.Words("join-token create"), Answers: map[string]string{put: "404 ask a server"}, Status: 1, ErrOut: "Error creating a join token: ask a server\n"},
		{Name: "create, no time", Args: clitest.Words("join-token create -ttl=0s"), Status: 1, ErrOut: "-ttl must be greater than 0\n", Asked: []string{}},
		{Name: "create, no uses", Args: clitest.Words("join-token create -uses=0"), Status: 1, ErrOut: "-uses must be 1 or more\n", Asked: []string{}},
		{Name: "create, another format", Args: clitest.Words("join-token create -format=xml"), Status: 1, ErrOut: "Unknown format: xml\n", Asked: []string{}},
		{Name: "create, an argument", Args: clitest.Words("join-token create web-1"), Status: 1, ErrOut: "~Too many arguments", Asked: []string{}},

		{Name: "list", Args: clitest.Words("join-token list"), Answers: map[string]string{list: `[` +
			`{"ID":"00","State":"open","Server":true,"Node":"s2","Uses":1,"Expires":"2026-12-21T05:00:00Z","UsedBy":[]},` +
			`{"ID":"01","State":"used","Uses":1,"Expires":"2026-12-21T05:00:00Z","UsedBy":[{"Node":"web\u001b","Addr":"10.0.0.7:4000","Time":"2026-12-21T04:00:00Z"}]}]`},
			Out: "ID  State  For           Node  Uses    Expires               Used by\n" +
				"00  open   server        s2    0 of 1  2026-12-21 05:00 UTC  \n" +
				"01  used   client agent  any   1 of 1  2026-12-21 05:00 UTC  web\\x1b (10.0.0.7:4000)\n"},
		{Name: "list, none", Args: clitest.Words("join-token list"), Answers: map[string]string{list: "[]"}, ErrOut: "There are no join tokens. To create one: lictor join-token create\n"},
		{Name: "list, none as JSON", Args: clitest.Words("join-token list -format=json"), Answers: map[string]string{list: "[]"}, Out: "[]\n"},
		{Name: "list, an error", Args: clitest.Words("join-token list"), Status: 1, ErrOut: "Error listing the join tokens: boom\n"},

		{Name: "revoke", Args: clitest.Words("join-token revoke 0011223344556677"), Answers: map[string]string{"DELETE /v1/authority/join-token/0011223344556677": ""}, Out: "Revoked join token 0011223344556677\n"},
		{Name: "revoke, the token itself", Args: []string{"join-token", "revoke", text}, Answers: map[string]string{"DELETE /v1/authority/join-token/" + token.ID: ""}, Out: "Revoked join token " + token.ID + "\n",
			Asked: []string{"DELETE /v1/authority/join-token/" + token.ID}}, // without the secret
		{Name: "revoke, a damaged token", Args: []string{"join-token", "revoke", strings.TrimSuffix(text, text[len(text)-1:])}, Status: 1, ErrOut: "~This is not the ID of a join token", Asked: []string{}},
		{Name: "revoke nothing", Args: clitest.Words("join-token revoke"), Status: 1, ErrOut: "~Specify the ID of one join token"},
		{Name: "revoke, an error", Args: clitest.Words("join-token revoke 00"), Status: 1, ErrOut: "Error revoking the join token: boom\n"},
	})
}

func TestAuthorityStatus(t *testing.T) {
	const get = "GET /v1/authority"
	const cas = `"CAs":[{"Name":"Lictor CA 1","Fingerprint":"0123456789abcdef","NotAfter":"2036-12-18T04:00:00Z","Active":true}]`
	const head = "CA           Fingerprint       Expires               Signs new certificates\n" +
		"Lictor CA 1  0123456789abcdef  2036-12-18 04:00 UTC  yes\n\n"
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "status", Args: clitest.Words("authority status"), Answers: map[string]string{get: `{` + cas + `,"OpenTokens":1,"Agents":[` +
			`{"Node":"s1","Certificate":"issued","NotAfter":"2026-12-24T04:00:00Z","TrustsCA":true},{"Node":"c1","Certificate":"issued","NotAfter":"2026-12-23T04:00:00Z","TrustsCA":true},` +
			`{"Node":"c2","Certificate":"none","NotAfter":"0001-01-01T00:00:00Z","TrustsCA":false},{"Node":"c3","Certificate":"","TrustsCA":null}]}`},
			Out: head + "Certificate  Agents  Expires first\nissued       2       2026-12-23 04:00 UTC, c1\nnone         1       -\nunknown      1       -\n\n" +
				"Agents that trust the CA for new certificates: 2 of 4.\nThese do not: c2.\nThese have not reported: c3.\n1 join token is open. To see it: lictor join-token list\n"},
		{Name: "on a client agent", Args: clitest.Words("authority status"), Answers: map[string]string{get: `{` + cas + `,"Agents":[{"Node":"s1","Certificate":"by hand","NotAfter":"2026-12-24T04:00:00Z","TrustsCA":true}]}`},
			Out: head + "Certificate  Agents  Expires first\nby hand      1       2026-12-24 04:00 UTC, s1\n\n" +
				"Agents that trust the CA for new certificates: 1 of 1.\nOnly servers can list join tokens. On a server, run: lictor join-token list\n"},
		{Name: "an error", Args: clitest.Words("authority status"), Status: 1, ErrOut: "Error getting the CA status: boom\n"},
		{Name: "another format", Args: clitest.Words("authority status -format=xml"), Status: 1, ErrOut: "Unknown format: xml\n"},
	})
}

func TestAuthorityImport(t *testing.T) {
	dir := t.TempDir()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	cert, key, other := filepath.Join(dir, "ca.pem"), filepath.Join(dir, "ca-key.pem"), filepath.Join(dir, "other")
	if err := tlsutil.SavePair(cert, key, ca); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(other, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	const put = "PUT /v1/authority/import"
	done := map[string]string{put: ""}
	clitest.RunAPICases(t, []clitest.APICase{
		{Name: "import", Args: []string{"authority", "import", cert, key}, Answers: done, ErrOut: "~For programs", Out: "The servers now issue certificates from this CA. Keep your copy of the key in a safe place, and remove it from this machine.\n"},
		{Name: "an error", Args: []string{"authority", "import", cert, key}, Status: 1, ErrOut: "Error importing the CA: boom\n"},
		{Name: "one file", Args: []string{"authority", "import", cert}, Answers: done, Status: 1, ErrOut: "~Specify the CA certificate file", Asked: []string{}},
		{Name: "no such file", Args: []string{"authority", "import", cert, key + "x"}, Answers: done, Status: 1, ErrOut: "~no such file", Asked: []string{}},
		{Name: "no key", Args: []string{"authority", "import", cert, other}, Answers: done, Status: 1, ErrOut: "~are not a CA certificate and its private key", Asked: []string{}},
		{Name: "in plaintext over a network", Args: []string{"authority", "import", "-http-addr=10.0.0.1:8500", cert, key}, Answers: done, Status: 1, ErrOut: "~in plaintext", Asked: []string{}},
	})
}
