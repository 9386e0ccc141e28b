package command

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption/proof"
	"lictor/agent/localrpc"
	"lictor/agent/telemetry/logs"
	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Every command runs with every way to give an address. It must call that agent, and not the one at the default addresses.
func TestCommandsCallOnlyTheGivenAddress(t *testing.T) {
	t.Chdir(t.TempDir())
	writeFilesOfExamples(t)
	given, usual := startRefuser(t), startRefuser(t)
	ways := map[string]string{"-http-addr": given.HTTP, "-rpc-addr": given.RPC}
	for _, prefix := range cli.EnvPrefixes {
		ways[prefix+"HTTP_ADDR"], ways[prefix+"RPC_ADDR"] = given.HTTP, given.RPC
	}
	all, runs := connectingCommands(usual.Addresses), 0
	for _, c := range all {
		for way, addr := range ways {
			args, vars := strings.Fields(c.Name), map[string]string{}
			switch {
			case way == "-rpc-addr" && c.Reaches != cli.AnAgent:
				continue
			case strings.HasPrefix(way, "-"):
				args = append(args, way+"="+addr)
			default:
				vars[way] = addr
			}
			ctx, stop := context.WithCancel(t.Context())
			if retriesForever := c.Name == "watch"; retriesForever {
				given.onRequest.Store(&stop)
			}
			env := &cli.Environment{Ctx: ctx, Dial: cli.Dial, Defaults: usual.Addresses, Stdin: strings.NewReader("")}
			got := clitest.RunIn(env, vars, append(args, sampleArguments(c)...)...)
			stop()
			if right, wrong := given.conns.Swap(0), usual.conns.Swap(0); right == 0 || wrong > 0 {
				t.Errorf("%s with %s: %d connections to that agent, and %d to the default one: %+v", c.Name, way, right, wrong, got)
			}
			runs++
		}
	}
	t.Logf("%d commands, %d runs", len(all), runs)
}

// A profile may export the address of a local RPC that is off. Commands for data work in spite of it. A flag is never ignored.
func TestLocalRPCThatIsOff(t *testing.T) {
	usual := startNode(t, "usual", false)
	off := "unix://" + t.TempDir() + "/off"
	run := func(vars map[string]string, args ...string) clitest.Outcome {
		return clitest.RunIn(&cli.Environment{Ctx: t.Context(), Dial: cli.Dial, Defaults: cli.Addresses{HTTP: usual.Addr}}, vars, args...)
	}
	if got := run(nil, "keyring", "-rotate", "-rpc-addr="+off); got.Status != 1 || len(usual.Requests()) > 0 {
		t.Errorf("with the flag: %+v, and the default agent got %q", got, usual.Requests())
	}
	for _, prefix := range cli.EnvPrefixes {
		if got := run(map[string]string{prefix + "RPC_ADDR": off}, "kv", "get", "who"); got.Out != "usual\n" {
			t.Errorf("with %sRPC_ADDR: %+v", prefix, got)
		}
	}
}

// connectingCommands returns the commands that call an agent.
func connectingCommands(defaults cli.Addresses) (all []*cli.Command) {
	for _, create := range commands(&cli.Environment{Defaults: defaults}) {
		c, _ := create()
		if c, ok := c.(*cli.Command); ok && c.Reaches != 0 {
			all = append(all, c)
		}
	}
	return all
}

// sampleArguments returns arguments with which c calls its agent. They are those of its first example, unless that needs a shell.
func sampleArguments(c *cli.Command) []string {
	line, _, _ := strings.Cut(strings.TrimPrefix(c.Example, c.Name), "\n")
	line, _, _ = strings.Cut(line, ">")
	if before, _, quotes := strings.Cut(strings.ReplaceAll(line, `"`, "'"), "'"); quotes {
		line = before + "true"
	}
	if c.Name == "acl token create" { // the example has this flag after the quotes
		line += " -policy-name=p"
	}
	return strings.Fields(line)
}

// writeFilesOfExamples writes the files that the examples read into the current folder.
func writeFilesOfExamples(t *testing.T) {
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 30})
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"token": "t", "agent-token": "t", "jwt": "t", "jwt.json": "{}", "backup.snap": "snapshot",
		"redis.json": `[{"key":"a","value":"MQ=="}]`, "web.hcl": `service { name = "web" }`,
		"consul-agent-ca.pem": string(ca.Cert), "consul-agent-ca-key.pem": string(ca.Key),
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// refuser is an agent that counts its connections, and refuses requests.
type refuser struct {
	localrpc.Backend // nil: other methods are not called
	cli.Addresses
	conns     atomic.Int32
	onRequest atomic.Pointer[context.CancelFunc] // called at each request to the HTTP API
}

var errRefused = errors.New("refused")

func startRefuser(t *testing.T) *refuser {
	r := &refuser{}
	api := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if stop := r.onRequest.Load(); stop != nil {
			(*stop)()
		}
		http.Error(w, errRefused.Error(), http.StatusForbidden)
	}))
	api.Listener = countingListener{api.Listener, &r.conns}
	api.Start()
	t.Cleanup(api.Close)
	srv, err := localrpc.New(localrpc.Config{Backend: r})
	if err != nil {
		t.Fatal(err)
	}
	ln, err := localrpc.Listen(t.Context(), "127.0.0.1:0", false, localrpc.SocketOptions{})
	if err != nil {
		t.Fatal(err)
	}
	r.HTTP, r.RPC = api.Listener.Addr().String(), ln.Addr().String()
	var serving sync.WaitGroup
	serving.Go(func() { srv.Serve(t.Context(), countingListener{ln, &r.conns}) })
	t.Cleanup(serving.Wait)
	return r
}

func (r *refuser) Describe() *localrpc.Agent { return &localrpc.Agent{HTTP: []string{r.HTTP}} }

func (*refuser) Members(gossip.Kind) []serf.Member                        { return nil }
func (*refuser) Stats() map[string]map[string]string                      { return nil }
func (*refuser) Leave(context.Context) error                              { return errRefused }
func (*refuser) Join(context.Context, []string, gossip.Kind) (int, error) { return 0, errRefused }
func (*refuser) Monitor(string, bool) (*logs.Stream, error)               { return nil, errRefused }
func (*refuser) ForceLeave(context.Context, string, string, bool, gossip.Kind) error {
	return errRefused
}
func (*refuser) FireEvent(context.Context, string, string, *wire.UserEvent) error { return errRefused }
func (*refuser) VerifyEncryption(context.Context, bool) (*proof.Report, error) {
	return nil, errRefused
}

func (*refuser) Reload(context.Context, wire.ReloadRequest) (*wire.ReloadReport, error) {
	return nil, errRefused
}

func (*refuser) Keyring(context.Context, *wire.KeyringRequest) (*wire.KeyringResponses, error) {
	return nil, errRefused
}

func (*refuser) Encryption(context.Context, wire.EncryptionRequest) (*wire.EncryptionStatus, error) {
	return nil, errRefused
}

func (*refuser) OwnEncryption() *wire.EncryptionStatus { return &wire.EncryptionStatus{} }

type countingListener struct {
	net.Listener
	conns *atomic.Int32
}

func (l countingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.conns.Add(1)
	}
	return c, err
}
