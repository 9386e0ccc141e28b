package takeover

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/agent/config"
	"lictor/command/cli"
	"lictor/command/takeover/rehearsal"
	"lictor/rpc/wire"
)

// This file has the command "takeover". The command replaces no agent itself: it checks the cluster, tells the operator
// what to type on each machine, and waits until each replaced server votes again. It stores nothing, and reads the progress
// from the cluster, so it can be interrupted and run again.

var takeoverCommand = &cli.Command{
	Name:    "takeover",
	Summary: "Replace the agents of a running Consul cluster: clients, then servers",
	About: "Guides you through replacing the agents of a running Consul cluster with Lictor, in place, keeping their configuration and " +
		"data. First it reads a snapshot of the cluster, and lists what Lictor does not support and which differences in settings " +
		"programs would notice. Then it waits while you replace the clients, in any order. With auto_config, the clients come last. " +
		"Then it tells you which server to replace next and what to run there, and waits until that server votes and has the same state " +
		"as the others. It picks a server only if the others keep their quorum without it, or warns you that the cluster will be down. " +
		"Until you finish the takeover, you can roll back with -back.\n" +
		"The command connects to the HTTP API of any agent in the cluster. With access control, it needs a token with the " +
		"global-management policy. If it is interrupted, run it again to continue.\n" +
		"The exit status is 0 if everything is done, 2 if something blocks the takeover, and 1 after an error.",
	Details: "-rehearse sends only GET requests, four at a time, to one datacenter. It compares all keys, nodes, services, checks, " +
		"sessions, prepared queries and ACL objects, some filters, some anonymous requests, and the agents' settings. It also " +
		"tests the CA. The cluster can stay in use: objects that keep changing are counted separately. The command prints up to 20 " +
		"differences of each kind, or all with -json, and no secrets. The exit status is 2 if there are differences.\n\n" +
		"The rehearsal asks the other agents for their settings at their gossip addresses, on the same API port. It sends the " +
		"token only to servers, and only over HTTPS. On Linux, run it as root or as the agent's user, so that it can read the " +
		"files of this machine's agent. It needs free memory of about 4 KiB for each object, plus three times the size of the state.",
	Example: "takeover -rehearse\ntakeover\ntakeover -check backup.snap\ntakeover -back",
	Reaches: cli.TheAPI,
	Define: func(fs *flag.FlagSet) cli.Action {
		t := &takeover{}
		fs.StringVar(&t.snapshotFile, "check", "",
			"Only read this Consul snapshot `file`, and report what Lictor does not support. Does not need an agent.")
		fs.StringVar(&t.configDir, "config-dir", "", "Also read the servers' configuration in this `folder`, and report what would "+
			"block the takeover.")
		fs.Func("accept", "Continue even if the setting with this `key` differs. May be given several times.", func(keys string) error {
			t.options.Accept = append(t.options.Accept, strings.Split(keys, ",")...)
			return nil
		})
		rehearse := fs.Bool("rehearse", false,
			"Only show whether Lictor would return the same responses: restore a snapshot of the cluster on this machine, and compare.")
		fs.BoolVar(&t.rollback, "back", false, "Roll back to Consul, one server at a time.")
		fs.BoolVar(&t.serversFirst, "servers-first", false,
			"Do not wait for the clients. Requests through Consul clients can fail while a server stops.")
		fs.BoolVar(&t.yes, "yes", false, "Finish the takeover without asking when all servers run Lictor.")
		fs.BoolVar(&t.json, "json", false,
			"Print only the servers and their progress, as JSON, and change nothing. With -rehearse: print its result as JSON.")
		return func(in *cli.Invocation) int {
			t.in, t.installedAsConsul = in, replacesConsulBinary()
			hasOtherMode := t.snapshotFile != "" || t.rollback
			if *rehearse && hasOtherMode {
				return in.Misuse("-rehearse cannot be used with -check or -back")
			}
			if t.configDir != "" {
				var err error
				if t.options.Servers, err = config.LoadPaths([]string{t.configDir}, ""); err != nil {
					return in.Fail("Lictor cannot use this configuration: %s", err)
				}
			}
			if t.snapshotFile != "" {
				f, err := in.OpenInput(t.snapshotFile)
				if err != nil {
					return in.Fail("Error opening the snapshot: %s", err)
				}
				defer f.Close()
				return t.checkFile(f)
			}
			c := in.API()
			t.c = c
			t.servers = func() ([]takeoverServer, error) { return serversOf(c) }
			t.clients = func() ([]takeoverClient, error) { return clientsOf(c) }
			if *rehearse {
				return t.rehearse(in.Ctx)
			}
			return t.run(in.Ctx)
		}
	},
}

// takeover is one run of the command.
type takeover struct {
	snapshotFile string // -check
	configDir    string
	rollback     bool // -back
	yes, json    bool
	serversFirst bool
	options      rehearsal.Options

	installedAsConsul bool // now or soon, on this machine, and so probably on the others; see instructions.go

	// These decide whether the clients or the servers come first; see order.go.
	usesAutoConfig      bool
	knowsServerSettings bool

	// The "cleanup" is Autopilot's removal of dead servers; see cleanup.go.
	keepCleanupOff     bool // this run has found the cleanup off while all servers ran Consul, and so does not turn it on
	cleanupReminderDue bool // the cleanup may be off, and the operator has not been told how to turn it on

	in      *cli.Invocation
	c       *cli.HTTPClient
	servers func() ([]takeoverServer, error) // asks which servers there are, and how far each one is
	clients func() ([]takeoverClient, error)
}

func (t *takeover) say(format string, args ...any) {
	t.in.UI.Output(cli.EscapeText(fmt.Sprintf(format, args...)))
}

// explain adds to a "permission denied" error which token the command needs.
func (t *takeover) explain(err error) error {
	if status, _ := errors.AsType[api.StatusError](err); wire.Error(status.Body).Is(wire.ErrPermissionDenied) {
		return fmt.Errorf("%w\nThe token must have the global-management policy", t.c.Explain(err))
	}
	return err
}

// run guides the takeover or, with -back, the rollback, from wherever the cluster is now. It returns the exit status.
func (t *takeover) run(ctx context.Context) int {
	servers, err := t.servers()
	if err != nil {
		return t.in.Fail("Error listing the cluster's servers: %s", t.explain(err))
	}
	if t.json {
		return t.in.PrintJSON(servers, 2)
	}
	cannotRollBack := t.rollback && t.leaderRefusesRollback(servers)
	if cannotRollBack || t.hasEnded(ctx, servers) {
		if t.rollback {
			t.in.Fail("This cluster is committed to Lictor: its servers cannot roll back to Consul. To return through a snapshot, see " +
				"guides/rollback.md#if-the-takeover-is-finished in the manual.")
			return 2
		}
		t.say("This cluster runs Lictor. There is nothing to take over.")
		return 0
	}
	if t.rollback {
		servers = t.awaitTags(ctx, servers)
		if err := cmp.Or(ctx.Err(), t.checkLogs(servers)); err != nil {
			return t.reportStop(err)
		}
	}
	t.findAutoConfig()
	allRunConsul := !slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.Lictor })
	// Before the first server is replaced, check the releases, the data and the settings, and wait for the clients. A run that
	// resumes a takeover skips this.
	if allRunConsul && !t.rollback {
		if code := t.preflight(ctx, servers); code != 0 {
			return code
		}
		if !t.serversFirst && !t.usesAutoConfig {
			if servers, err = t.awaitClients(ctx, servers); err != nil {
				return t.reportStop(err)
			}
		}
	}
	defer t.remindOfCleanup()
	if next, _ := t.nextServer(servers); next == nil && !t.rollback { // no server will stop, so Autopilot can stay as it is
		conf, err := t.c.Operator().AutopilotGetConfiguration(nil)
		t.cleanupReminderDue = err == nil && !conf.CleanupDeadServers
		return t.finish(servers)
	}
	t.tellOrder()
	// Autopilot must not remove the servers that are stopped for their replacement; see cleanup.go.
	if err := t.suspendCleanup(allRunConsul); err != nil {
		return t.in.Fail("Error changing the Autopilot configuration: %s", err)
	}
	return t.replaceServers(ctx, servers)
}

// preflight checks the releases of the servers, their data, and the settings of all agents. It returns the exit status, or 0 to go on.
func (t *takeover) preflight(ctx context.Context, servers []takeoverServer) int {
	if err := checkVersions(servers); err != nil {
		t.in.Fail("%s. Nothing was changed.", err)
		return 2
	}
	saved, err := rehearsal.Save(ctx, rehearsal.API(t.c.RawAPI()))
	if err != nil {
		return t.in.Fail("Error saving a snapshot of the cluster: %s", t.explain(err))
	}
	_, code := t.examine(saved)
	saved.Close()
	if code != 0 {
		return code
	}
	return t.checkCluster(ctx)
}

// reportStop says why the command does not go on, and returns its exit status.
func (t *takeover) reportStop(err error) int {
	if errors.Is(err, context.Canceled) {
		return t.in.Fail("\nInterrupted. The cluster keeps working. To continue, run the same command again.")
	}
	t.in.Fail("%s", err)
	return 2
}
