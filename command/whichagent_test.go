package command

import (
	"context"
	"encoding/base64"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/localrpc"
	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// neighbour is an agent of the test's machine, with an HTTP API and perhaps a local RPC.
type neighbour struct {
	localrpc.Backend // nil: other methods are not called
	*clitest.FakeAPI
	name string
	rpc  string      // the address of the local RPC
	slow atomic.Bool // the next answer of Describe is late

	mu   sync.Mutex // guards the field below
	left bool
}

func (n *neighbour) Describe() *localrpc.Agent {
	if n.slow.Swap(false) {
		time.Sleep(cli.IdentifyTimeout + 100*time.Millisecond) // real time: an agent that answers too late
	}
	return &localrpc.Agent{Name: n.name, ID: "id of " + n.name, HTTP: []string{strings.TrimPrefix(n.Addr, "http://")}}
}

func (n *neighbour) Members(gossip.Kind) []serf.Member {
	return []serf.Member{{Name: n.name, Addr: net.IPv4(127, 0, 0, 1)}}
}

func (n *neighbour) Leave(context.Context) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.left = true
	return nil
}

func (n *neighbour) Encryption(context.Context, wire.EncryptionRequest) (*wire.EncryptionStatus, error) {
	return &wire.EncryptionStatus{}, nil
}

func (n *neighbour) OwnEncryption() *wire.EncryptionStatus { return &wire.EncryptionStatus{} }

// hasLeft reports whether the node was told to leave, over its local RPC or its API.
func (n *neighbour) hasLeft() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.left || strings.Contains(strings.Join(n.Requests(), "\n"), "PUT /v1/agent/leave")
}

func startNode(t *testing.T, name string, withRPC bool) *neighbour {
	t.Helper()
	n := &neighbour{name: name, FakeAPI: clitest.ServeAPI(t, map[string]string{
		"GET /v1/agent/self":                 `{"Config":{"NodeName":"` + name + `","NodeID":"id of ` + name + `"}}`,
		"GET /v1/agent/members?segment=_all": `[{"Name":"` + name + `","Addr":"127.0.0.1"}]`,
		"GET /v1/kv/who":                     `[{"Key":"who","Value":"` + base64.StdEncoding.EncodeToString([]byte(name)) + `"}]`,
		"PUT /v1/kv/who":                     "true",
		"PUT /v1/agent/leave":                "",
	})}
	if !withRPC {
		n.rpc = "127.0.0.1:1"
		return n
	}
	srv, err := localrpc.New(localrpc.Config{Backend: n})
	if err != nil {
		t.Fatal(err)
	}
	ln, err := localrpc.Listen(t.Context(), "127.0.0.1:0", false, localrpc.SocketOptions{})
	if err != nil {
		t.Fatal(err)
	}
	n.rpc = ln.Addr().String()
	var serving sync.WaitGroup
	ctx, stop := context.WithCancel(context.Background())
	serving.Go(func() { srv.Serve(ctx, ln) })
	t.Cleanup(func() { stop(); serving.Wait() })
	return n
}

// On a machine with several agents, all commands use the same one, and changes name it if the user has not.
func TestAllCommandsUseOneAgent(t *testing.T) {
	production, mine := startNode(t, "production", true), startNode(t, "mine", true)
	noRPC := startNode(t, "no-rpc", false)
	none := &neighbour{FakeAPI: &clitest.FakeAPI{Addr: "http://127.0.0.1:1"}, rpc: "127.0.0.1:1"}
	for name, c := range map[string]struct {
		rpc, http *neighbour // who has the default addresses
		vars      map[string]string
		want      *neighbour
		several   bool
	}{
		"one agent":                     {mine, mine, nil, mine, false},
		"without a local RPC":           {none, noRPC, nil, noRPC, false},
		"without an API":                {mine, none, nil, mine, false},
		"the ports of two":              {production, noRPC, nil, noRPC, true},
		"the address of an API":         {production, production, map[string]string{"CONSUL_HTTP_ADDR": noRPC.Addr}, noRPC, false},
		"the address of the only API":   {mine, mine, map[string]string{"LICTOR_HTTP_ADDR": mine.Addr}, mine, false},
		"the address of a local RPC":    {production, production, map[string]string{"LICTOR_RPC_ADDR": mine.rpc}, mine, false},
		"the address of the only RPC":   {mine, mine, map[string]string{"LICTOR_RPC_ADDR": mine.rpc}, mine, false},
		"a local RPC that is not there": {none, noRPC, map[string]string{"LICTOR_RPC_ADDR": none.rpc}, nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			run := func(args string) clitest.Outcome {
				env := &cli.Environment{Ctx: t.Context(), Dial: cli.Dial, Defaults: cli.Addresses{RPC: c.rpc.rpc, HTTP: strings.TrimPrefix(c.http.Addr, "http://")}}
				return clitest.RunIn(env, c.vars, strings.Fields(args)...)
			}
			if c.want == nil { // only members fails: the user did not name an API
				if got := run("members"); got.Status != 1 || !strings.Contains(got.ErrOut, "Cannot connect to an agent") {
					t.Errorf("members: %+v", got)
				}
				return
			}
			if got := run("members"); !strings.Contains(got.Out, "\n"+c.want.name+" ") || got.ErrOut != "" {
				t.Errorf("members: %+v", got)
			}
			if c.http != none {
				if got := run("kv get who"); got.Out != c.want.name+"\n" || got.ErrOut != "" {
					t.Errorf("kv get: %+v", got)
				}
			}
			for _, change := range []string{"leave", "kv put who x"} {
				if c.http == none && change != "leave" {
					continue
				}
				got := run(change)
				named := strings.Contains(got.ErrOut, "This command goes to "+c.want.name+" at ")
				if got.Status != 0 || named != (c.several || change == "leave") || strings.Contains(got.ErrOut, "Several") != c.several || !named && got.ErrOut != "" {
					t.Errorf("%s: %+v", change, got)
				}
			}
			if !c.want.hasLeft() {
				t.Error("another agent left")
			}
		})
	}
	if production.hasLeft() {
		t.Error("an agent left that nobody meant")
	}
}

func TestVariablesThatNameTwoAgents(t *testing.T) {
	a, b := startNode(t, "a", true), startNode(t, "b", true)
	for _, tt := range []struct {
		vars         map[string]string
		args, errOut string
	}{
		{map[string]string{"LICTOR_HTTP_ADDR": a.Addr, "LICTOR_RPC_ADDR": a.rpc}, "members", ""},
		{map[string]string{"LICTOR_HTTP_ADDR": a.Addr, "LICTOR_RPC_ADDR": b.rpc}, "members -rpc-addr=" + b.rpc, ""},
		{map[string]string{"LICTOR_HTTP_ADDR": a.Addr, "LICTOR_RPC_ADDR": b.rpc}, "members", "LICTOR_HTTP_ADDR and LICTOR_RPC_ADDR point to different agents. This command uses LICTOR_HTTP_ADDR"},
		{map[string]string{"CONSUL_HTTP_ADDR": a.Addr, "LICTOR_RPC_ADDR": b.rpc}, "members", "This command uses LICTOR_RPC_ADDR"},
		{map[string]string{"CONSUL_HTTP_ADDR": a.Addr, "LICTOR_RPC_ADDR": b.rpc}, "kv get who", "This command uses CONSUL_HTTP_ADDR"},
		{map[string]string{"LICTOR_HTTP_ADDR": a.Addr, "CONSUL_HTTP_ADDR": b.Addr}, "reload", "This command goes to a at " + a.Addr + " (LICTOR_HTTP_ADDR)."},
		// The agent at the default address must not take the place of one that is down.
		{map[string]string{"LICTOR_RPC_ADDR": "127.0.0.1:1"}, "maint -enable", "Cannot connect to an agent at 127.0.0.1:1"},
		{map[string]string{"LICTOR_RPC_ADDR": "127.0.0.1:1"}, "leave -token=t", "Cannot connect to an agent at 127.0.0.1:1"},
	} {
		env := &cli.Environment{Ctx: t.Context(), Dial: cli.Dial, Defaults: cli.Addresses{RPC: a.rpc, HTTP: strings.TrimPrefix(a.Addr, "http://")}}
		if got := clitest.RunIn(env, tt.vars, clitest.Words(tt.args)...); !strings.Contains(got.ErrOut, tt.errOut) || tt.errOut == "" && got.ErrOut != "" {
			t.Errorf("%v %s: %+v", tt.vars, tt.args, got)
		}
	}
}

func TestSlowAgentIsNotReplacedByAnother(t *testing.T) {
	t.Parallel()
	production, mine := startNode(t, "production", true), startNode(t, "mine", true)
	mine.slow.Store(true)
	env := &cli.Environment{Ctx: t.Context(), Dial: cli.Dial, Defaults: cli.Addresses{RPC: production.rpc, HTTP: strings.TrimPrefix(production.Addr, "http://")}}
	if got := clitest.RunIn(env, map[string]string{"LICTOR_RPC_ADDR": mine.rpc}, "kv", "get", "who"); got.Out != "mine\n" {
		t.Errorf("%+v", got)
	}
}
