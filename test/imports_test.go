//go:build lint

package test

import (
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// arrows says, for each package, which packages of ours it may import: imports
// point down only (main, command, agent, its parts, rpc and gossip, tlsutil).
// The first prefix that fits a package counts. A package that is not here may
// import none of ours. Every package may import those in internal/.
var arrows = []struct {
	pkg string
	may []string
	why string
}{
	{"lictor/tlsutil", nil, "it is at the bottom"},
	{"lictor/version", nil, "it is a fact, not a part"},
	{"lictor/internal", nil, "small things know nothing of the parts that use them"},
	{"lictor/rpc/wire", nil, "types as they are on the wire know nothing"},
	{"lictor/rpc/internal", []string{"lictor/rpc", "lictor/tlsutil"}, "both ends use it"},
	{"lictor/rpc/internal/rpctest", []string{"lictor/rpc", "lictor/test/harness/memnet", "lictor/tlsutil"}, "only tests use it"},
	{"lictor/rpc/server", []string{"lictor/rpc", "lictor/tlsutil"}, "it serves a table of methods, and knows no method"},
	{"lictor/rpc/client", []string{"lictor/rpc", "lictor/tlsutil"}, "it calls servers, and does not know where their addresses come from"},
	{"lictor/rpc/probe", []string{"lictor/rpc", "lictor/tlsutil"}, "it tests a port, whoever asks"},
	{"lictor/rpc/subscribe", []string{"lictor/rpc"}, "it is one protocol of the RPC port"},
	{"lictor/rpc", []string{"lictor/tlsutil", "lictor/version"}, "rpc knows nothing of the agent and nothing of gossip"},
	{"lictor/gossip", []string{"lictor/tlsutil", "lictor/version"}, "gossip knows nothing of the agent and nothing of rpc"},
	{"lictor/agent/telemetry/logs", nil, "a log serves everyone"},
	{"lictor/agent/telemetry/audit", []string{"lictor/agent/telemetry/logs", "lictor/rpc/wire"}, "it writes down requests, whoever serves them"},
	{"lictor/agent/telemetry/checkup", []string{"lictor/agent/acl/tokens", "lictor/agent/members", "lictor/agent/services/registry", "lictor/agent/telemetry/health", "lictor/gossip", "lictor/rpc", "lictor/tlsutil", "lictor/version"}, "it looks at parts of the agent, never at the agent"},
	{"lictor/agent/telemetry/health", []string{"lictor/rpc/wire"}, "its rules need no clock, network or disk"},
	{"lictor/internal/apijson", []string{"lictor/rpc/wire"}, "how an object is written depends on the object alone"},
	{"lictor/agent/acl", []string{"lictor/rpc/wire"}, "a decision depends on the token and its rules alone"},
	{"lictor/agent/acl/guard", []string{"lictor/agent/acl", "lictor/agent/config", "lictor/agent/members", "lictor/agent/telemetry/audit", "lictor/rpc"}, "it says what a token permits, and does not know who asks"},
	{"lictor/agent/acl/tokens", []string{"lictor/agent/acl", "lictor/rpc/wire"}, "it keeps tokens, and does not know who shows them"},
	{"lictor/rpc/wire/filter", []string{"lictor/rpc/wire"}, "an expression is applied to values of any type"},
	{"lictor/rpc/wire/redact", []string{"lictor/rpc/wire"}, "a secret looks the same, whoever has sent it"},
	{"lictor/rpc/wire/releases", []string{"lictor/rpc/wire"}, "it is a table about the types on the wire"},
	{"lictor/rpc/wire/parselimit", nil, "a text is too deep or not, whoever has sent it"},
	{"lictor/agent/httpapi/views", []string{"lictor/rpc"}, "it follows servers, and does not know who waits"},
	{"lictor/agent/httpapi/listener", []string{"lictor/agent/telemetry/audit", "lictor/rpc", "lictor/tlsutil"}, "it owns connections, and knows no route"},
	{"lictor/agent/httpapi/sockets", []string{"lictor/agent/dns", "lictor/agent/httpapi/listener", "lictor/agent/localrpc", "lictor/rpc/wire", "lictor/tlsutil"}, "it binds sockets, and does not know what is served on them"},
	{"lictor/agent/httpapi/reads", []string{"lictor/rpc"}, "it shares answers, and does not know how they are fetched"},
	{"lictor/agent/acl/issuer", []string{"lictor/rpc/wire/parselimit", "lictor/tlsutil"}, "a third party is asked for its keys, whoever trusts it"},
	{"lictor/agent/acl/introtoken", []string{"lictor/rpc/wire", "lictor/agent/acl/issuer", "lictor/tlsutil"}, "a token is valid or not, whoever asks"},
	{"lictor/agent/acl/login", []string{"lictor/agent/acl", "lictor/agent/config/decode", "lictor/rpc/wire/filter", "lictor/agent/acl/issuer", "lictor/rpc/wire", "lictor/tlsutil"}, "who somebody is does not depend on who asks"},
	{"lictor/agent/config", []string{"lictor/rpc/wire/parselimit", "lictor/agent/dns", "lictor/agent/telemetry/audit", "lictor/agent/telemetry/logs", "lictor/agent/services/checks", "lictor/agent/acl/introtoken", "lictor/agent/acl/issuer", "lictor/agent/services/registry", "lictor/agent/services/watches", "lictor/tlsutil", "lictor/version"}, "the configuration starts nothing"},
	{"lictor/agent/config/discover", []string{"lictor/agent/config/awsapi", "lictor/agent/config/discover"}, "a cloud is asked for addresses, whoever joins them"},
	{"lictor/agent/config/autoreload", []string{"lictor/agent/config", "lictor/tlsutil"}, "it watches files, and does not know what a reload does"},
	{"lictor/agent/config/awsapi", nil, "the settings of Amazon's tools are the same for all its services"},
	{"lictor/agent/server/state", []string{"lictor/agent/acl", "lictor/rpc/wire", "lictor/version"}, "a store knows nothing of who asks it"},
	{"lictor/agent/server/fsm", []string{"lictor/agent/acl", "lictor/agent/server/state", "lictor/rpc/wire"}, "what a log entry does depends on the store alone"},
	{"lictor/agent/server/fsm/oldformat", []string{"lictor/agent/acl", "lictor/agent/trust/roster", "lictor/agent/server/state", "lictor/rpc/wire"}, "it reads old data, and does not know who applies it"},
	{"lictor/agent/server/consensus", []string{"lictor/agent/server/fsm", "lictor/rpc"}, "it carries entries and does not know what they say"},
	{"lictor/agent/server/consensus/storage", nil, "it keeps the log and the snapshots, and knows nothing about elections and messages"},
	{"lictor/agent/server/snapshots/archive", []string{"lictor/agent/server/fsm"}, "an archive holds what the state machine wrote"},
	{"lictor/agent/server/snapshots/backup", []string{"lictor/agent/config/awsapi", "lictor/agent/members", "lictor/agent/server/snapshots/archive", "lictor/agent/server/state", "lictor/rpc/wire"}, "it keeps archives, and does not know how they are made"},
	{"lictor/agent/server/call", []string{"lictor/agent/acl", "lictor/rpc/wire/filter", "lictor/agent/members", "lictor/agent/server/fsm", "lictor/agent/server/state", "lictor/rpc", "lictor/tlsutil"}, "it knows how a method is called, and no method"},
	{"lictor/agent/server/access/admission", []string{"lictor/agent/members", "lictor/rpc"}, "it compares the settings of servers, and does not know what they guard"},
	{"lictor/agent/server/access", []string{"lictor/agent/telemetry/health", "lictor/agent/acl", "lictor/agent/acl/login", "lictor/agent/members", "lictor/agent/server/call", "lictor/agent/server/fsm", "lictor/agent/server/state", "lictor/rpc"}, "what a caller may do does not depend on what he asks for"},
	{"lictor/agent/server/data", []string{"lictor/agent/acl", "lictor/agent/members", "lictor/agent/server/access", "lictor/agent/server/call", "lictor/agent/server/fsm", "lictor/agent/server/state", "lictor/rpc/wire/filter", "lictor/gossip", "lictor/rpc"}, "what users store does not depend on how the cluster is run"},
	{"lictor/agent/server/trust", []string{"lictor/agent/trust/roster", "lictor/agent/acl", "lictor/agent/trust/authority", "lictor/agent/encryption", "lictor/agent/members", "lictor/agent/server/access", "lictor/agent/server/call", "lictor/agent/server/fsm", "lictor/agent/server/state", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "who belongs to the cluster does not depend on what it stores"},
	{"lictor/agent/server/trust/certificates", []string{"lictor/agent/trust/roster", "lictor/agent/acl", "lictor/agent/members", "lictor/agent/server/call", "lictor/agent/server/fsm", "lictor/agent/trust/authority", "lictor/agent/trust/lifetimes", "lictor/agent/server/state", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "who gets a certificate does not depend on how the cluster changes"},
	{"lictor/agent/server/trust/reports", []string{"lictor/agent/acl", "lictor/agent/encryption", "lictor/agent/members", "lictor/agent/server/access", "lictor/agent/server/call", "lictor/agent/server/state", "lictor/agent/server/trust/secure/secureplan", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "it asks the agents, and does not know who waits for them"},
	{"lictor/agent/server/trust/ca", []string{"lictor/agent/acl", "lictor/agent/server/call", "lictor/agent/server/fsm", "lictor/agent/server/state", "lictor/agent/server/trust/certificates", "lictor/agent/server/trust/reports", "lictor/agent/server/trust/secure/secureplan", "lictor/agent/server/trust/statements", "lictor/agent/trust/authority", "lictor/agent/trust/roster", "lictor/gossip", "lictor/rpc/wire", "lictor/tlsutil"}, "it changes the CA, whoever asks for that"},
	{"lictor/agent/server/trust/evict", []string{"lictor/agent/acl", "lictor/agent/members", "lictor/agent/server/access", "lictor/agent/server/call", "lictor/agent/server/fsm", "lictor/agent/server/state", "lictor/agent/server/trust/ca", "lictor/agent/server/trust/certificates", "lictor/agent/server/trust/gossipkeys", "lictor/agent/server/trust/reports", "lictor/agent/server/trust/secure/secureplan", "lictor/agent/server/trust/statements", "lictor/agent/trust/roster", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "it reads the plan, and takes none of its steps"},
	{"lictor/agent/server/trust/secure", []string{"lictor/agent/acl", "lictor/agent/encryption", "lictor/agent/members", "lictor/agent/server/access", "lictor/agent/server/call", "lictor/agent/server/state", "lictor/agent/server/trust/ca", "lictor/agent/server/trust/certificates", "lictor/agent/server/trust/gossipkeys", "lictor/agent/server/trust/reports", "lictor/agent/server/trust/statements", "lictor/agent/trust/authority", "lictor/agent/trust/roster", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "it does not know how a machine is evicted"},
	{"lictor/agent/server/trust/secure/secureplan", []string{"lictor/agent/members", "lictor/agent/server/access", "lictor/agent/server/call", "lictor/agent/server/fsm", "lictor/agent/server/state", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "it keeps the plan, and does not know who follows it"},
	{"lictor/agent/server/trust/gossipkeys", []string{"lictor/agent/trust/roster", "lictor/agent/acl", "lictor/agent/members", "lictor/agent/server/access", "lictor/agent/server/call", "lictor/agent/server/trust/secure/secureplan", "lictor/agent/server/state", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "it changes keys, and does not know why"},
	{"lictor/agent/server/trust/statements", []string{"lictor/agent/acl", "lictor/agent/trust/authority", "lictor/agent/trust/enroll", "lictor/agent/trust/roster", "lictor/agent/server/call", "lictor/agent/server/trust", "lictor/agent/server/state", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "it says whom to trust, and does not know why that changes"},
	{"lictor/agent/server/cluster", []string{"lictor/agent/telemetry/health", "lictor/agent/acl", "lictor/agent/members", "lictor/agent/server/access", "lictor/agent/server/call", "lictor/agent/server/fsm", "lictor/agent/server/state", "lictor/agent/telemetry/logs", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "how the servers are linked does not depend on what they store"},
	{"lictor/agent/server/cluster/verification", []string{"lictor/agent/members", "lictor/agent/server/call", "lictor/agent/server/fsm", "lictor/rpc/wire", "lictor/version"}, "it compares digests, and does not know what the state means"},
	{"lictor/agent/server/leader", []string{"lictor/agent/telemetry/health", "lictor/agent/trust/roster", "lictor/agent/members", "lictor/agent/server/consensus", "lictor/agent/server/fsm", "lictor/agent/server/state", "lictor/gossip", "lictor/rpc", "lictor/version"}, "the leader's duties do not depend on who calls the servers"},
	{"lictor/agent/server/snapshots", []string{"lictor/agent/acl", "lictor/agent/server/access", "lictor/agent/server/call", "lictor/agent/server/consensus", "lictor/agent/server/fsm", "lictor/agent/server/state", "lictor/rpc"}, "a snapshot has the whole state, whatever it means"},
	{"lictor/agent/server/takeover", []string{"lictor/agent/acl", "lictor/agent/members", "lictor/agent/server/call", "lictor/agent/server/fsm", "lictor/agent/server/snapshots/archive", "lictor/agent/server/state", "lictor/rpc"}, "it goes away with the last cluster of another program"},
	{"lictor/agent/server/servertest", []string{"lictor/test/harness/expect", "lictor/test/harness/memnet", "lictor/agent/server", "lictor/agent/acl", "lictor/agent/members", "lictor/agent/trust/authority", "lictor/agent/trust/lifetimes", "lictor/agent/trust/roster", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "only tests use it"},
	{"lictor/agent/members/areas", []string{"lictor/agent/members", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "it links servers, and does not know who created the link"},
	{"lictor/agent/members/coordinates", []string{"lictor/gossip", "lictor/rpc/wire"}, "it sends a coordinate, and does not know who reads it"},
	{"lictor/agent/members/calleraddr", []string{"lictor/rpc"}, "it asks servers for an address, and does not know who announces it"},
	{"lictor/agent/members/announce", []string{"lictor/agent/members", "lictor/gossip"}, "it sets tags, and does not know where their content comes from"},
	{"lictor/agent/members/join", []string{"lictor/agent/members", "lictor/gossip"}, "it joins addresses, and does not know who has found them"},
	{"lictor/agent/members/forceleave", []string{"lictor/gossip", "lictor/rpc/wire"}, "it removes a member, and does not know who may ask for that"},
	{"lictor/agent/members", []string{"lictor/agent/telemetry/health", "lictor/rpc", "lictor/tlsutil", "lictor/version"}, "what a member announces does not depend on who reads it"},
	{"lictor/agent/encryption", []string{"lictor/agent/members", "lictor/rpc", "lictor/gossip", "lictor/tlsutil", "lictor/version"}, "a verdict depends on what agents say alone"},
	{"lictor/agent/trust/authority", []string{"lictor/rpc/wire", "lictor/tlsutil"}, "it makes certificates and does not know who asks for them"},
	{"lictor/agent/trust/lifetimes", nil, "a lifetime depends on the settings alone"},
	{"lictor/agent/trust/roster", []string{"lictor/rpc/wire", "lictor/tlsutil"}, "its rules need no clock, network or disk"},
	{"lictor/agent/trust/datadir", []string{"lictor/rpc/wire"}, "it guards a folder, whatever is in it"},
	{"lictor/agent/trust/enroll", []string{"lictor/agent/trust/roster", "lictor/agent/trust/authority", "lictor/agent/trust/lifetimes", "lictor/rpc", "lictor/tlsutil"}, "it gets an agent into its cluster before the agent starts"},
	{"lictor/agent/trust", []string{"lictor/agent/config/discover", "lictor/agent/members", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "it keeps an agent in its cluster, and does not know what the agent is for"},
	{"lictor/agent/server", []string{"lictor/agent/acl", "lictor/agent/encryption", "lictor/agent/trust/authority", "lictor/agent/trust/lifetimes", "lictor/agent/trust/roster", "lictor/agent/members", "lictor/agent/telemetry", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "it gets parts of the agent, never the agent"},
	{"lictor/agent/httpapi/trust/leaf", []string{"lictor/rpc/wire", "lictor/tlsutil"}, "it keeps certificates, and does not know who asks for them"},
	{"lictor/internal/refresh", []string{"lictor/rpc/wire"}, "an entry is kept and refreshed, whatever its query is"},
	{"lictor/internal/flight", nil, "callers share a call, whatever it does"},
	{"lictor/agent/config/decode", nil, "reading keys in any spelling needs no meaning"},
	{"lictor/agent/services/script", nil, "it runs a program, whoever asks"},
	{"lictor/agent/services/checks", []string{"lictor/agent/config/decode", "lictor/agent/services/script", "lictor/rpc/wire", "lictor/tlsutil"}, "a check knows its target and whom it tells"},
	{"lictor/agent/services/registry", []string{"lictor/agent/services/checks", "lictor/agent/config/decode", "lictor/rpc/wire"}, "what is registered here does not know who registers it"},
	{"lictor/agent/services/watches", []string{"lictor/agent/config/decode", "lictor/agent/services/script", "lictor/tlsutil"}, "a watch asks the API as any client does, in an agent or in a command"},
	{"lictor/agent/httpapi/inprocess", nil, "a handler is called, whatever it serves"},
	{"lictor/docs", nil, "it is text"},
	{"lictor/agent/ui", []string{"lictor/agent/acl", "lictor/agent/encryption", "lictor/docs", "lictor/agent/httpapi/inprocess", "lictor/rpc/wire", "lictor/tlsutil"}, "a page shows what the API gives to its visitor, and no more"},
	{"lictor/agent/dns", []string{"lictor/rpc"}, "it asks a source, and does not know whose"},
	{"lictor/agent/localrpc", []string{"lictor/agent/acl", "lictor/agent/telemetry/audit", "lictor/agent/telemetry/logs", "lictor/agent/members", "lictor/agent/encryption/proof", "lictor/rpc", "lictor/gossip", "lictor/tlsutil", "lictor/version"}, "it gets its few fields, never the agent"},
	{"lictor/agent/encryption/proof", []string{"lictor/agent/encryption", "lictor/agent/members", "lictor/rpc", "lictor/gossip", "lictor/tlsutil"}, "it judges what it sees from outside, and what agents say of themselves"},
	{"lictor/agent/encryption/status", []string{"lictor/agent/acl", "lictor/agent/encryption", "lictor/rpc"}, "it collects the status, and does not know who shows it"},
	{"lictor/agent/encryption/changes", []string{"lictor/agent/encryption", "lictor/agent/members", "lictor/gossip", "lictor/rpc", "lictor/tlsutil"}, "it judges new settings, and does not know where they come from"},
	{"lictor/agent/encryption/report", []string{"lictor/agent/encryption", "lictor/gossip", "lictor/rpc/wire", "lictor/tlsutil", "lictor/version"}, "it writes down what status and proof have found"},
	{"lictor/agent/httpapi/cache", []string{"lictor/agent/httpapi/reads", "lictor/rpc/wire"}, "it keeps answers, and does not know how they are fetched"},
	{"lictor/agent/httpapi/handler", []string{"lictor/agent/httpapi/cache", "lictor/agent/httpapi/listener", "lictor/agent/httpapi/reads", "lictor/agent/acl", "lictor/agent/config/decode", "lictor/agent/services/checks", "lictor/agent/services/script", "lictor/agent/telemetry/audit", "lictor/rpc"}, "what all handlers use knows no route and no subject"},
	{"lictor/agent/httpapi/data", []string{"lictor/agent/httpapi/handler", "lictor/agent/httpapi/cache", "lictor/agent/httpapi/listener", "lictor/agent/httpapi/reads", "lictor/agent/httpapi/views", "lictor/agent/acl", "lictor/agent/config/decode", "lictor/agent/telemetry/audit", "lictor/rpc/wire"}, "one subject knows neither another nor the table of routes"},
	{"lictor/agent/httpapi/access", []string{"lictor/agent/httpapi/handler", "lictor/agent/acl", "lictor/agent/config/decode", "lictor/rpc/wire"}, "one subject knows neither another nor the table of routes"},
	{"lictor/agent/httpapi/trust", []string{"lictor/agent/httpapi/handler", "lictor/agent/acl", "lictor/agent/config/decode", "lictor/agent/encryption/proof", "lictor/gossip", "lictor/rpc/wire", "lictor/tlsutil"}, "one subject knows neither another nor the table of routes"},
	{"lictor/agent/httpapi/cluster", []string{"lictor/agent/httpapi/handler", "lictor/agent/acl", "lictor/agent/telemetry/health", "lictor/gossip", "lictor/rpc/wire"}, "one subject knows neither another nor the table of routes"},
	{"lictor/agent/httpapi/local", []string{"lictor/agent/httpapi/handler", "lictor/agent/httpapi/reads", "lictor/agent/acl", "lictor/agent/services/checks", "lictor/agent/services/registry", "lictor/agent/telemetry/logs", "lictor/gossip", "lictor/rpc/wire", "lictor/version"}, "one subject knows neither another nor the table of routes"},
	{"lictor/agent/httpapi", []string{"lictor/agent/acl", "lictor/agent/encryption/proof", "lictor/agent/services/checks", "lictor/agent/telemetry/audit", "lictor/rpc", "lictor/tlsutil"}, "it gets its few fields, never the agent"},
	{"lictor/agent/telemetry", []string{"lictor/agent/config", "lictor/rpc/wire", "lictor/tlsutil", "lictor/version"}, "it sends metrics, and does not know who measures"},
	{"lictor/agent", []string{"lictor/agent", "lictor/rpc", "lictor/gossip", "lictor/tlsutil", "lictor/version"}, "it does not know who starts it"},
	{"lictor/command/cli", []string{"lictor/agent", "lictor/rpc", "lictor/gossip", "lictor/tlsutil"}, "what all commands share knows no command"},
	{"lictor/command/clitest", []string{"lictor/command/cli", "lictor/agent", "lictor/rpc", "lictor/gossip"}, "the tests of every subject import it"},
	{"lictor/command/agent/winservice", nil, "the service manager starts a process, whatever it does"},
	{"lictor/command/agent", belowCommands, "one subject does not know another"},
	{"lictor/command/container", []string{"lictor/agent/config"}, "the entry point of the image starts a command, and knows none"},
	{"lictor/command/data", belowCommands, "one subject does not know another"},
	{"lictor/command/acl", belowCommands, "one subject does not know another"},
	{"lictor/command/security", belowCommands, "one subject does not know another"},
	{"lictor/command/operator", belowCommands, "one subject does not know another"},
	{"lictor/command/takeover", belowCommands, "one subject does not know another"},
	{"lictor/command", []string{"lictor/version", "lictor/rpc/wire"}, "it is started by main"},
	{"lictor/test/harness/memnet", nil, "the tests of every package may use it"},
	{"lictor/test/harness/routetable", nil, "it says a second time what the product says"},
	{"lictor/test", []string{"lictor/test", "lictor/rpc", "lictor/gossip", "lictor/tlsutil", "lictor/agent", "lictor/command", "lictor/version"}, "tests may know everything"},
	{"lictor", []string{"lictor/command", "lictor/version"}, "main only wires"},
}

// belowCommands are the packages that a subject of the command line may import.
var belowCommands = []string{"lictor/command/cli", "lictor/agent", "lictor/rpc", "lictor/gossip", "lictor/tlsutil", "lictor/version"}

// unwanted are names that say nothing of what a package promises.
var unwanted = []string{"util", "utils", "common", "helpers", "types", "structs"}

func below(pkg, prefix string) bool { return pkg == prefix || strings.HasPrefix(pkg, prefix+"/") }

// Go ignores the replace line of our go.mod when another program imports our packages, and Raft does not compile without it.
func TestImportsOfOtherProgramsNeedNoReplace(t *testing.T) {
	t.Parallel()
	out, err := exec.Command("go", "list", "-deps", "lictor/gossip", "lictor/rpc/...", "lictor/tlsutil").CombinedOutput()
	if err != nil {
		t.Fatalf("go list: %v: %s", err, out)
	}
	if slices.Contains(strings.Fields(string(out)), "github.com/hashicorp/go-metrics/compat") {
		t.Error("gossip, rpc or tlsutil depends on go-metrics/compat, probably through Raft")
	}
}

func TestPackagesHaveAtMost40Files(t *testing.T) {
	t.Parallel()
	out, err := exec.Command("go", "list", "-f", "{{.Dir}}", "lictor/...").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	for line := range strings.Lines(string(out)) {
		dir := strings.TrimSpace(line)
		files, err := fs.Glob(os.DirFS(dir), "*.go")
		if err != nil {
			t.Fatal(err)
		}
		files = slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") })
		if len(files) > 40 {
			t.Errorf("%s has %d files besides its tests: merge those that do one job, or divide the package", dir, len(files))
		}
	}
}

func TestImportsPointDown(t *testing.T) {
	t.Parallel()
	type pkg struct {
		ImportPath string
		Standard   bool
		Imports    []string
	}
	out, err := exec.Command("go", "list", "-deps", "-json=ImportPath,Standard,Imports", "lictor/...").Output()
	if err != nil {
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			t.Fatalf("go list: %s", exit.Stderr)
		}
		t.Fatal(err)
	}
	ours := map[string]pkg{}
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		var p pkg
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		if below(p.ImportPath, "lictor") {
			ours[p.ImportPath] = p
		}
	}
	subfolders := map[string]map[string]bool{} // by the folder that they are in
	used := make([]bool, len(arrows))
	for path, p := range ours {
		for sub := path; strings.Contains(sub, "/") && path != "lictor/docs"; { // the manual is no part of the code
			folder := sub[:strings.LastIndex(sub, "/")]
			if subfolders[folder] == nil {
				subfolders[folder] = map[string]bool{}
			}
			subfolders[folder][sub] = true
			sub = folder
		}
		if slices.Contains(unwanted, path[strings.LastIndex(path, "/")+1:]) {
			t.Errorf("%s: a package has a sentence of its own; this name is none", path)
		}
		i := -1 // the row of the package, or of the nearest one above it
		for n, a := range arrows {
			if (a.pkg == path || a.pkg != "lictor" && below(path, a.pkg)) && (i < 0 || len(a.pkg) > len(arrows[i].pkg)) {
				i = n
			}
		}
		if i < 0 {
			t.Errorf("%s: say in arrows what it may import", path)
			continue
		}
		used[i] = true
		for _, imp := range p.Imports {
			if path == "lictor/agent" && strings.HasPrefix(imp, "lictor/agent/server/") {
				t.Errorf("%s imports %s: package server is the only door to the parts of a server", path, imp)
			}
			if !below(imp, "lictor") || below(imp, path) || below(imp, "lictor/internal") {
				continue
			}
			if !slices.ContainsFunc(arrows[i].may, func(may string) bool { return below(imp, may) }) {
				t.Errorf("%s imports %s: %s", path, imp, arrows[i].why)
			}
			if below(imp, "lictor/test") && !below(path, "lictor/test") && !strings.HasSuffix(path, "/servertest") && !strings.HasSuffix(path, "/rpctest") {
				t.Errorf("%s imports %s: product code never imports tests", path, imp)
			}
		}
	}
	for folder, in := range subfolders {
		if len(in) > 12 {
			t.Errorf("%s has %d folders, and nobody sees through more than a dozen: put together what belongs together", folder, len(in))
		}
	}
	for i, a := range arrows { // so that the list cannot rot
		if !used[i] {
			t.Errorf("%s does not exist any more", a.pkg)
		}
	}
}
