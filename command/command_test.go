package command

import (
	"errors"
	"slices"
	"strings"
	"testing"

	hashicli "github.com/hashicorp/cli"
	"github.com/hashicorp/consul/api"

	"lictor/agent/httpapi/trust"
	"lictor/agent/localrpc"
	"lictor/command/acl"
	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/rpc/wire"
)

func threeMembers() []*api.AgentMember {
	return []*api.AgentMember{
		{Name: "web", Addr: "10.0.0.3", Port: 8301, Status: 4, Tags: map[string]string{"role": "node", "build": "0.1.0:abc", "vsn": "2", "dc": "dc1", "segment": ""}},
		{Name: "b-server", Addr: "10.0.0.2", Port: 8301, Status: 1, Tags: map[string]string{"role": "consul", "build": "1.21.4:lictor-0.2.0", "vsn": "2", "dc": "dc1", "segment": ""}},
		{Name: "a-client", Addr: "::1", Port: 8301, Status: 1, Tags: map[string]string{"role": "node", "build": "1.20.1:abc", "vsn": "2", "dc": "dc1"}},
	}
}

// printA and printB are the fingerprints of clitest.KeyA and clitest.KeyB.
const printA, printB = "373523012a3d695a", "f57f55edb7b41e1d"

func poolKeys() []*wire.KeyringResponse {
	return []*wire.KeyringResponse{
		{WAN: true, Datacenter: "dc1", Keys: map[string]int{clitest.KeyA: 1}, PrimaryKeys: map[string]int{clitest.KeyA: 1}, NumNodes: 1},
		{Datacenter: "dc1", Keys: map[string]int{clitest.KeyB: 2, clitest.KeyA: 3}, PrimaryKeys: map[string]int{clitest.KeyA: 3}, NumNodes: 3},
	}
}

// TestOutputs tests the exact output and exit status of commands, which scripts for Consul
// depend on.
func TestOutputs(t *testing.T) {
	boom := errors.New("Unexpected response code: 500 (boom)")
	tests := []struct {
		name   string
		args   string
		agent  *clitest.FakeAgent
		status int
		out    string // the whole standard output; "*" for any
		errOut string // part of the standard error; "" for none
		call   string // the call that must have been made
	}{
		{"members", "members", &clitest.FakeAgent{MemberList: threeMembers()}, 0,
			"Node      Address        Status  Type    Build         Protocol  DC   Partition  Segment\n" +
				"b-server  10.0.0.2:8301  alive   server  lictor-0.2.0  2         dc1  default    <all>\n" +
				"a-client  [::1]:8301     alive   client  1.20.1        2         dc1  default    <default>\n" +
				"web       10.0.0.3:8301  failed  client  lictor-0.1.0  2         dc1  default    <default>\n", "", "encryption"},
		{"members detailed", "members -detailed -status ^failed$", &clitest.FakeAgent{MemberList: threeMembers()}, 0,
			"Node  Address        Status  Tags\n" +
				"web   10.0.0.3:8301  failed  ap=default,build=0.1.0:abc,dc=dc1,role=node,segment=<default>,vsn=2\n", "", "encryption"},
		{"members, failed, and why", "members -status failed", &clitest.FakeAgent{MemberList: threeMembers(), Status: clitest.StatusWithRefusals()}, 0, "*",
			"web: gossip with 10.0.0.3 failed (2 times, last 1h0m0s ago): the peer's gossip is plaintext\\x1b[2J", "encryption"},
		{"members, and who is none", "members", &clitest.FakeAgent{MemberList: threeMembers(), Status: clitest.StatusWithRefusals()}, 0, "*",
			"10.0.0.30 (not a member): gossip with 10.0.0.30 failed (0 times, last 0s ago): another's", "encryption"},
		{"members, of another pool", "members", &clitest.FakeAgent{MemberList: threeMembers(), Status: clitest.StatusWithRefusals()}, 0, "*",
			"far (not in this list): rpc with 10.0.0.31 failed (0 times, last 5s ago): their CA", "encryption"},
		{"members, alive and refused", "members -status alive", &clitest.FakeAgent{MemberList: threeMembers(), Status: clitest.StatusWithRefusals()}, 0, "*",
			"b-server: rpc with 10.0.0.2 failed (1 time, last 59s ago): no certificate", "encryption"},
		{"members wan, extra arguments", "members -wan x y", &clitest.FakeAgent{MemberList: threeMembers()[1:2]}, 0, "*", "", "members wan"},
		{"members filter", "members -filter Name==web", &clitest.FakeAgent{MemberList: threeMembers()}, 0, "*", "", "encryption"},
		{"members filter by tag that one lacks", "members -filter Tags.segment==x", &clitest.FakeAgent{MemberList: threeMembers()}, 2, "", "", "members"},
		{"members filter by unknown field", "members -filter Nmae==web", &clitest.FakeAgent{}, 1, "", "-filter=Nmae==web is not a filter expression such as ", ""},
		{"members no match", "members -status left", &clitest.FakeAgent{MemberList: threeMembers()}, 2, "", "", "members"},
		{"members bad regexp", "members -status [", &clitest.FakeAgent{}, 1, "", "-status=[ is not a regular expression: ", ""},
		{"members bad filter", "members -filter ==", &clitest.FakeAgent{}, 1, "", "-filter=== is not a filter expression such as ", ""},
		{"members error", "members", &clitest.FakeAgent{Err: boom}, 1, "", "Error retrieving members: Unexpected response code: 500 (boom)", "members"},
		{"members, nobody there", "members", nil, 1, "", "Error connecting to the agent: nobody there", ""},

		{"join", "join a b", &clitest.FakeAgent{}, 0, "Successfully joined cluster by contacting 2 nodes.\n", "", "join b"},
		{"join wan", "join -wan a", &clitest.FakeAgent{}, 0, "Successfully joined cluster by contacting 1 nodes.\n", "", "join a wan"},
		{"join one of two", "join a x", &clitest.FakeAgent{BadJoin: "x"}, 0, "Successfully joined cluster by contacting 1 nodes.\n", "Error joining address 'x': no such host", "join a"},
		{"join none", "join x", &clitest.FakeAgent{BadJoin: "x"}, 1, "", "Error joining address 'x': no such host\nFailed to join any nodes.\n", ""},
		{"join nothing", "join", &clitest.FakeAgent{}, 1, "", "At least one address", ""},
		{"leave", "leave", &clitest.FakeAgent{}, 0, "Graceful leave complete\n", "", "leave"},
		{"leave error", "leave", &clitest.FakeAgent{Err: boom}, 1, "", "Error leaving: Unexpected", "leave"},
		{"leave with an argument", "leave x", &clitest.FakeAgent{}, 1, "", "Too many arguments", ""},
		{"force-leave", "force-leave n", &clitest.FakeAgent{}, 0, "", "", "force-leave n"},
		{"force-leave prune wan", "force-leave -prune -wan n", &clitest.FakeAgent{}, 0, "", "", "force-leave n prune wan"},
		{"force-leave unknown", "force-leave n", &clitest.FakeAgent{Err: errors.New("Unexpected response code: 500 (agent: No node found with name 'n')")}, 1, "", "500 (agent: No node found with name 'n')", "force-leave n"},
		{"force-leave nobody", "force-leave", &clitest.FakeAgent{}, 1, "", "single node name", ""},
		{"reload", "reload", &clitest.FakeAgent{}, 0, "Configuration reload triggered\n", "", "reload"},
		{"reload report", "reload -allow-lower-security", &clitest.FakeAgent{Report: &wire.ReloadReport{
			Changed: []string{"gossip LAN: ready -> sending", "log_level"}, RestartNeeded: []string{"ports.server"}, Warnings: []string{"careful"},
		}}, 0, "Configuration reload triggered\nChanged:\n    gossip LAN: ready -> sending\n    log_level\nNeeds a restart:\n    ports.server\nWarning:\n    careful\n", "", "reload lower"},
		{"reload error", "reload", &clitest.FakeAgent{Err: boom}, 1, "", "Error reloading: Unexpected", "reload"},
		{"info", "info", &clitest.FakeAgent{StatGroups: map[string]map[string]string{"serf_lan": {"members": "3", "failed": "1"}, "agent": {"checks": "0"}}}, 0,
			"agent:\n\tchecks = 0\nserf_lan:\n\tfailed = 1\n\tmembers = 3\n", "", "stats"},
		{"info error", "info", &clitest.FakeAgent{Err: boom}, 1, "", "Error querying agent: Unexpected", "stats"},

		{"monitor, the agent ends it", "monitor", &clitest.FakeAgent{Lines: []string{"one", "two"}, Err: localrpc.ErrStreamEnded}, 1, "\nThe agent ended the log stream: it has probably stopped.\none\ntwo\n", "", "monitor INFO"},
		{"monitor bad level", "monitor -log-level zz", &clitest.FakeAgent{Err: errors.New("Unexpected response code: 400 (Unknown log level: zz)")}, 1, "", "400 (Unknown log level: zz)", "monitor zz"},

		{"event", "event -name deploy", &clitest.FakeAgent{}, 0, "Event ID: e4a5f1b6-0000-4000-8000-000000000000\n", "", "event"},
		{"event without a name", "event", &clitest.FakeAgent{}, 1, "", "Event name must be specified", ""},
		{"event, two payloads", "event -name d a b", &clitest.FakeAgent{}, 1, "", "Too many command line arguments", ""},
		{"event bad filter", "event -name d -node [", &clitest.FakeAgent{}, 1, "", "Failed to compile node filter regexp", ""},
		{"event tag alone", "event -name d -tag x", &clitest.FakeAgent{}, 1, "", "tag filter without service", ""},
		{"event error", "event -name d", &clitest.FakeAgent{Err: boom}, 1, "", "Error firing event: Unexpected", "event"},

		{"keyring", "keyring", &clitest.FakeAgent{}, 1, "", "Specify one of -rotate, -list, -list-primary, -install, -use or -remove\nUsage: lictor keyring [options]\n", ""},
		{"keyring of a plaintext cluster", "keyring -list", &clitest.FakeAgent{Err: errors.New("Unexpected response code: 500 (2 errors occurred:\n\t* a: Keyring is empty (encryption not enabled))")}, 1, "==> Gathering installed encryption keys...\n", "error: gossip is not encrypted, so there are no keys", "keyring"},
		{"keyring of a partly encrypted cluster", "keyring -install k", &clitest.FakeAgent{Err: errors.New("Unexpected response code: 500 (1 error occurred:\n\t* dc1 (LAN) error: 1/3 nodes reported failure: c: Keyring is empty (encryption not enabled))")}, 1, "==> Installing new gossip encryption key...\n", "1/3 nodes reported failure", "keyring"},
		{"keyring two actions", "keyring -list -use x", &clitest.FakeAgent{}, 1, "", "Only a single action is allowed", ""},
		{"keyring relay factor", "keyring -list -relay-factor 6", &clitest.FakeAgent{}, 1, "", "Error parsing relay factor", ""},
		{"keyring relay factor below", "keyring -list -relay-factor -1", &clitest.FakeAgent{}, 1, "", "Error parsing relay factor", ""},
		{"keyring local-only", "keyring -use x -local-only", &clitest.FakeAgent{}, 1, "", "local-only can only be set for list requests", ""},
		{"keyring argument", "keyring -list x", &clitest.FakeAgent{}, 1, "", "Too many arguments", ""},
		{"keyring empty key", "keyring -install=", &clitest.FakeAgent{}, 1, "", "it is empty", ""},
		{"keyring empty flags", "keyring -install=k -use= -remove=", &clitest.FakeAgent{}, 0, "==> Installing new gossip encryption key...\n", "", "keyring"},
		{"keyring list with an empty flag", "keyring -list -install=", &clitest.FakeAgent{}, 0, "==> Gathering installed encryption keys...\n", "", "keyring"},
		{"keyring list", "keyring -list", &clitest.FakeAgent{Keys: poolKeys()}, 0,
			"==> Gathering installed encryption keys...\n\nWAN:\n  " + printA + " [1/1]\n\ndc1 (LAN):\n  " + printA + " [3/3]\n  " + printB + " [2/3]\n", "", "keyring"},
		{"keyring list with keys", "keyring -list -show-keys", &clitest.FakeAgent{Keys: poolKeys()}, 0,
			"==> Gathering installed encryption keys...\n\nWAN:\n  " + clitest.KeyA + " [1/1]\n\ndc1 (LAN):\n  " + clitest.KeyA + " [3/3]\n  " + clitest.KeyB + " [2/3]\n", "", "keyring"},
		{"keyring list primary", "keyring -list-primary -show-keys", &clitest.FakeAgent{Keys: poolKeys()}, 0,
			"==> Gathering installed primary encryption keys...\n\nWAN:\n  " + clitest.KeyA + " [1/1]\n\ndc1 (LAN):\n  " + clitest.KeyA + " [3/3]\n", "", "keyring"},
		{"keyring list with fingerprints", "keyring -list-primary -show-keys -fingerprints", &clitest.FakeAgent{Keys: poolKeys()[:1]}, 0,
			"==> Gathering installed primary encryption keys...\n\nWAN:\n  " + clitest.KeyA + " [1/1] " + printA + "\n", "", "keyring"},
		{"keyring list of some", "keyring -list", &clitest.FakeAgent{Keys: poolKeys()[:1], Err: boom}, 1,
			"==> Gathering installed encryption keys...\n\nWAN:\n  " + printA + " [1/1]\n", "error: Unexpected response code: 500 (boom)", "keyring"},
		{"keyring fingerprints of nothing", "keyring -use k -fingerprints", &clitest.FakeAgent{}, 1, "", "only be set for list", ""},
		{"keyring keys of nothing", "keyring -use k -show-keys", &clitest.FakeAgent{}, 1, "", "only be set for list", ""},
		{"keyring install", "keyring -install k", &clitest.FakeAgent{}, 0, "==> Installing new gossip encryption key...\n", "", "keyring"},
		{"keyring use", "keyring -use k", &clitest.FakeAgent{}, 0, "==> Changing primary gossip encryption key...\n", "", "keyring"},
		{"keyring remove", "keyring -remove k", &clitest.FakeAgent{}, 0, "==> Removing gossip encryption key...\n", "", "keyring"},
		{"keyring failure", "keyring -use k", &clitest.FakeAgent{Err: boom}, 1, "==> Changing primary gossip encryption key...\n", "error: Unexpected response code: 500 (boom)", "keyring"},

		{"version format", "version -format=zz", nil, 1, "", "Unknown format: zz", ""},
		{"keygen argument", "keygen x", nil, 1, "", "keygen takes no arguments", ""},
		{"validate nothing", "validate", nil, 1, "", "Must specify at least one config file or directory", ""},
		{"validate bad format", "validate -config-format toml x", nil, 1, "", "-config-format must be", ""},
		{"agent argument", "agent x", nil, 1, "", "Unexpected extra arguments", ""},
		{"completion unknown", "completion tcsh", nil, 1, "", "Unknown shell", ""},
		{"completion nothing", "completion", nil, 1, "", "Specify one shell", ""},

		{"no command", "", nil, 127, "", "Usage: lictor <command> [options] [arguments]\n\nRun an agent\n", ""},
		{"unknown command", "nope", nil, 127, "", "Unknown command \"nope\".\nAll commands: lictor help\n", ""},
		{"help topic", "connection", nil, 127, "", "Did you mean \"lictor help connection\"?\n", ""},
		{"misspelled command", "member -wan", nil, 127, "", "Unknown command \"member\". Did you mean \"lictor members\"?\n", ""},
		{"command without its group", "list-peers", nil, 127, "", "Did you mean \"lictor operator raft list-peers\"?\n", ""},
		{"command of several groups", "revoke", nil, 127, "", "Did you mean \"lictor authority revoke\" or \"lictor join-token revoke\"?\n", ""},
		{"a command of Consul", "peering list", nil, 127, "", "Lictor does not support Consul's \"peering\" command: it has no peering between clusters.\nAll commands: lictor help\n", ""},
		{"a command of Consul without a reason", "exec uptime", nil, 127, "", "Lictor does not support Consul's \"exec\" command.\nAll commands: lictor help\n", ""},
		{"a subcommand of Consul", "services export -name=web", nil, 1, "", "Lictor does not support Consul's \"services export\" command", ""},
		{"flag where a subcommand is missing", "services -http-addr=x", nil, 1, "", "\"lictor services\" needs a subcommand before the flags.\nAll commands: lictor help services\n", ""},
		{"flag without a command", "-dev", nil, 127, "", "Flags come after the command, as in: lictor agent -dev\n", ""},
		{"unknown subcommand", "tls nope", nil, 1, "", "Unknown command \"tls nope\".\nAll commands: lictor help tls\n", ""},
		{"name that other programs have", "kv ls app/", nil, 1, "", "Unknown command \"kv ls\". Did you mean \"lictor kv get -keys\"?\n", ""},
		{"misspelled subcommand", "operator raft lst-peers", nil, 1, "", "Did you mean \"lictor operator raft list-peers\"?\n", ""},
		{"group", "tls", nil, 1, "", "Usage: lictor tls <subcommand>", ""},
		{"group in a group", "tls cert", nil, 1, "", "Usage: lictor tls cert <subcommand>", ""},
		{"unknown flag", "members -x", nil, 1, "", "Unknown flag -x.\nUsage: lictor members [options]\nFlags and examples: lictor members -help\n", ""},
		{"misspelled flag", "agent -serber", nil, 1, "", "Unknown flag -serber. Did you mean -server?\n", ""},
		{"misspelled flag with two dashes", "members --detialed=true", nil, 1, "", "Unknown flag -detialed. Did you mean -detailed?\n", ""},
		{"beginning of a flag", "members -det", nil, 1, "", "Did you mean -detailed?\n", ""},
		{"flag without its value", "members -status", nil, 1, "", "-status needs a value: -status=<expression>\n", ""},
		{"secret to an unset variable", "acl token create -token-sink-file=", nil, 1, "", "-token-sink-file: the name is empty", ""},
		{"certificate to an unset variable", "tls cert renew -out= x", nil, 1, "", "-out: the name is empty", ""},
		{"bad number", "keyring -list -relay-factor=x", nil, 1, "", "-relay-factor takes a number, not \"x\"\n", ""},
		{"bad duration", "lock -timeout=5 p c", nil, 1, "", "-timeout takes a duration such as 10s, 5m or 30d, not \"5\"\n", ""},
		{"bad truth", "members -wan=maybe", nil, 1, "", "-wan takes true or false, not \"maybe\"\n", ""},
		{"flag behind an argument", "join 10.0.0.1 -wan", &clitest.FakeAgent{}, 1, "", "-wan must come before the other arguments\nUsage: lictor join [options] ADDRESS...\n", ""},
		{"an HTTP address for the local RPC", "members -rpc-addr http://a:1", &clitest.FakeAgent{}, 1, "", "use -http-addr", ""},
		{"flags of both kinds", "members -rpc-addr a:1 -http-addr b:1", &clitest.FakeAgent{}, 1, "", "use only one of them", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got := clitest.Run(t, tt.agent, nil, strings.Fields(tt.args)...)
			if got.Status != tt.status {
				t.Errorf("exit status %d, want %d", got.Status, tt.status)
			}
			if tt.out != "*" && got.Out != tt.out {
				t.Errorf("output is\n%q\nwant\n%q", got.Out, tt.out)
			}
			if tt.errOut == "" && got.ErrOut != "" || !strings.Contains(got.ErrOut, tt.errOut) {
				t.Errorf("standard error is\n%q\nwant\n%q", got.ErrOut, tt.errOut)
			}
			if tt.agent == nil {
				return
			}
			if tt.call == "" && len(tt.agent.Calls) > 0 || tt.call != "" && !slices.Contains(tt.agent.Calls, tt.call) {
				t.Errorf("the agent was asked %q, want %q", tt.agent.Calls, tt.call)
			}
			if tt.call != "" && !tt.agent.IsClosed {
				t.Error("the connection was not closed")
			}
		})
	}
}

func TestHelpOfEveryCommand(t *testing.T) {
	for name := range commands(&cli.Environment{UI: hashicli.NewMockUi()}) {
		for _, h := range []string{"-h", "-help", "--help"} {
			got := clitest.Run(t, nil, nil, append(strings.Fields(name), h)...)
			if got.Status != 0 || got.Out == "" || got.ErrOut != "" {
				t.Errorf("%s %s: status %d, output %q, errors %q", name, h, got.Status, got.Out, got.ErrOut)
			}
			if _, ok := groups[name]; !ok && !strings.Contains(got.Out, "Example\n\n  $ lictor "+name) {
				t.Errorf("%s %s shows no example", name, h)
			}
		}
	}
	for args, part := range map[string]string{
		"tls cert create -h": "(default 365)",
		"agent -h":           "\n\nAccepted, without effect\n\n  -grpc-port ",
		"members -h":         "\n\nFor -http-addr, -rpc-addr, -token and TLS, see: lictor help connection\n",
		"help agent":         "\n\nCommon options\n\n  -dev\n",
		"-h":                 "The manual: http://127.0.0.1:8500/ui/docs",
	} {
		if got := clitest.Run(t, nil, nil, strings.Fields(args)...); !strings.Contains(got.Out, part) {
			t.Errorf("%s does not say %q:\n%s", args, part, got.Out)
		}
	}
	for args, like := range map[string]string{
		"help": "-h", "--help": "-h", "help kv": "kv -h", "kv help": "kv -h", "help tls cert create": "tls cert create -h",
	} {
		got, want := clitest.Run(t, nil, nil, strings.Fields(args)...), clitest.Run(t, nil, nil, strings.Fields(like)...)
		if got.Status != 0 || got != want {
			t.Errorf("%s: %+v, which %s does not say: %+v", args, got, like, want)
		}
	}
}

func TestVersion(t *testing.T) {
	for _, args := range [][]string{{"version"}, {"-v"}, {"-version"}, {"--version"}} {
		got := clitest.Run(t, nil, nil, args...)
		lines := strings.Split(got.Out, "\n")
		if got.Status != 0 || len(lines) != 6 || !strings.HasPrefix(lines[0], "Lictor v") || !strings.Contains(lines[3], ", FIPS 140-3 mode ") ||
			!strings.HasPrefix(lines[1], "Build Date ") || !strings.HasPrefix(lines[2], "Protocol 2 spoken by default, understands 2 to 3 (") {
			t.Errorf("%v: %+v", args, got)
		}
	}
	got := clitest.Run(t, nil, nil, "version", "-format=json")
	if got.Status != 0 || !strings.HasPrefix(got.Out, "{\n   \"Version\": ") || !strings.Contains(got.Out, "\"RPC\": {\n      \"Default\": 2,") {
		t.Errorf("json: %+v", got)
	}
}

func TestKeyringFailureText(t *testing.T) {
	if err := trust.KeyringErrors(poolKeys(), cli.Escape); err != nil {
		t.Errorf("no failure, but %v", err)
	}
	err := trust.KeyringErrors([]*wire.KeyringResponse{
		{WAN: true, Error: "2/2 nodes reported failure", Messages: map[string]string{"b": "no\x1b", "a": "no"}},
		{Datacenter: "dc1"},
	}, cli.Escape)
	want := "3 errors occurred:\n\t* WAN error: 2/2 nodes reported failure\n\t* a: no\n\t* b: no\\x1b"
	if err == nil || err.Error() != want {
		t.Errorf("error is %q, want %q", err, want)
	}
}

func TestOverviewHasEveryCommandOnce(t *testing.T) {
	got := clitest.Run(t, nil, nil, "help")
	for name := range commands(&cli.Environment{UI: hashicli.NewMockUi()}) {
		if !strings.Contains(name, " ") && strings.Count(got.Out, "\n    "+name+" ") != 1 {
			t.Errorf("%q is not there once:\n%s", name, got.Out)
		}
	}
	if strings.Contains(got.Out, "\nMore\n") {
		t.Errorf("a command has no part in overviewParts:\n%s", got.Out)
	}
}

// To complete a command, the shell runs the program with the incomplete command line in
// COMP_LINE.
func TestCompletionOfWordsThatAreNoCommand(t *testing.T) {
	t.Setenv("COMP_LINE", "lictor memb")
	got := clitest.Run(t, nil, map[string]string{"COMP_LINE": "lictor memb"}, "lictor", "memb", "lictor")
	if got.Status != 0 || got.ErrOut != "" {
		t.Errorf("%+v", got)
	}
}

// The tests of package acl check that each of its commands hides secrets on a terminal. They do not see other commands.
func TestOnlyACLCommandsShowSecrets(t *testing.T) {
	for name, create := range commands(&cli.Environment{}) {
		c, _ := create()
		isACL := slices.ContainsFunc(acl.Commands(), func(c *cli.Command) bool { return c.Name == name })
		if !isACL && strings.Contains(c.Help(), "\n  -show-secrets\n") {
			t.Errorf("%s has the flag -show-secrets: test it like acl.TestSecretsAreHiddenOnlyOnATerminal", name)
		}
	}
}
