// Package command implements Lictor's command line. A subcommand is a value of type command: it
// reads its flags, makes one call and prints the answer. command.Run and invocation do what all of
// them need: they count the arguments, connect, explain errors and close the connection. Outputs and
// exit codes are those of Consul's command line, so that existing scripts work.
//
// Commands that operate an agent, such as members and join, use invocation.agent. It reaches the
// agent over its local RPC (127.0.0.1:8400) or over its HTTP API; see target for the choice between
// the two. Commands that read and write the cluster's data, such as kv and catalog, always use the
// HTTP API (127.0.0.1:8500); see invocation.api.
//
// Other users of the machine can read a command's arguments in the process list. Every secret
// can therefore also be given in a file, on the standard input or in the environment.
package command

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/hashicorp/cli"
)

// consul is the name of a link to this program, or of a copy, that replaces Consul.
const consul = "consul"

// asConsul reports whether this program was called as consul. Its outputs and file names are
// then the ones that scripts for Consul expect.
var asConsul = calledAs(os.Args[0]) == consul

// program and product are the names that help texts, completions and messages use.
var program, product = names(asConsul)

func names(asConsul bool) (program, product string) {
	if asConsul {
		return consul, "Consul"
	}
	return "lictor", "Lictor"
}

// calledAs returns the name of the program at path, without the ending .exe.
func calledAs(path string) string {
	name := strings.ToLower(filepath.Base(path))
	return strings.TrimSuffix(name, ".exe")
}

// environment is the part of the process that commands may use. Tests replace it.
type environment struct {
	ctx    context.Context
	ui     cli.Ui
	stdin  io.Reader
	stdout io.Writer
	stderr io.Writer
	getenv func(string) string
	dial   func(context.Context, target) (agentClient, error)
	usual  addresses

	// endedBy is the signal that has ended the command, or 0. Main ends the process in the same way, if the command
	// still returns the exit status for it.
	endedBy syscall.Signal
}

// Main runs the command line args (without the program's name) and returns the exit status.
// It blocks until the command is done. The first interrupt or SIGTERM cancels the command, and
// a second one kills the process. The commands agent, lock and watch handle signals themselves.
// If a signal has ended the wait for a lock, Main does not return, but lets that signal end the process.
func Main(ctx context.Context, args []string) int {
	env := &environment{
		ctx: ctx,
		ui: &cli.ConcurrentUi{Ui: &cli.BasicUi{
			Reader: os.Stdin, Writer: os.Stdout, ErrorWriter: os.Stderr,
		}},
		stdin:  os.Stdin,
		stdout: os.Stdout,
		stderr: os.Stderr,
		getenv: os.Getenv,
		dial:   dial,
		usual:  addresses{rpc: defaultRPCAddr, http: defaultHTTPAddr},
	}
	status := run(env, args, os.Stdout, os.Stderr)
	if s := env.endedBy; s != 0 && status == 128+int(s) { // else something has failed after the signal
		dieOf(s)
	}
	return status
}

func run(env *environment, args []string, stdout, stderr io.Writer) int {
	env.ui = calmUI{env.ui}
	args = helpArgs(args)
	if len(args) > 0 && (args[0] == "-v" || args[0] == "-version" || args[0] == "--version") {
		args = append([]string{"version"}, args[1:]...)
	}
	c := cli.NewCLI(program, "")
	c.Args = args
	c.Commands = commands(env)
	for short, name := range shortNames {
		c.Commands[short] = c.Commands[name]
		c.HiddenCommands = append(c.HiddenCommands, short)
	}
	c.HelpFunc = overview
	c.HelpWriter = stdout
	c.ErrorWriter = stderr
	if len(args) > 0 && env.getenv("COMP_LINE") == "" { // a shell sets it to ask for completions
		switch first := args[0]; {
		case !strings.HasPrefix(first, "-") && c.Commands[first] == nil:
			fmt.Fprintln(stderr, unknownCommand("", first, slices.Collect(maps.Keys(c.Commands))))
			return 127
		case strings.HasPrefix(first, "-") && !slices.Contains(topFlags, strings.TrimLeft(first, "-")):
			fmt.Fprintf(stderr, "Flags come after the command, as in: %s agent -dev\nAll commands: %s help\n", program, program)
			return 127
		}
	}
	status, err := c.Run()
	if err != nil {
		fmt.Fprintf(stderr, "Error executing CLI: %s\n", err)
		status = cmp.Or(status, 1)
	}
	return status
}

// commands returns every subcommand by name.
func commands(env *environment) map[string]cli.CommandFactory {
	all := map[string]cli.CommandFactory{}
	for _, c := range append(aclCommands(),
		agentCommand, completionCommand, encryptionStatusCommand, eventCommand, forceLeaveCommand, infoCommand, joinCommand,
		keygenCommand, keyringCommand, leaveCommand, membersCommand, monitorCommand, reloadCommand,
		validateCommand, versionCommand,
		kvGetCommand, kvPutCommand, kvDeleteCommand, kvExportCommand, kvImportCommand,
		catalogDatacentersCommand, catalogNodesCommand, catalogServicesCommand,
		healthCommand, servicesRegisterCommand, servicesDeregisterCommand, maintCommand, rttCommand, watchCommand, lockCommand, debugCommand,
		raftListPeersCommand, raftRemovePeerCommand, raftTransferLeaderCommand,
		autopilotGetConfigCommand, autopilotSetConfigCommand, autopilotStateCommand, usageInstancesCommand,
		areaCreateCommand, areaDeleteCommand, areaJoinCommand, areaListCommand, areaMembersCommand, areaUpdateCommand,
		snapshotSaveCommand, snapshotListCommand, snapshotRestoreCommand, snapshotInspectCommand, snapshotDecodeCommand,
		secureCommand, takeoverCommand, evictCommand, encryptionVerifyCommand, encryptionReportCommand, encryptionKitCommand,
		authorityStatusCommand, authorityCreateCommand, authorityImportCommand, authorityRotateCommand, authorityRevokeCommand, joinTokenCreateCommand, joinTokenListCommand, joinTokenRevokeCommand,
		tlsCACreateCommand, tlsCertCreateCommand, tlsCertInspectCommand, tlsCertRenewCommand, tlsCheckCommand,
		loginCommand, logoutCommand,
	) {
		c := *c
		c.env = env
		all[c.name] = func() (cli.Command, error) { return &c, nil }
	}
	for name, synopsis := range groups {
		all[name] = func() (cli.Command, error) { return &group{env, name, synopsis}, nil }
	}
	return all
}

// shortNames are other names of commands, which people try first. Help texts do not list them.
var shortNames = map[string]string{"tls inspect": "tls cert inspect"}

// otherNames maps names that people know from other programs to the command to suggest.
var otherNames = map[string]string{"kv ls": "kv get -keys", "kv list": "kv get -keys"}

// Features that Lictor does not have; see missingCommands.
const (
	serviceMesh = "service mesh"
	peering     = "peering between clusters"
)

// missingCommands maps each command of Consul that Lictor does not have to the missing feature
// that it belongs to, or to "" if it belongs to none.
var missingCommands = map[string]string{
	"config": serviceMesh, "connect": serviceMesh, "intention": serviceMesh, "troubleshoot": serviceMesh,
	"peering": peering, "services export": peering,
	"exec": "", "resource": "",
}

// topFlags are the flags that work without a command.
var topFlags = []string{"h", "help", "autocomplete-install", "autocomplete-uninstall"}

// groups are the commands that only have subcommands, with the synopsis of each.
var groups = map[string]string{
	"acl":                  "Control with tokens who may do what",
	"acl auth-method":      "Let people and programs log in with credentials of other systems",
	"acl binding-rule":     "Say which rights a login gives",
	"acl policy":           "Say in policies what tokens may do",
	"acl role":             "Give many tokens the same policies",
	"acl templated-policy": "Show the policies that need no rules of yours",
	"acl token":            "Make, change and delete tokens",
	"authority":            "Show or change the cluster's own certificate authority, or revoke certificates",
	"catalog":              "List datacenters, nodes and services",
	"encryption":           "Show and test how the cluster's traffic is encrypted",
	"join-token":           "Let new agents join the cluster with a token",
	"kv":                   "Read and write the key-value store",
	"operator":             "Manage the servers: Raft, Autopilot, network areas, usage",
	"operator area":        "Link datacenters in pairs, over the port of server RPC",
	"operator autopilot":   "Configure how failed servers are removed and new ones added",
	"operator raft":        "List and remove servers, and change the leader",
	"operator usage":       "Count the registered services",
	"services":             "Register services with an agent, or remove them",
	"snapshot":             "Save, restore and inspect the servers' state",
	"tls":                  "Make and check certificates",
	"tls ca":               "Make a certificate authority",
	"tls cert":             "Make, inspect and renew certificates",
}

// group is a command that only has subcommands. Without one it prints its help and fails.
type group struct {
	env            *environment
	name, synopsis string
}

func (g *group) Run(args []string) int {
	if len(args) == 0 {
		return cli.RunResultHelp
	}
	g.env.ui.Error(unknownCommand(g.name, args[0], slices.Collect(maps.Keys(commands(g.env)))))
	return 1
}

func (g *group) Synopsis() string { return g.synopsis }

func (g *group) Help() string {
	return "Usage: " + program + " " + g.name + " <subcommand> [options]\n\n  " + g.synopsis + "."
}

// untilSignal returns a context that ends at the first interrupt or SIGTERM. Their default
// handling is then restored, so that a second one kills the process.
func untilSignal(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	return ctx, stop
}
