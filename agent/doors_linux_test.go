package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"

	"lictor/agent/config"
	"lictor/agent/encryption/proof"
	"lictor/agent/localrpc"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// This file states who may operate an agent through the local RPC, and who through the HTTP API. Ordinary users get the same answer from
// both. Only on the local RPC, operators need no token for the agent itself, and the settings that restrict the HTTP API do not apply.
// TestOneCallerGetsOneAnswer in test/access adds the web pages and other machines.

// operation is something that both the local RPC and the HTTP API can do.
type operation struct {
	letter             string
	method, path, body string
	call               func(context.Context, *localrpc.Client) error
}

func errorOf[T any](_ T, err error) error { return err }

var operations = []operation{
	{"m", "GET", "/v1/agent/members", "", func(ctx context.Context, c *localrpc.Client) error { return errorOf(c.Members(ctx, gossip.LAN)) }},
	{"i", "GET", "/v1/agent/self", "", func(ctx context.Context, c *localrpc.Client) error { return errorOf(c.Stats(ctx)) }},
	{"a", "GET", "/v1/agent/encryption", "", func(ctx context.Context, c *localrpc.Client) error {
		return errorOf(c.OwnEncryption(ctx))
	}},
	{"c", "GET", "/v1/operator/encryption", "", func(ctx context.Context, c *localrpc.Client) error {
		return errorOf(c.Encryption(ctx, wire.EncryptionRequest{}))
	}},
	{"r", "PUT", "/v1/agent/reload", "", func(ctx context.Context, c *localrpc.Client) error {
		return errorOf(c.Reload(ctx, wire.ReloadRequest{}))
	}},
	{"v", "PUT", "/v1/operator/encryption/verify?lan", "", func(ctx context.Context, c *localrpc.Client) error {
		return errorOf(c.VerifyEncryption(ctx, "", proof.LANOnly))
	}},
	{"f", "PUT", "/v1/agent/force-leave/nobody", "", func(ctx context.Context, c *localrpc.Client) error {
		const prune = false
		return c.ForceLeave(ctx, "nobody", prune, gossip.LAN)
	}},
	{"e", "PUT", "/v1/event/fire/deploy", "", func(ctx context.Context, c *localrpc.Client) error {
		return errorOf(c.FireEvent(ctx, "", &wire.UserEvent{Name: "deploy"}))
	}},
	{"l", "GET", "/v1/operator/keyring", "", func(ctx context.Context, c *localrpc.Client) error {
		return errorOf(c.Keyring(ctx, &wire.KeyringRequest{Operation: wire.KeyringList}))
	}},
	{"k", "POST", "/v1/operator/keyring", `{"Key":"` + testKey + `"}`, func(ctx context.Context, c *localrpc.Client) error {
		return errorOf(c.Keyring(ctx, &wire.KeyringRequest{Operation: wire.KeyringInstall, Key: testKey}))
	}},
}

// door is the way by which a caller reaches the local RPC and the HTTP API.
type door int

const (
	loopback door = iota
	unixSocket
	https // the local RPC is on loopback
	httpsWithCertificate
)

// visitor is a caller of an agent.
type visitor struct {
	account
	door           door
	authKey, token string
}

// overRPC returns the letters of the operations that the local RPC permits.
func (v visitor) overRPC(t *testing.T, n *node) string {
	t.Helper()
	addr := n.ip + ":8400"
	if v.door == unixSocket {
		addr = "unix://" + n.path("rpc")
	}
	var client *localrpc.Client
	if err := v.do(func() (err error) {
		client, err = localrpc.Dial(t.Context(), addr, localrpc.Options{AuthKey: v.authKey, Token: v.token})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	return permittedOperations(t, func(op operation) error { return op.call(t.Context(), client) })
}

// overHTTP is like overRPC, for the HTTP API.
func (v visitor) overHTTP(t *testing.T, n *node) string {
	t.Helper()
	return permittedOperations(t, func(op operation) error { return v.request(t, n, op.method, op.path, op.body) })
}

func (v visitor) request(t *testing.T, n *node, method, path, body string) error {
	t.Helper()
	scheme, network, addr := "http", "tcp", n.ip+":8500"
	tc := &tls.Config{InsecureSkipVerify: true}
	switch v.door {
	case unixSocket:
		network, addr = "unix", n.path("http")
	case httpsWithCertificate:
		cert, err := tls.LoadX509KeyPair(n.path("cert.pem"), n.path("key.pem"))
		if err != nil {
			t.Fatal(err)
		}
		tc.Certificates = []tls.Certificate{cert}
		fallthrough
	case https:
		scheme, addr = "https", n.ip+":8501"
	}
	dial := func(context.Context, string, string) (conn net.Conn, err error) {
		err = v.do(func() (err error) { conn, err = net.Dial(network, addr); return err })
		return conn, err
	}
	req, _ := http.NewRequestWithContext(t.Context(), method, scheme+"://localhost"+path, strings.NewReader(body)) // the URL is valid
	req.Header.Set("X-Consul-Token", v.token)
	resp, err := (&http.Transport{DisableKeepAlives: true, DialContext: dial, TLSClientConfig: tc}).RoundTrip(req)
	if err != nil && (v.door == https || n.cfg.Load().Ports.HTTP < 0 && v.door == loopback) {
		return fmt.Errorf("%w: %w", wire.ErrPermissionDenied, err) // the handshake is refused, or the port is closed
	}
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	switch {
	case resp.StatusCode == http.StatusForbidden, string(text) == "[]": // the list of members is filtered
		return wire.ErrPermissionDenied
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("%s: %s", resp.Status, text)
	}
	return err
}

// permittedOperations tries each operation. The result has its letter if it has succeeded, and a dash if it was refused.
func permittedOperations(t *testing.T, try func(operation) error) (letters string) {
	t.Helper()
	for _, op := range operations {
		err := try(op)
		switch text := fmt.Sprint(err); {
		case err == nil, strings.Contains(text, "No node found with name 'nobody'"):
			letters += op.letter
		case wire.RefusedByACLs(wire.Error(text)), text == "Authentication required":
			letters += "-"
		default:
			t.Errorf("%s %s: %v", op.method, op.path, err)
			letters += "?"
		}
	}
	return letters
}

const managementToken = "11111111-2222-3333-4444-555555555555"

// createToken creates a token with one rule, and returns its secret. number makes it unique.
func createToken(t *testing.T, n *node, number int, rule string) string {
	t.Helper()
	secret, root := fmt.Sprintf("00000000-1111-2222-3333-%012d", number), visitor{token: managementToken}
	err := errors.Join(
		root.request(t, n, "PUT", "/v1/acl/policy", fmt.Sprintf(`{"Name":"p%d","Rules":%q}`, number, rule)),
		root.request(t, n, "PUT", "/v1/acl/token", fmt.Sprintf(`{"SecretID":%q,"Policies":[{"Name":"p%d"}]}`, secret, number)))
	if err != nil {
		t.Fatal(err)
	}
	return secret
}

func TestWhoMayOperateAnAgent(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("needs root: calls as other users")
	}
	var (
		root, other = account{}, account{uid: 4713, gid: 4713}
		owner       = account{uid: 4711, gid: 4713} // unix_sockets.user
		group       = account{uid: 4713, gid: 4712} // unix_sockets.group
	)
	// m: members, i: information about the agent, a: its encryption status, c: that of the cluster, r: reload,
	// v: verify the encryption, f: force a member to leave, e: fire an event, l: list gossip keys, k: install one
	const all, nothing, reads, open, allButKeys = "miacrvfelk", "----------", "miac------", "miac---e--", "miacrvfe--"
	const authKey, unknownToken = "the auth key of the local RPC", "99999999-2222-3333-4444-555555555555"
	acls := func(policy, mode, defaultToken string) keys {
		return keys{"enabled": true, "default_policy": policy, "mode": mode,
			"tokens": keys{"initial_management": managementToken, "agent": managementToken, "default": defaultToken}}
	}
	type row struct {
		visitor
		rule      string // if set, the visitor gets a token with this rule
		rpc, http string
	}
	for name, c := range map[string]struct {
		settings keys
		rows     []row
	}{
		"defaults": {nil, []row{
			{visitor{root, loopback, "", ""}, "", all, all},
			{visitor{root, unixSocket, "", ""}, "", all, all},
			{visitor{other, loopback, "", ""}, "", open, open},
			{visitor{other, loopback, "", managementToken}, "", open, open},
			{visitor{other, unixSocket, "", ""}, "", open, open},
			{visitor{owner, unixSocket, "", ""}, "", all, all},
			{visitor{owner, loopback, "", ""}, "", open, open},
			{visitor{group, unixSocket, "", ""}, "", allButKeys, allButKeys},
		}},
		"auth key": {keys{"rpc_auth_key": authKey}, []row{
			{visitor{root, loopback, "", ""}, "", nothing, all},
			{visitor{group, unixSocket, "", ""}, "", nothing, allButKeys},
			{visitor{other, loopback, authKey, ""}, "", all, open},
			{visitor{group, unixSocket, authKey, ""}, "", all, allButKeys},
		}},
		"blocked endpoints": {keys{"http_config": keys{"block_endpoints": []string{"/v1/agent", "/v1/operator", "/v1/event"}}}, []row{
			{visitor{root, loopback, "", ""}, "", all, nothing},
			{visitor{other, loopback, "", ""}, "", nothing, nothing},
		}},
		"writes from other addresses": {keys{"http_config": keys{"allow_write_http_from": []string{"192.0.2.0/24"}}}, []row{
			{visitor{root, loopback, "", ""}, "", all, "miac----l-"},
			{visitor{other, loopback, "", ""}, "", reads, reads},
		}},
		"only HTTPS with certificates": {keys{"ports": keys{"http": -1, "https": 8501}, "verify_incoming_https": true}, []row{
			{visitor{root, loopback, "", ""}, "", all, nothing},
			{visitor{root, https, "", ""}, "", all, nothing},
			{visitor{other, https, "", ""}, "", reads, nothing},
			{visitor{other, httpsWithCertificate, "", ""}, "", reads, all},
		}},
		"ACLs deny": {keys{"acl": acls("deny", "enforce", "")}, []row{
			{visitor{root, loopback, "", ""}, "", "mia-rv----", nothing},
			{visitor{root, unixSocket, "", ""}, "", "mia-rv----", nothing},
			{visitor{root, loopback, "", unknownToken}, "", "mia-rv----", nothing},
			{visitor{root, loopback, "", managementToken}, "", all, all},
			{visitor{other, loopback, "", ""}, "", nothing, nothing},
			{visitor{other, loopback, "", unknownToken}, "", nothing, nothing},
			{visitor{owner, unixSocket, "", ""}, "", nothing, nothing},
			{visitor{group, unixSocket, "", ""}, "", nothing, nothing},
			{visitor{other, loopback, "", managementToken}, "", all, all},
			{visitor{other, unixSocket, "", managementToken}, "", all, all},
			{visitor{other, loopback, "", ""}, `node_prefix "" { policy = "read" }`, "m---------", "m---------"},
			{visitor{other, unixSocket, "", ""}, `node "n" { policy = "read" }`, "m---------", "m---------"},
			{visitor{other, loopback, "", ""}, `agent "n" { policy = "read" }`, "-ia-------", "-ia-------"},
			{visitor{other, unixSocket, "", ""}, `agent "n" { policy = "write" }`, "-ia-r-----", "-ia-r-----"},
			{visitor{other, loopback, "", ""}, `agent "another" { policy = "write" }`, nothing, nothing},
			{visitor{other, loopback, "", ""}, `operator = "read"`, "--ac------", "---c------"},
			{visitor{other, unixSocket, "", ""}, `operator = "write"`, "--ac-vf---", "---c-vf---"},
			{visitor{other, loopback, "", ""}, `event "deploy" { policy = "write" }`, "-------e--", "-------e--"},
			{visitor{other, loopback, "", ""}, `event "another" { policy = "write" }`, nothing, nothing},
			{visitor{other, loopback, "", ""}, `keyring = "read"`, "--------l-", "--------l-"},
			{visitor{other, unixSocket, "", ""}, `keyring = "write"`, "--------lk", "--------lk"},
		}},
		"ACLs deny, and an auth key": {keys{"acl": acls("deny", "enforce", ""), "rpc_auth_key": authKey}, []row{
			{visitor{root, loopback, "", managementToken}, "", nothing, all},
			{visitor{other, loopback, authKey, ""}, "", "mia-rv----", nothing},
			{visitor{other, loopback, authKey, managementToken}, "", all, all},
		}},
		"ACLs deny, and a default token": {keys{"acl": acls("deny", "enforce", managementToken)}, []row{
			{visitor{root, loopback, "", ""}, "", all, all},
			{visitor{root, loopback, "", unknownToken}, "", "mia-rv----", nothing},
			{visitor{other, loopback, "", ""}, "", open, open},
			{visitor{other, loopback, "", unknownToken}, "", nothing, nothing},
			{visitor{other, unixSocket, "", ""}, "", open, open},
		}},
		"ACLs allow": {keys{"acl": acls("allow", "enforce", "")}, []row{
			{visitor{root, loopback, "", ""}, "", all, all},
			{visitor{other, loopback, "", ""}, "", open, open},
			{visitor{other, loopback, "", "anonymous"}, "", open, open},
			{visitor{other, unixSocket, "", ""}, "", open, open},
			{visitor{other, unixSocket, "", ""}, `keyring = "deny"`, allButKeys, allButKeys},
		}},
		"ACLs report": {keys{"acl": acls("deny", "report", "")}, []row{
			{visitor{root, loopback, "", ""}, "", all, all},
			{visitor{other, loopback, "", ""}, "", open, open},
			{visitor{other, loopback, "", unknownToken}, "", open, open},
			{visitor{other, unixSocket, "", ""}, `keyring = "read"`, "miac---el-", "miac---el-"},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := startWithAllDoors(t, c.settings)
			for i, r := range c.rows {
				if r.rule != "" {
					r.token = createToken(t, n, i, r.rule)
				}
				if rpc, http := r.overRPC(t, n), r.overHTTP(t, n); rpc != r.rpc || http != r.http {
					t.Errorf("row %d, %v: the local RPC permits %s, and the HTTP API %s", i, r, rpc, http)
				}
			}
		})
	}
}

// startWithAllDoors starts a server whose local RPC and HTTP API listen on loopback, and on unix sockets that every user can open.
func startWithAllDoors(t *testing.T, settings keys) *node {
	t.Helper()
	n := newFiles(t, true)
	if err := os.Chmod(n.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	n.put(n.issue(t), keys{
		"encrypt": testKey, "performance": keys{"raft_multiplier": 1},
		"addresses":    keys{"http": n.ip + " unix://" + n.path("http"), "rpc": n.ip + " unix://" + n.path("rpc")},
		"unix_sockets": keys{"user": "4711", "group": "4712", "mode": "0666"},
	}, settings)
	n.build(func() (*config.Config, error) { return config.LoadPaths([]string{n.path("agent.json")}, "") })
	n.start()
	expect.Eventually(t, "the server accepts a write", func() bool {
		req := &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "ready"}, WriteRequest: wire.WriteRequest{Token: managementToken}}
		return n.RPC(t.Context(), wire.MethodKVSApply, req, new(bool)) == nil
	})
	return n
}
