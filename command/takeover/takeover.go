package takeover

import (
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
	About: "Guides you while you replace the agents of a running Consul cluster by Lictor, in place: " +
		"with their configuration and their data. " +
		"First it reads a snapshot of the cluster, says what Lictor would not serve, and names the settings that programs would notice. " +
		"Then it waits while you replace the clients, in any order. With auto_config, the clients come last. " +
		"Then it names the next server, and what to type there, and waits until that server votes and has the same state as the others. " +
		"It names a server only if the others keep their quorum without it, or says that the cluster will be down. " +
		"Until the end, -back guides the other way.\n" +
		"It talks to the HTTP API of any agent of the cluster. With access control it needs a token with the policy global-management. " +
		"If it is interrupted, the same command goes on from where the cluster is.\n" +
		"The exit status is 0 if all is done, 2 if something is in the way, and 1 after an error.",
	Details: "-rehearse sends only GET requests, four at a time, to one datacenter. It compares all keys, nodes, services, checks, " +
		"sessions, prepared queries and ACL objects, some filters, some answers without a token, and the settings of the " +
		"agents. It also tests the CA. The cluster may be in use: objects that keep changing are counted separately. The " +
		"command prints up to 20 differences of a kind, or all with -json, and no secrets. Differences give the exit status " +
		"2.\n\n" +
		"The rehearsal asks the other agents for their settings at their gossip addresses, on the same API port. It sends the " +
		"token only to servers, and only over HTTPS. On Linux, run it as root or as the agent's user, so that it can read the " +
		"files of this machine's agent. It needs free memory of about 4 KiB for each object, plus three times the size of the " +
		"state.",
	Example: "takeover -rehearse\ntakeover\ntakeover -check backup.snap\ntakeover -back",
	Reaches: cli.TheAPI,
	Define: func(fs *flag.FlagSet) cli.Action {
		t := &takeover{}
		fs.StringVar(&t.snapshotFile, "check", "",
			"Only read this snapshot `file` of Consul, and say what Lictor would not serve. Needs no agent.")
		fs.StringVar(&t.configDir, "config-dir", "", "Also read the servers' configuration in this `folder`, and say what would stop it.")
		fs.Func("accept", "Go on although the setting with this `key` differs. May be given several times.", func(keys string) error {
			t.options.Accept = append(t.options.Accept, strings.Split(keys, ",")...)
			return nil
		})
		rehearse := fs.Bool("rehearse", false,
			"Only show whether Lictor would give the same answers: restore a snapshot of the cluster on this machine, and compare.")
		fs.BoolVar(&t.rollback, "back", false, "Roll back to Consul, server by server.")
		fs.BoolVar(&t.serversFirst, "servers-first", false,
			"Do not wait for the clients. Requests through clients of Consul can fail while a server stops.")
		fs.BoolVar(&t.yes, "yes", false, "End the takeover without asking when all servers run Lictor.")
		fs.BoolVar(&t.json, "json", false,
			"Print only the servers and how far each one is, as JSON, and change nothing. With -rehearse: print its result as JSON.")
		return func(in *cli.Invocation) int {
			t.in, t.installedAsConsul = in, isInstalledAsConsul()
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

	installedAsConsul bool // on this machine, and so probably on the others; see instructions.go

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
		return fmt.Errorf("%w\nThe token must have the policy global-management", t.c.Explain(err))
	}
	return err
}

// run guides the takeover or, with -back, the rollback, from wherever the cluster is now. It returns the exit status.
func (t *takeover) run(ctx context.Context) int {
	servers, err := t.servers()
	if err != nil {
		return t.in.Fail("Error asking for the servers of the cluster: %s", t.explain(err))
	}
	if t.json {
		return t.in.PrintJSON(servers, 2)
	}
	cannotRollBack := t.rollback && t.leaderRefusesRollback(servers)
	if cannotRollBack || t.hasEnded(ctx, servers) {
		if t.rollback {
			t.in.Fail("This cluster stays with Lictor: its servers cannot roll back to Consul.")
			return 2
		}
		t.say("This cluster runs Lictor. There is nothing to take over.")
		return 0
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
		return t.in.Fail("Error changing the configuration of Autopilot: %s", err)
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
		return t.in.Fail("\nInterrupted. The cluster works as it is, and the same command goes on from there.")
	}
	t.in.Fail("%s", err)
	return 2
}
