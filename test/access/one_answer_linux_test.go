package access

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// This file tries each kind of operation as each kind of caller, through the HTTP API, the web pages and the local RPC. One function,
// mayDo, predicts the answers of all three.

// routeKind is a row of "Who may do what" in docs/reference/http-api.md.
type routeKind int

const (
	openRoute routeKind = iota
	controlRoute
	secretRoute
)

// doorOperation is an operation with its request for each door. The pages and the local RPC do not have all operations.
type doorOperation struct {
	kind       routeKind
	api, page  string // method and path
	form       string
	command    string
	body       harness.Keys
	agentAlone bool // on the local RPC, root needs no token for it
}

var doorOperations = []doorOperation{
	{kind: openRoute, api: "GET /v1/agent/self", command: "stats", agentAlone: true},
	{kind: openRoute, api: "GET /v1/kv/ready?raw", page: "GET /ui/keys/ready?raw"},
	{kind: openRoute, api: "PUT /v1/kv/flag", page: "POST /ui/keys/flag", form: "index=0&value=on"},
	{kind: openRoute, api: "DELETE /v1/kv/flag", page: "POST /ui/keys/flag", form: "index=1&delete=1"},
	{kind: openRoute, api: "PUT /v1/event/fire/deploy", command: "lictor-event", body: harness.Keys{"Event": wire.UserEvent{Name: "deploy"}}},
	{kind: controlRoute, api: "PUT /v1/agent/reload", command: "reload", agentAlone: true},
	{kind: controlRoute, api: "GET /v1/agent/monitor", command: "monitor", body: harness.Keys{"LogLevel": "INFO"}, agentAlone: true},
	{kind: controlRoute, api: "PUT /v1/agent/force-leave/nobody", command: "force-leave", body: harness.Keys{"Node": "nobody"}},
	{kind: controlRoute, api: "PUT /v1/operator/encryption/verify", page: "POST /ui/encryption", command: "lictor-encryption-verify",
		body: harness.Keys{}, agentAlone: true},
	{kind: secretRoute, api: "GET /v1/operator/keyring", command: "lictor-keyring", body: harness.Keys{"Operation": wire.KeyringList}},
}

// doorCaller is a caller of an agent.
type doorCaller struct {
	name     string
	uid      int
	remote   bool // it runs on another machine
	loopback bool // it calls 127.0.0.1, and not the machine's own address
	proxy    bool // it adds the headers of a proxy
}

var doorCallers = []doorCaller{
	{name: "root", loopback: true},
	{name: "an ordinary user", uid: otherUser, loopback: true},
	{name: "a local proxy", uid: otherUser, loopback: true, proxy: true},
	{name: "root at the agent's address"},
	{name: "an ordinary user at the agent's address", uid: otherUser},
	{name: "another machine", remote: true},
	{name: "a proxy on another machine", remote: true, proxy: true},
}

// The values of allow_write_http_from. The test's machines have addresses in 10.0.0.0/8.
const (
	everyone           = ""
	onlyLoopback       = "127.0.0.0/8"
	onlyNetwork        = "10.0.0.0/8"
	loopbackAndNetwork = onlyLoopback + " " + onlyNetwork
	loopbackAndOneHost = onlyLoopback + " 192.0.2.5/32" // an administrator's machine, which is none of the callers
)

// doorSetup is the configuration of an agent, and the token of its callers.
type doorSetup struct {
	onNetwork    bool // the API listens beyond loopback
	writeFrom    string
	acls         bool
	token        string
	anonymousMay bool
}

func (s doorSetup) tokenPermits() bool { return !s.acls || s.token != "" || s.anonymousMay }

func (s doorSetup) mayDo(c doorCaller, op doorOperation) bool {
	writes := !strings.HasPrefix(op.api, "GET ")
	mayCallFrom := func(network string) bool {
		return !writes || s.writeFrom == everyone || strings.Contains(s.writeFrom, network)
	}
	addressMay := c.loopback && mayCallFrom(onlyLoopback) || !c.loopback && mayCallFrom(onlyNetwork)
	openOnNetwork := s.onNetwork && mayCallFrom(onlyNetwork)
	isRoot := c.uid == 0 && !c.remote
	callerMay := op.kind == openRoute || op.kind == controlRoute && openOnNetwork || isRoot || s.token != ""
	return addressMay && callerMay && s.tokenPermits()
}

func TestOneCallerGetsOneAnswer(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	for _, onNetwork := range []bool{false, true} {
		writers := []string{everyone, onlyLoopback, onlyNetwork}
		if onNetwork {
			writers = append(writers, loopbackAndNetwork, loopbackAndOneHost)
		}
		for _, acls := range []bool{false, true} {
			for _, writeFrom := range writers {
				s := doorSetup{onNetwork: onNetwork, acls: acls, writeFrom: writeFrom}
				t.Run(fmt.Sprintf("network=%t,acls=%t,write=%s", onNetwork, acls, strings.ReplaceAll(writeFrom, "/", "-")), func(t *testing.T) {
					t.Parallel()
					a := s.start(t)
					s.compareDoors(t, a)
					if !acls {
						return
					}
					s.token = harness.RootToken
					s.compareDoors(t, a)
					const policies = `{"Policies":[{"Name":"global-management"}]}`
					harness.Must(t, s.asWriter(a, "PUT /v1/acl/token/"+wire.ACLAnonymousAccessor, policies))
					s.token, s.anonymousMay = "", true
					s.compareDoors(t, a)
				})
			}
		}
	}
}

func (s doorSetup) start(t *testing.T) *harness.Agent {
	a := harness.NewNetwork(t, t.TempDir()).AddServer("s1")
	listen := "127.0.0.1"
	if s.onNetwork {
		listen = "0.0.0.0"
	}
	a.Set(harness.Keys{"client_addr": listen})
	harness.Configure(t, a, harness.Keys{
		"bootstrap": true, "encrypt": harness.GossipKey, "http_config": harness.Keys{"allow_write_http_from": strings.Fields(s.writeFrom)},
		"acl": harness.Keys{"enabled": s.acls, "default_policy": "deny", "tokens": harness.Keys{"initial_management": harness.RootToken}},
	})
	harness.Must(t, a.Launch()) // Start would call the API from another machine, without a token
	harness.Await(t, "a leader", func() error { return s.asWriter(a, "PUT /v1/kv/ready", "yes") })
	return a
}

// asWriter sends a request as root, with the management token, and from an address that may write.
func (s doorSetup) asWriter(a *harness.Agent, request, body string) error {
	client := a.Client(0)
	if s.writeFrom == onlyNetwork {
		client = a.ClientFrom(0, a.IP)
	}
	code, text, err := sendAs(client, "127.0.0.1", request, body, http.Header{"X-Consul-Token": {harness.RootToken}})
	if err == nil && code != http.StatusOK {
		return fmt.Errorf("%s: %d %s", request, code, text)
	}
	return err
}

func (s doorSetup) compareDoors(t *testing.T, a *harness.Agent) {
	for _, c := range doorCallers {
		if !c.loopback && !s.onNetwork {
			continue
		}
		for _, op := range doorOperations {
			want := s.mayDo(c, op)
			check := func(door string, permitted bool, text string) {
				if permitted != want {
					t.Errorf("%+v: %s, %s through %s: permitted is %t: %.200s", s, c.name, op.api, door, permitted, text)
				}
			}
			permitted, text := c.overHTTP(t, a, op.api, "", s.token)
			check("the API", permitted, text)
			if op.page != "" {
				permitted, _ = c.overHTTP(t, a, op.page, op.form, s.token)
				check("the pages", permitted, "")
			}
			if op.command == "" || !c.loopback || c.proxy {
				continue
			}
			if c.uid == 0 { // the one exception: http_config cannot lock an operator out, and the agent itself needs no token
				want = op.agentAlone || s.tokenPermits()
			}
			permitted, text = c.overLocalRPC(t, a, op, s.token)
			check("the local RPC", permitted, text)
		}
	}
}

func (c doorCaller) overHTTP(t *testing.T, a *harness.Agent, request, form, token string) (permitted bool, text string) {
	client, host := a.Client(c.uid), a.IP
	if c.remote {
		client = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	} else if c.loopback {
		host = "127.0.0.1"
	}
	header := http.Header{"X-Consul-Token": {token}, "Accept-Language": {"en"}, "Origin": {"http://" + host + ":8500"}}
	if c.proxy {
		header.Set("X-Forwarded-For", "198.51.100.7")
	}
	if form != "" {
		header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	code, text, err := sendAs(client, host, request, form, header)
	harness.Must(t, err)
	// A conflict and a missing member are results of a permitted operation.
	succeeded := code < http.StatusBadRequest || code == http.StatusConflict || strings.Contains(text, noSuchMember)
	if !succeeded && code != http.StatusForbidden {
		t.Errorf("%s, %s: %d %.200s", c.name, request, code, text)
	}
	return succeeded, text
}

const noSuchMember = "No node found with name 'nobody'"

// sendAs returns the status of a request, and the text of an error.
func sendAs(client *http.Client, host, request, body string, header http.Header) (code int, text string, err error) {
	method, path, _ := strings.Cut(request, " ")
	req, err := http.NewRequest(method, "http://"+host+":8500"+path, strings.NewReader(body))
	if err != nil {
		return 0, "", err
	}
	req.Header = header
	resp, err := client.Transport.RoundTrip(req)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusOK { // it may be an endless stream
		return resp.StatusCode, "", nil
	}
	b, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(b), err
}

func (c doorCaller) overLocalRPC(t *testing.T, a *harness.Agent, op doorOperation, token string) (permitted bool, text string) {
	conn, err := a.Client(c.uid).Transport.(*http.Transport).DialContext(t.Context(), "tcp", "127.0.0.1:8400")
	harness.Must(t, err)
	defer conn.Close()
	out, in := codec.NewEncoder(conn, &codec.MsgpackHandle{}), codec.NewDecoder(conn, &codec.MsgpackHandle{})
	call := func(command string, body harness.Keys) string {
		var answer struct{ Error string }
		err := out.Encode(harness.Keys{"Command": command, "Token": token})
		if body != nil {
			err = errors.Join(err, out.Encode(body))
		}
		harness.Must(t, errors.Join(err, in.Decode(&answer)))
		return answer.Error
	}
	text = call("handshake", harness.Keys{"Version": 1}) + call(op.command, op.body)
	succeeded := text == "" || strings.Contains(text, noSuchMember)
	if !succeeded && !wire.RefusedByACLs(wire.Error(text)) {
		t.Errorf("%s, %s: %s", c.name, op.command, text)
	}
	return succeeded, text
}
