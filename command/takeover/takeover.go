package takeover

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"
	"golang.org/x/mod/semver"

	"lictor/agent/config"
	"lictor/agent/httpapi"
	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots/archive"
	"lictor/command/cli"
	"lictor/command/takeover/rehearsal"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/version"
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
		"Then it waits while you replace the clients, in any order. " +
		"Then it names the next server, and what to type there, and waits until that server votes and has the same state as the others. " +
		"Until the end, -back guides the other way.\n" +
		"It talks to the HTTP API of any agent of the cluster. With access control it needs a token with the policy global-management. " +
		"If it is interrupted, the same command goes on from where the cluster is.\n" +
		"The exit status is 0 if all is done, 2 if something is in the way, and 1 after an error.",
	Example: "takeover -rehearse\ntakeover\ntakeover -check backup.snap\ntakeover -back",
	Reaches: cli.TheAPI,
	Define: func(fs *flag.FlagSet) cli.Action {
		t := &takeover{}
		fs.StringVar(&t.check, "check", "",
			"Only read this snapshot `file` of Consul, and say what Lictor would not serve. Needs no agent.")
		fs.StringVar(&t.config, "config-dir", "", "Also read the servers' configuration in this `folder`, and say what would stop it.")
		fs.Func("accept", "Go on although the setting with this `key` differs. May be given several times.", func(keys string) error {
			t.options.Accept = append(t.options.Accept, strings.Split(keys, ",")...)
			return nil
		})
		rehearse := fs.Bool("rehearse", false,
			"Only show whether Lictor would give the same answers: restore a snapshot of the cluster on this machine, and compare.")
		fs.BoolVar(&t.back, "back", false, "Guide the way back to Consul.")
		fs.BoolVar(&t.serversFirst, "servers-first", false,
			"Do not wait for the clients. Requests through clients of Consul can fail while a server stops.")
		fs.BoolVar(&t.yes, "yes", false, "End the takeover without asking when all servers run Lictor.")
		fs.BoolVar(&t.json, "json", false,
			"Print only the servers and how far each one is, as JSON, and change nothing. With -rehearse: print its result as JSON.")
		return func(in *cli.Invocation) int {
			t.in = in
			hasOtherMode := t.check != "" || t.back
			if *rehearse && hasOtherMode {
				return in.Misuse("-rehearse cannot be used with -check or -back")
			}
			if t.config != "" {
				var err error
				if t.options.Servers, err = config.LoadPaths([]string{t.config}, ""); err != nil {
					return in.Fail("Lictor cannot use this configuration: %s", err)
				}
			}
			if t.check != "" {
				f, err := in.OpenInput(t.check)
				if err != nil {
					return in.Fail("Error opening the snapshot: %s", err)
				}
				defer f.Close()
				return t.checkFile(f)
			}
			c := in.API()
			t.c, t.servers = c, func() ([]takeoverServer, error) { return serversOf(c) }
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
	check, config   string
	back, yes, json bool
	serversFirst    bool
	options         rehearsal.Options

	cleanupWasOff      bool // Autopilot's removal of dead servers was off before the takeover began
	mustTellCleanupOff bool // the removal may be off now, and the operator has not been told how to turn it on

	in      *cli.Invocation
	c       *cli.HTTPClient
	servers func() ([]takeoverServer, error) // asks which servers there are, and how far each one is
	clients func() ([]takeoverClient, error)
}

// takeoverServer is a server as the command sees it.
type takeoverServer struct {
	Name, Address string
	Lictor        bool
	Leader, Voter bool
	Healthy       bool
	State         string // how the server's state compares with that of the other servers; "" for Consul's servers
	id            string
	release       string // of Consul; "" for Lictor's servers
	raft          string // version of the Raft protocol
	up            bool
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

// run guides the takeover or, with -back, the way back, from wherever the cluster is now. It returns the exit status.
func (t *takeover) run(ctx context.Context) int {
	servers, err := t.servers()
	if err != nil {
		return t.in.Fail("Error asking for the servers of the cluster: %s", t.explain(err))
	}
	if t.json {
		return t.in.PrintJSON(servers, 2)
	}
	cannotGoBack := t.back && t.leaderHasNoWayBack(servers)
	if cannotGoBack || t.finished(ctx, servers) {
		if t.back {
			t.in.Fail("This cluster stays with Lictor: its servers cannot go back to Consul.")
			return 2
		}
		t.say("This cluster runs Lictor. There is nothing to take over.")
		return 0
	}
	allRunConsul := !slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.Lictor })
	// Before the first server is replaced, check the releases, the data and the settings, and wait for the clients. A run that
	// resumes a takeover skips this.
	if allRunConsul && !t.back {
		if err := tooOld(servers); err != nil {
			t.in.Fail("%s. Nothing was changed.", err)
			return 2
		}
		saved, err := rehearsal.Save(ctx, rehearsal.API(t.c.RawAPI()))
		if err != nil {
			return t.in.Fail("Error saving a snapshot of the cluster: %s", t.explain(err))
		}
		_, code := t.examine(saved)
		saved.Close()
		if code == 0 {
			code = t.checkCluster(ctx)
		}
		if code != 0 {
			return code
		}
		if !t.serversFirst {
			if servers, err = t.awaitClients(ctx, servers); err != nil {
				return t.stopped(err)
			}
		}
	}
	defer t.tellCleanupOff()
	if next, _ := t.next(servers); next == nil && !t.back { // no server will stop, so Autopilot can stay as it is
		conf, err := t.c.Operator().AutopilotGetConfiguration(nil)
		t.mustTellCleanupOff = err == nil && !conf.CleanupDeadServers
		return t.finish(servers)
	}
	// Autopilot must not remove the servers that are stopped for their replacement; see cleanup.go.
	if changed, err := t.setCleanup(false); err != nil {
		return t.in.Fail("Error changing the configuration of Autopilot: %s", err)
	} else if changed {
		t.say("Servers that are stopped now stay in the cluster (autopilot cleanup_dead_servers is off until the end).")
		t.say("If you give up before the end, turn it on again:\n  %s", t.cleanupCommand(true))
	} else {
		// The removal was off already. If the takeover has not begun, that is taken as the operator's choice. Otherwise an
		// earlier run has probably turned it off.
		t.cleanupWasOff = allRunConsul
	}
	return t.exchange(ctx, servers)
}

// exchange guides the operator from server to server.
func (t *takeover) exchange(ctx context.Context, servers []takeoverServer) int {
	for {
		var err error
		if servers, err = t.settle(ctx, servers); err == nil {
			next, left := t.next(servers)
			if next == nil {
				return t.finish(servers)
			}
			t.tell(*next, left)
			servers, err = t.await(ctx, next.id)
		}
		if err != nil {
			return t.stopped(err)
		}
	}
}

// stopped says why the command does not go on, and returns its exit status.
func (t *takeover) stopped(err error) int {
	if errors.Is(err, context.Canceled) {
		return t.in.Fail("\nInterrupted. The cluster works as it is, and the same command goes on from there.")
	}
	t.in.Fail("%s", err)
	return 2
}

// oldestConsul is the first release of Consul whose clusters can be taken over.
const oldestConsul = "1.7"

// tooOld returns an error if a server's Consul release or Raft protocol is too old to work with Lictor's servers.
func tooOld(servers []takeoverServer) error {
	for _, s := range servers {
		release := "v" + s.release
		if semver.IsValid(release) && semver.Compare(release, "v"+oldestConsul) < 0 {
			return fmt.Errorf("%s (%s) runs Consul %s: upgrade the servers to %s or later first",
				s.Name, s.Address, s.release, oldestConsul)
		}
		if s.raft == "1" || s.raft == "2" {
			return fmt.Errorf("%s (%s) speaks version %s of the Raft protocol: "+
				"restart one server after the other with raft_protocol = %s first",
				s.Name, s.Address, s.raft, members.RaftProtocol)
		}
	}
	return nil
}

// settle waits until the next server can safely be stopped. If an obstacle lasts longer than awayFor, settle returns it as the error.
func (t *takeover) settle(ctx context.Context, servers []takeoverServer) ([]takeoverServer, error) {
	for begun := time.Now(); ; {
		err := t.inTheWay(servers)
		if err == nil || time.Since(begun) > awayFor {
			return servers, err
		}
		if !sleep.For(ctx, time.Second) {
			return nil, ctx.Err()
		}
		if now, err := t.servers(); err == nil { // there may be no leader for a moment
			servers = now
		}
	}
}

// inTheWay returns why the next server must not be stopped now, or nil. If another voter is unavailable at the same time, the
// cluster can lose its quorum. A replaced server whose state differs from that of the others, or is not compared yet, is an
// obstacle too.
func (t *takeover) inTheWay(servers []takeoverServer) error {
	next, _ := t.next(servers)
	for _, s := range servers {
		switch {
		case next == nil || s.id == next.id || !s.Voter: // only the other voters matter
		case !s.Healthy:
			return fmt.Errorf("%s (%s) is down or not healthy. If another server stopped now, the cluster could lose its majority. "+
				"Start it, or remove it (%s operator raft remove-peer -id=%s), and run this command again",
				s.Name, s.Address, cli.Program, wire.ShellWord(s.id))
		case t.back || !s.Lictor || s.State == wire.StateSame || s.State == wire.StateNotCompared:
			// The server is no obstacle. Only the state of a Lictor server is checked, and not on the way back.
		case differs(s) != nil:
			return differs(s)
		default:
			return fmt.Errorf("nobody knows yet whether %s (%s) has the same state as the other servers: it says %q. "+
				"Wait until it does, see its log, and run this command again",
				s.Name, s.Address, s.State)
		}
	}
	return nil
}

// finished reports whether the takeover has ended, so that the cluster cannot go back to Consul. That needs all servers to run
// Lictor. The leader then knows the answer: it refuses "lictor secure" with wire.ErrMayGoBack until the end.
//
// If the agent that answers runs Consul, it cannot ask the leader for this. finished then uses the servers' gossip tags. A
// Lictor server announces the result of its state comparison from shortly after its start until shortly after the end of the
// takeover. So the takeover counts as ended if no server announces a result for five seconds.
func (t *takeover) finished(ctx context.Context, servers []takeoverServer) bool {
	for range 10 {
		if slices.ContainsFunc(servers, func(s takeoverServer) bool { return !s.Lictor }) {
			return false
		}
		if mayGoBack, err := t.mayGoBack(); err == nil {
			return !mayGoBack
		}
		if slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.State != "" }) {
			return false
		}
		if !sleep.For(ctx, 500*time.Millisecond) {
			return false
		}
		if now, err := t.servers(); err == nil {
			servers = now
		}
	}
	return true
}

// mayGoBack asks a leader that runs Lictor whether the cluster can go back to Consul.
func (t *takeover) mayGoBack() (bool, error) {
	var status httpapi.SecureStatus
	_, err := t.c.Raw().Query(cli.SecurePath, &status, &api.QueryOptions{LocalOnly: true})
	return slices.ContainsFunc(status.Datacenters,
		func(dc wire.SecureSummary) bool { return wire.Error(dc.Refused).Is(wire.ErrMayGoBack) }), err
}

// leaderHasNoWayBack reports whether the leader says that the cluster cannot go back to Consul. A Consul server among the
// servers does not prove the opposite: somebody may have started it after the end of the takeover.
func (t *takeover) leaderHasNoWayBack(servers []takeoverServer) bool {
	if !slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.Leader && s.Lictor }) {
		return false
	}
	mayGoBack, err := t.mayGoBack()
	return err == nil && !mayGoBack
}

// examine reads a snapshot and says what Lictor would not serve. The exit status is 0 if there is nothing.
func (t *takeover) examine(a *archive.Archive) (found fsm.Findings, status int) {
	x := fsm.NewExaminer()
	if err := x.Snapshot(a.State()); err != nil {
		return found, t.in.Fail("%s", err)
	}
	found = x.Findings()
	for _, what := range found.Unused {
		t.say("Lictor keeps %s, and does not use them: only service proxies need them.", what)
	}
	if cfg := t.options.Servers; cfg != nil {
		for _, w := range cfg.Warnings {
			t.say("In the configuration: %s", w)
		}
		for _, m := range cfg.Missing {
			t.say("In the configuration: an agent would not start on this machine: %s", m)
		}
		if cfg.Node.Server && cfg.Join.LeaveOnTerminate {
			t.say("Set leave_on_terminate = false before you stop a server: it would leave the cluster, and lose its vote.")
		}
		if found.ACLs && !cfg.ACL.Enabled {
			found.Refused = append(found.Refused, "access control, because acl.enabled is not true in "+t.config)
		}
	} else if found.ACLs {
		t.say("The cluster has access control: each Lictor server needs acl.enabled = true, as Consul's have.")
	}
	if len(found.Refused) > 0 {
		t.say("Lictor would not serve:")
		for _, what := range found.Refused {
			t.say("  %s", what)
		}
		t.say("Nothing was changed. Remove these first, or keep Consul for this cluster.")
		return found, 2
	}
	return found, 0
}

// serversOf asks an agent for the servers of its cluster. It combines three sources: the Raft configuration lists the servers,
// gossip says which program each one runs, and Autopilot says whether it is healthy.
func serversOf(c *cli.HTTPClient) ([]takeoverServer, error) {
	raft, err := c.Operator().RaftGetConfiguration(nil)
	if err != nil {
		return nil, err
	}
	list, err := c.Agent().Members(false)
	if err != nil {
		return nil, err
	}
	health, err := c.Operator().AutopilotServerHealth(nil)
	if err != nil { // an unhealthy cluster also answers with an error
		health = &api.OperatorHealthReply{}
	}
	var out []takeoverServer
	for _, s := range raft.Servers {
		server := takeoverServer{Name: s.Node, Address: s.Address, Leader: s.Leader, Voter: s.Voter, id: s.ID, raft: s.ProtocolVersion}
		for _, m := range list {
			if m.Tags["id"] == s.ID {
				server.Name, server.Lictor = m.Name, version.OfMember(m.Tags["build"]) != ""
				tags := members.ParseTags(m.Tags)
				server.State = tags.Compared
				if !server.Lictor {
					server.release = tags.Release()
				}
				server.up = serf.MemberStatus(m.Status) == serf.StatusAlive
				server.Healthy = server.up
			}
		}
		if i := slices.IndexFunc(health.Servers, func(h api.ServerHealth) bool { return h.ID == s.ID }); i >= 0 {
			server.Healthy = server.Healthy && health.Servers[i].Healthy
		}
		out = append(out, server)
	}
	return out, nil
}

// maxTransfers is the maximum number of leadership transfers in moveLeadership. Lictor's servers hand the leadership back three
// times before they keep it.
const maxTransfers = 5

// moveLeadership transfers the leadership away from s before s is stopped. A transfer takes a moment, while an election takes seconds.
func (t *takeover) moveLeadership(s takeoverServer) {
	for range maxTransfers {
		leader, err := t.c.Status().Leader()
		if err != nil || leader != s.Address {
			return
		}
		if _, err := t.c.Operator().RaftLeaderTransfer("", nil); err != nil {
			return // old releases cannot transfer the leadership
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// isReplaced reports whether a server runs the program that it should run at the end: Lictor or, with -back, Consul.
func (t *takeover) isReplaced(s takeoverServer) bool { return s.Lictor != t.back }

// next returns the server to replace next, and how many servers are left to replace. A server that is down comes first, and
// the leader last.
func (t *takeover) next(servers []takeoverServer) (*takeoverServer, int) {
	left := slices.DeleteFunc(slices.Clone(servers), t.isReplaced)
	if len(left) == 0 {
		return nil, 0
	}
	i := slices.IndexFunc(left, func(s takeoverServer) bool { return !s.up })
	if i < 0 {
		i = slices.IndexFunc(left, func(s takeoverServer) bool { return !s.Leader })
	}
	return &left[max(i, 0)], len(left)
}

// dropIn is the systemd drop-in file that makes Consul's unit start Lictor.
const dropIn = "/etc/systemd/system/consul.service.d/lictor.conf"

// These shell commands switch Consul's systemd unit to the other program, without a graceful leave. Consul is stopped with SIGKILL,
// because a Consul client leaves on SIGINT and SIGTERM. ExecStop is cleared, because some units run "consul leave" there.
const (
	installDropIn = "sudo install -m 644 -D /dev/stdin " + dropIn
	reloadUnits   = "sudo systemctl daemon-reload"
	restartUnit   = "sudo systemctl restart consul"

	toLictor = `printf '[Service]\nExecStart=\nExecStart=%s agent -config-dir=/etc/consul.d\nExecStop=\nKillMode=process\nRestartKillSignal=SIGQUIT\n' ` +
		`"$(command -v lictor)" | ` + installDropIn + "\n  " +
		reloadUnits + " && sudo systemctl kill --kill-who=main --signal=KILL consul\n  " +
		restartUnit
	toConsul = `printf '[Service]\nExecStop=\nKillMode=process\nKillSignal=SIGQUIT\n' | ` + installDropIn + "\n  " +
		reloadUnits + " && " + restartUnit + "\n  " +
		"sudo rm " + dropIn + " && " + reloadUnits
)

// tell says what to type on the next server. If that server is the leader, tell first moves the leadership to another one.
func (t *takeover) tell(s takeoverServer, left int) {
	t.say("\nNext: %s (%s), %d to go.", s.Name, s.Address, left)
	if s.Leader {
		t.moveLeadership(s)
	}
	t.tellHow("that machine")
	t.say("Waiting until it is back ...")
}

// tellHow says what to type on a machine, so that it runs the other program.
func (t *takeover) tellHow(where string) {
	from, to, signal := "consul", cli.Program, "KILL"
	if t.back {
		from, to, signal = to, from, "QUIT"
		t.say("On %s:\n  %s", where, toConsul)
	} else {
		t.say("If Consul has other arguments than -config-dir=/etc/consul.d (see systemctl cat consul), write those into ExecStart below.")
		t.say("On %s, if Consul's configuration is in /etc/consul.d:\n  %s", where, toLictor)
	}
	t.say("Without systemd: pkill -%s -f '^[^ ]*%s agent', and as soon as it has ended, %s agent with the same arguments. "+
		"Do not use %s leave, or another signal: the agent may leave the cluster, and lose its locks or its vote.", signal, from, to, from)
}

// await waits until a server is replaced, votes, and has the same state as the others.
func (t *takeover) await(ctx context.Context, id string) ([]takeoverServer, error) {
	var gone absence
	for {
		if !sleep.For(ctx, time.Second) {
			return nil, ctx.Err()
		}
		servers, err := t.servers()
		i := slices.IndexFunc(servers, func(s takeoverServer) bool { return s.id == id })
		if gone.lasts(i >= 0 && servers[i].up, time.Now()) {
			t.hint()
		}
		if err != nil {
			continue // there may be no leader for a moment
		}
		if i < 0 {
			return nil, fmt.Errorf("the server was removed from the cluster: start it again, and run this command again when it votes")
		}
		s := servers[i]
		if err := differs(s); err != nil && !t.back {
			return nil, err
		}
		// There is no comparison to wait for on the way back, or if the cluster has a single server.
		comparisonIsOver := t.back || s.State == wire.StateSame || s.State == wire.StateNotCompared || len(servers) == 1
		if t.isReplaced(s) && s.Voter && s.Healthy && comparisonIsOver {
			switch {
			case t.back:
				t.say("%s is back, and votes.", s.Name)
			case s.State == wire.StateNotCompared:
				t.say("%s is back, and votes. Its state could not be compared with that of the others: its log says why.", s.Name)
			default:
				t.say("%s is back: it votes, and has the same state as the others.", s.Name)
			}
			return servers, nil
		}
	}
}

// differs returns an error if a server has another state than the others.
func differs(s takeoverServer) error {
	what, differs := strings.CutPrefix(s.State, wire.StateDiffers)
	if !differs {
		return nil
	}
	return fmt.Errorf("%s has another state than the other servers: %s objects differ, and its log names some. "+
		"Do not use its data again, also not with Consul: stop it, remove it "+
		"(consul operator raft remove-peer -id=%s), delete the folder raft in its data_dir, and start "+
		"Consul there", s.Name, what, wire.ShellWord(s.id))
}

// absence tracks how long a server has been down.
type absence struct {
	since time.Time // zero while the server is up
	told  bool
}

// awayFor is how long an agent may be down while it is being replaced. After that time, the command prints a hint for a
// server, stops waiting for a client, and gives up on an obstacle.
const awayFor = 20 * time.Second

// lasts reports whether the server has been down for awayFor. It returns true only once for each absence.
func (a *absence) lasts(up bool, now time.Time) bool {
	switch {
	case up:
		*a = absence{}
	case a.since.IsZero():
		a.since = now
	case !a.told && now.Sub(a.since) >= awayFor:
		a.told = true
		return true
	}
	return false
}

// hint says where to look if the next server does not come back.
func (t *takeover) hint() {
	if t.back {
		t.say("It is still away. If you have restarted it, see there why Consul does not run: " +
			"journalctl -u consul -n 20, or the output of consul agent.")
		return
	}
	t.say("It is still away. If you have restarted it, see there why Lictor does not run: "+
		"journalctl -u consul -n 20, or the output of %s agent. To go back to Consul there: sudo rm %s && %s && %s",
		cli.Program, dropIn, reloadUnits, restartUnit)
}

// finish ends the takeover, or the way back.
func (t *takeover) finish(servers []takeoverServer) int {
	if t.back {
		if err := t.restoreCleanup(); err != nil {
			return t.in.Fail("All servers run Consul again, but autopilot's cleanup could not be turned on: %s", err)
		}
		t.say("\nAll servers run Consul again.")
		t.tellClientsLeft()
		return 0
	}
	t.say("\nAll servers run Lictor. The way back is open until you end the takeover: %s takeover -back", cli.Program)
	t.tellClientsLeft()
	if t.asksConsul() {
		t.in.Fail("The agent that answers this command runs Consul, which cannot end the takeover. To end it, ask a server:\n  %s",
			t.atServer(servers))
		if t.yes { // -yes asks to end the takeover, which was not possible
			return 2
		}
		return 0
	}
	if !t.yes {
		t.tellCleanupOff() // the operator may end the command at the question
	}
	if !t.yes &&
		!t.in.Confirm("End the takeover, and stay with Lictor? Then you can use secure, evict, join tokens and areas, and only a "+
			"snapshot leads back to Consul.") {
		t.say("Stay as long as you like: the way back is still open. To end the takeover, run the same command again.")
		return 0
	}
	if _, err := t.c.Raw().Write("/v1/operator/takeover/finish", nil, nil, nil); err != nil {
		return t.in.Fail("Error ending the takeover: %s", t.in.Reason(err))
	}
	if err := t.restoreCleanup(); err != nil {
		return t.in.Fail("The takeover has ended, but autopilot's cleanup could not be turned on: %s", err)
	}
	t.say("The takeover has ended. If the traffic between agents is not encrypted yet, run: %s secure", cli.Program)
	return 0
}

// asksConsul reports whether the agent that answers runs Consul. It asks for a route that only Lictor has.
func (t *takeover) asksConsul() bool {
	_, err := t.c.Raw().Query(cli.SecurePath, new(httpapi.SecureStatus), &api.QueryOptions{LocalOnly: true})
	return cli.StatusCode(err) == http.StatusNotFound
}

// atServer returns the command line that runs the takeover against a server. Gossip does not announce the HTTP API, so
// atServer assumes the scheme and the port of the agent that answers.
func (t *takeover) atServer(servers []takeoverServer) string {
	s := servers[max(0, slices.IndexFunc(servers, func(s takeoverServer) bool { return s.Healthy }))]
	scheme, port := "http", "8500"
	if _, p, err := net.SplitHostPort(t.c.Config.Address); err == nil {
		scheme, port = t.c.Config.Scheme, p
	}
	host, _, _ := net.SplitHostPort(s.Address)
	return fmt.Sprintf("%s takeover -http-addr=%s\nIf the API of %s listens only on loopback, run %[1]s takeover on that machine.",
		cli.Program, wire.ShellWord(scheme+"://"+net.JoinHostPort(host, port)), s.Name)
}
