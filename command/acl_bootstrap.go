package command

import (
	"cmp"
	"flag"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/rpc/wire"
)

var aclBootstrapCommand = &command{
	name:     "acl bootstrap",
	args:     "[FILE]",
	synopsis: "Make the first token, which may do everything",
	about: "Makes the first token of a cluster whose access control is on. It has the policy global-management, so its holder may do everything. " +
		"This works once. If all tokens with this policy are lost, run it with -reset as root on the machine of the leader.\n" +
		"If you give a FILE, its content becomes the secret of the token. It must be a UUID. - means standard input.",
	example:    "acl bootstrap -token-sink-file=management-token",
	reaches:    theAPI,
	positional: complete.PredictFiles("*"),
	takes:      atMost(1, "0 or 1"),
	define: func(fs *flag.FlagSet) action {
		out := aclFormatFlags(fs)
		out.registerSink(fs)
		enterpriseFlags(fs)
		reset := fs.Bool("reset", false, "Make another such token, because all are lost. Run this as root on the machine of the leader. It lists the old ones, which are still valid.")
		return func(in *invocation) int {
			secret := ""
			if len(in.args) == 1 {
				var err error
				if secret, err = secretFile(in, in.args[0]); err != nil {
					return in.fail("Error reading the secret for the token: %s", err)
				}
			}
			if *reset {
				return bootstrapAgain(in, secret, out)
			}
			return bootstrap(in, secret, out)
		}
	},
}

// secretFile returns the content of a file. The name - means standard input.
func secretFile(in *invocation, name string) (string, error) {
	if name == "-" {
		return secretArgument(in, name)
	}
	return readSecret(name)
}

func bootstrap(in *invocation, secret string, out *aclFormat) int {
	t, _, err := in.api().ACL().BootstrapWithToken(secret)
	if isKind(err, wire.ErrBootstrapped) {
		return in.fail("Failed ACL bootstrapping: %s\nIf every management token is lost, run this command with -reset as root on the machine of the leader.", explained{err})
	}
	if err != nil {
		return in.fail("Failed ACL bootstrapping: %s", err)
	}
	status := aclTokens().printNew(in, out, t)
	if out.format == "pretty" && status == 0 {
		in.ui.Error(afterBootstrap(out.sink))
	}
	return status
}

// bootstrapAgain makes another management token, and lists the old ones.
func bootstrapAgain(in *invocation, secret string, out *aclFormat) int {
	body := struct {
		BootstrapSecret string
		Reset           bool
	}{secret, true}
	var t api.ACLToken
	if _, err := in.api().Raw().Write("/v1/acl/bootstrap", body, &t, nil); err != nil {
		return in.fail("Error making another management token: %s", explained{err})
	}
	status := aclTokens().printNew(in, out, &t)
	old, _, err := in.api().ACL().TokenListFiltered(api.ACLTokenFilterOptions{Policy: wire.ACLManagementPolicy}, &api.QueryOptions{Token: t.SecretID})
	if err != nil {
		return in.fail("Error listing the old management tokens: %s", explained{err})
	}
	rows := [][]string{}
	for _, o := range old {
		if o.AccessorID != t.AccessorID {
			rows = append(rows, []string{o.AccessorID, o.CreateTime.Format(time.DateOnly), o.Description})
		}
	}
	if len(rows) > 0 {
		in.ui.Error("These tokens may do everything, too. Delete those that nobody needs (" + program + " acl token delete -accessor-id=ID):\n" + table(rows))
	}
	return status
}

// afterBootstrap says what to do next. It must not contain the labels of the token's lines,
// because scripts search for them in the output and the errors together. sink is the file that
// has the secret, or "".
func afterBootstrap(sink string) string {
	use := "1. Write the secret to a file that only you can read, and use it:\n"
	if sink != "" {
		use = "1. Use it:\n"
	}
	return "The holder of this token may do everything: keep its secret in a safe place. Next:\n" + use +
		"\texport LICTOR_HTTP_TOKEN_FILE=" + wire.ShellWord(cmp.Or(sink, "FILE")) + "\n" +
		"2. Make a token for each agent, and give it to the agent:\n" +
		"\t" + program + " acl token create -node-identity=NODE:DATACENTER -token-sink-file=FILE\n" +
		"\t" + program + " acl set-agent-token agent @FILE\n" +
		"3. Let DNS and callers without a token find services:\n" +
		"\t" + program + " acl token update -accessor-id=anonymous -append-templated-policy=builtin/dns\n" +
		"4. Make tokens for people and programs, with policies of your own:\n" +
		"\t" + program + " acl policy create -help"
}

// agentTokens maps the types of tokens that an agent uses itself to the functions that set
// them.
var agentTokens = map[string]func(*api.Agent, string, *api.WriteOptions) (*api.WriteMeta, error){
	"default":                          (*api.Agent).UpdateDefaultACLToken,
	"agent":                            (*api.Agent).UpdateAgentACLToken,
	"recovery":                         (*api.Agent).UpdateAgentRecoveryACLToken,
	"replication":                      (*api.Agent).UpdateReplicationACLToken,
	"config_file_service_registration": (*api.Agent).UpdateConfigFileRegistrationToken,
	"dns":                              (*api.Agent).UpdateDNSToken,
}

var agentTokenTypes = slices.Sorted(maps.Keys(agentTokens))

var aclSetAgentTokenCommand = &command{
	name:     "acl set-agent-token",
	args:     "TYPE TOKEN",
	synopsis: "Give an agent a token that it uses itself",
	about: "Gives the agent a token for one purpose:\n" +
		"  default      requests without a token, and every purpose that has no token\n" +
		"  agent        the agent's own node in the catalog\n" +
		"  recovery     operating this agent while no server answers\n" +
		"  replication  copying tokens and policies from the primary datacenter\n" +
		"  dns          answers to DNS queries\n" +
		"  config_file_service_registration\n" +
		"               services and checks in configuration files\n" +
		"TOKEN is the secret of the token. Other users of this machine may see it in the process list: prefer @FILE, or - for standard input. An empty TOKEN removes it.",
	example:      "acl set-agent-token agent @agent-token",
	reaches:      theAPI,
	positional:   complete.PredictSet(agentTokenTypes...),
	changesAgent: true,
	takes:        anyNumber,
	define: func(fs *flag.FlagSet) action {
		enterpriseFlags(fs)
		return func(in *invocation) int {
			if len(in.args) != 2 {
				return in.misuse("Give a type and a token (expected 2 arguments, got %d)", len(in.args))
			}
			name := in.args[0]
			set, ok := agentTokens[name]
			if !ok {
				return in.misuse("Unknown token type: give one of %s", strings.Join(agentTokenTypes, ", "))
			}
			secret, err := secretArgument(in, in.args[1])
			if err != nil {
				return in.fail("Error reading the token: %s", err)
			}
			if _, err := set(in.api().Agent(), secret, nil); err != nil {
				return in.fail("Failed to set ACL token %q: %s", name, err)
			}
			return in.printf("ACL token %q set successfully", name)
		}
	},
}
