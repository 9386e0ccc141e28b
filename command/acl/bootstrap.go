package acl

import (
	"cmp"
	"flag"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/command/cli"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

var aclBootstrapCommand = &cli.Command{
	Name:    "acl bootstrap",
	Args:    "[FILE]",
	Summary: "Create the first management token",
	About: "Creates the first token in a cluster with access control enabled. The token has the global-management policy, " +
		"which grants all permissions. This works only once. If you lose all tokens with that policy, run the command with " +
		"-reset as root on the leader's machine.\n" +
		"If you specify FILE, its content becomes the token's secret and must be a UUID. Use - for standard input.",
	Example:    "acl bootstrap -token-sink-file=management-token",
	Reaches:    cli.TheServers,
	Positional: complete.PredictFiles("*"),
	Takes:      cli.AtMost(1, "0 or 1"),
	Define: func(fs *flag.FlagSet) cli.Action {
		out := aclFormatFlags(fs)
		out.registerSink(fs)
		reset := fs.Bool("reset", false,
			"Create a new management token if all others are lost. Run this as root on the leader's machine. The command "+
				"lists the old tokens, which remain valid.")
		return func(in *cli.Invocation) int {
			secret := ""
			if len(in.Args) == 1 {
				var err error
				if secret, err = readSecretFile(in, in.Args[0]); err != nil {
					return in.Fail("Error reading the token's secret: %s", err)
				}
			}
			if *reset {
				return bootstrapAgain(in, secret, out)
			}
			return bootstrap(in, secret, out)
		}
	},
}

// readSecretFile returns the content of a file. The name - means standard input.
func readSecretFile(in *cli.Invocation, name string) (string, error) {
	if name == "-" {
		return cli.SecretArgument(in, name)
	}
	return cli.ReadSecret(name)
}

// bootstrap makes the first management token, and prints it. If secret is "", the servers choose the secret.
func bootstrap(in *cli.Invocation, secret string, out *aclFormat) int {
	t, _, err := in.API().ACL().BootstrapWithToken(secret)
	if cli.IsKind(err, wire.ErrBootstrapped) {
		return in.Fail("Failed ACL bootstrapping: %s\n"+
			"If every management token is lost, run this command with -reset as root on the leader's machine.",
			cli.AsExplained(err))
	}
	if err != nil {
		return in.Fail("Failed ACL bootstrapping: %s", err)
	}
	status := aclTokens().printNew(in, out, t)
	if out.format == "pretty" && status == 0 {
		in.UI.Error(afterBootstrap(out.sink))
	}
	return status
}

// bootstrapAgain makes another management token, and lists the old ones.
func bootstrapAgain(in *cli.Invocation, secret string, out *aclFormat) int {
	body := struct {
		BootstrapSecret string
		Reset           bool
	}{BootstrapSecret: secret, Reset: true}
	var t api.ACLToken
	if _, err := in.API().Raw().Write("/v1/acl/bootstrap", body, &t, nil); err != nil {
		return in.Fail("Error creating another management token: %s", cli.AsExplained(err))
	}
	withNewToken := &api.QueryOptions{Token: t.SecretID} // printNew may overwrite the secret, to hide it
	status := aclTokens().printNew(in, out, &t)
	managementTokens, _, err := in.API().ACL().TokenListFiltered(api.ACLTokenFilterOptions{Policy: wire.ACLManagementPolicy}, withNewToken)
	if err != nil {
		return in.Fail("Error listing the old management tokens: %s", cli.AsExplained(err))
	}
	rows := [][]string{}
	for _, o := range managementTokens {
		if o.AccessorID != t.AccessorID {
			rows = append(rows, []string{o.AccessorID, o.CreateTime.Format(time.DateOnly), o.Description})
		}
	}
	if len(rows) > 0 {
		in.UI.Error("These tokens also have all permissions. Delete any that nobody needs (" + cli.Program +
			" acl token delete -accessor-id=ID):\n" + cli.Table(rows))
	}
	return status
}

// afterBootstrap returns the text that says what to do next. The text must not contain a label of the token's output, such
// as "SecretID", because scripts search for the labels in standard output and standard error together. sink is the file
// that has the secret, or "".
func afterBootstrap(sink string) string {
	firstStep := "1. Write the secret to a file that only you can read, and use it:\n"
	if sink != "" {
		firstStep = "1. Use the token:\n"
	}
	return "This token has all permissions, so keep its secret in a safe place. Next:\n" + firstStep +
		"\texport LICTOR_HTTP_TOKEN_FILE=" + shell.Word(cmp.Or(sink, "FILE")) + "\n" +
		"2. Create a token for DNS, and give it to each agent that answers DNS:\n" +
		"\t" + cli.Program + " acl token create -description=DNS -templated-policy=builtin/dns -token-sink-file=dns.token\n" +
		"\t" + cli.Program + " acl set-agent-token dns @dns.token\n" +
		"3. Create tokens for people and programs, with your own policies:\n" +
		"\t" + cli.Program + " acl policy create -help\n" +
		"4. If an agent has no certificate from the cluster (see " + cli.Program + " authority members), give it a token for its node:\n" +
		"\t" + cli.Program + " acl token create -node-identity=NODE:DATACENTER -token-sink-file=FILE\n" +
		"\t" + cli.Program + " acl set-agent-token agent @FILE"
}
