package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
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
	"lictor/rpc/wire"
	"lictor/version"
)

var takeoverCommand = &command{
	name:     "takeover",
	synopsis: "Replace the agents of a running Consul cluster: clients, then servers",
	about: "Guides you while you replace the agents of a running Consul cluster by Lictor, in place: with their configuration and their data. " +
		"First it reads a snapshot of the cluster, and says what Lictor would not serve. Then it waits while you replace the clients, in any order. " +
		"Then it names the next server, and what to type there, and waits until that server votes and has the same state as the others. " +
		"Until the end, -back guides the other way.\n" +
		"It talks to the HTTP API of any agent of the cluster. With access control it needs a token with the policy global-management. " +
		"If it is interrupted, the same command goes on from where the cluster is.\n" +
		"The exit status is 0 if all is done, 2 if something is in the way, and 1 after an error.",
	example: "takeover -rehearse\ntakeover\ntakeover -check backup.snap\ntakeover -back",
	reaches: theAPI,
	define: func(fs *flag.FlagSet) action {
		t := &takeover{}
		fs.StringVar(&t.check, "check", "", "Only read this snapshot `file` of Consul, and say what Lictor would not serve. Needs no agent.")
		fs.StringVar(&t.config, "config-dir", "", "With -check: also read the servers' configuration in this `folder`, and say what would stop it.")
		rehearse := fs.Bool("rehearse", false, "Only show whether Lictor would give the same answers: restore a snapshot of the cluster on this machine, and compare.")
		fs.BoolVar(&t.back, "back", false, "Guide the way back to Consul.")
		fs.BoolVar(&t.serversFirst, "servers-first", false, "Do not wait for the clients. Requests through clients of Consul can fail while a server stops.")
		fs.BoolVar(&t.yes, "yes", false, "End the takeover without asking when all servers run Lictor.")
		fs.BoolVar(&t.json, "json", false, "Print only the servers and how far each one is, as JSON, and change nothing. With -rehearse: print its result as JSON.")
		return func(in *invocation) int {
			t.in = in
			if t.config != "" && t.check == "" {
				return in.misuse("-config-dir needs -check")
			}
			if *rehearse && (t.check != "" || t.back) {
				return in.misuse("-rehearse cannot be used with -check or -back")
			}
			if t.check != "" {
				f, err := os.Open(t.check)
				if err != nil {
					return in.fail("Error opening the snapshot: %s", err)
				}
				defer f.Close()
				return t.examine(f)
			}
			c := in.api()
			t.c, t.servers = c, func() ([]takeoverServer, error) { return serversOf(c) }
			t.clients = func() ([]takeoverClient, error) { return clientsOf(c) }
			if *rehearse {
				return t.rehearse(in.ctx)
			}
			return t.run(in.ctx)
		}
	},
}

// takeover is one run of the command.
type takeover struct {
	check, config   string
	back, yes, json bool
	serversFirst    bool

	keepsOff bool // the removal of dead servers was off before

	in      *invocation
	c       *httpClient
	servers func() ([]takeoverServer, error) // asks which servers there are, and how far each one is
	clients func() ([]takeoverClient, error)
}

// takeoverServer is a server as the command sees it.
type takeoverServer struct {
	Name, Address string
	Lictor        bool
	Leader, Voter bool
	Healthy       bool
	State         string // how its state compares with that of the others; "" for Consul's servers
	id            string
	release       string // of Consul; "" for Lictor's servers
	raft          string // version of the Raft protocol
	up            bool
}

func (t *takeover) say(format string, args ...any) {
	t.in.ui.Output(cleanText(fmt.Sprintf(format, args...)))
}

// explain adds to a refusal which token the command needs.
func (t *takeover) explain(err error) error {
	if status, _ := errors.AsType[api.StatusError](err); wire.Error(status.Body).Is(wire.ErrPermissionDenied) {
		return fmt.Errorf("%w\nThe token must have the policy global-management", t.c.explain(err))
	}
	return err
}

func (t *takeover) run(ctx context.Context) int {
	servers, err := t.servers()
	if err != nil {
		return t.in.fail("Error asking for the servers of the cluster: %s", t.explain(err))
	}
	if t.json {
		return t.in.printJSON(servers, 2)
	}
	if t.finished(ctx, servers) {
		if t.back {
			t.in.fail("This cluster stays with Lictor: its servers cannot go back to Consul.")
			return 2
		}
		t.say("This cluster runs Lictor. There is nothing to take over.")
		return 0
	}
	begins := !slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.Lictor })
	if begins && !t.back {
		if err := tooOld(servers); err != nil {
			t.in.fail("%s. Nothing was changed.", err)
			return 2
		}
		body, _, err := t.c.Snapshot().Save(t.in.query())
		if err != nil {
			return t.in.fail("Error saving a snapshot of the cluster: %s", t.explain(err))
		}
		code := t.examine(body)
		body.Close()
		if code != 0 {
			return code
		}
		if !t.serversFirst {
			if servers, err = t.awaitClients(ctx, servers); err != nil {
				return t.stopped(err)
			}
		}
	}
	if next, _ := t.next(servers); next == nil && !t.back { // no server will stop, so Autopilot can stay as it is
		return t.finish(servers)
	}
	if changed, err := t.setCleanup(false); err != nil {
		return t.in.fail("Error changing the configuration of Autopilot: %s", err)
	} else if changed {
		t.say("Servers that are stopped now stay in the cluster (autopilot cleanup_dead_servers is off until the end).")
	} else {
		t.keepsOff = begins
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
		return t.in.fail("\nInterrupted. The cluster works as it is, and the same command goes on from there.")
	}
	t.in.fail("%s", err)
	return 2
}

// oldestConsul is the first release of Consul whose clusters can be taken over.
const oldestConsul = "1.7"

// tooOld returns an error if servers of Lictor cannot work beside one of these.
func tooOld(servers []takeoverServer) error {
	for _, s := range servers {
		if release := "v" + s.release; semver.IsValid(release) && semver.Compare(release, "v"+oldestConsul) < 0 {
			return fmt.Errorf("%s (%s) runs Consul %s: upgrade the servers to %s or later first", s.Name, s.Address, s.release, oldestConsul)
		}
		if s.raft == "1" || s.raft == "2" {
			return fmt.Errorf("%s (%s) speaks version %s of the Raft protocol: restart one server after the other with raft_protocol = %s first", s.Name, s.Address, s.raft, members.RaftProtocol)
		}
	}
	return nil
}

// settle waits until the next server can be stopped. The error says what is in the way for longer than awayFor.
func (t *takeover) settle(ctx context.Context, servers []takeoverServer) ([]takeoverServer, error) {
	for begun := time.Now(); ; {
		err := t.inTheWay(servers)
		if err == nil || time.Since(begun) > awayFor {
			return servers, err
		}
		if err := pause(ctx, time.Second); err != nil {
			return nil, err
		}
		if now, err := t.servers(); err == nil { // there may be no leader for a moment
			servers = now
		}
	}
}

// inTheWay says why the next server must not be stopped now, or returns nil. If another one does not vote then, the cluster can
// lose its majority.
func (t *takeover) inTheWay(servers []takeoverServer) error {
	next, _ := t.next(servers)
	for _, s := range servers {
		switch {
		case next == nil || s.id == next.id || !s.Voter:
		case !s.Healthy:
			return fmt.Errorf("%s (%s) is down or not healthy. If another server stopped now, the cluster could lose its majority. Start it, or remove it (%s operator raft remove-peer -id=%s), and run this command again",
				s.Name, s.Address, program, wire.ShellWord(s.id))
		case t.back || !s.Lictor || s.State == wire.StateSame || s.State == wire.StateNotCompared:
		case differs(s) != nil:
			return differs(s)
		default:
			return fmt.Errorf("nobody knows yet whether %s (%s) has the same state as the other servers: it says %q. Wait until it does, see its log, and run this command again", s.Name, s.Address, s.State)
		}
	}
	return nil
}

// finished reports whether the takeover has ended. The leader knows that, but an agent of Consul cannot ask it. Then the
// servers' tags tell: a server announces how its state compares from a moment after its start until a moment after the end.
func (t *takeover) finished(ctx context.Context, servers []takeoverServer) bool {
	for range 10 {
		if slices.ContainsFunc(servers, func(s takeoverServer) bool { return !s.Lictor }) {
			return false
		}
		var status httpapi.SecureStatus
		if _, err := t.c.Raw().Query(securePath, &status, &api.QueryOptions{LocalOnly: true}); err == nil {
			return !slices.ContainsFunc(status.Datacenters, func(dc wire.SecureSummary) bool { return wire.Error(dc.Refused).Is(wire.ErrMayGoBack) })
		}
		if slices.ContainsFunc(servers, func(s takeoverServer) bool { return s.State != "" }) {
			return false
		}
		if pause(ctx, 500*time.Millisecond) != nil {
			return false
		}
		if now, err := t.servers(); err == nil {
			servers = now
		}
	}
	return true
}

// examine reads a snapshot and says what Lictor would not serve.
func (t *takeover) examine(src io.Reader) int {
	a, err := archive.Open(src, "", archive.MaxState)
	if err != nil {
		return t.in.fail("Error reading the snapshot: %s", err)
	}
	defer a.Close()
	x := fsm.NewExaminer()
	if err := x.Snapshot(a.State()); err != nil {
		return t.in.fail("%s", err)
	}
	found := x.Findings()
	for _, what := range found.Unused {
		t.say("Lictor keeps %s, and does not use them: only service proxies need them.", what)
	}
	if t.config != "" {
		cfg, err := config.LoadPaths([]string{t.config}, "")
		if err != nil {
			return t.in.fail("Lictor cannot use this configuration: %s", err)
		}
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
		return 2
	}
	t.say("Lictor can serve everything that is in this cluster.")
	return 0
}

// serversOf asks an agent for the servers of its cluster.
func serversOf(c *httpClient) ([]takeoverServer, error) {
	raft, err := c.Operator().RaftGetConfiguration(nil)
	if err != nil {
		return nil, err
	}
	list, err := c.Agent().Members(false)
	if err != nil {
		return nil, err
	}
	health, err := c.Operator().AutopilotServerHealth(nil)
	if err != nil { // also the answer while the cluster is not healthy
		health = &api.OperatorHealthReply{}
	}
	var out []takeoverServer
	for _, s := range raft.Servers {
		server := takeoverServer{Name: s.Node, Address: s.Address, Leader: s.Leader, Voter: s.Voter, id: s.ID, raft: s.ProtocolVersion}
		for _, m := range list {
			if m.Tags["id"] == s.ID {
				server.Name, server.Lictor = m.Name, version.OfMember(m.Tags["build"]) != ""
				tags := members.ParseTags(m.Tags)
				if server.State = tags.Compared; !server.Lictor {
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

// setCleanup turns the removal of dead servers on or off. changed is false if it was so already. While it is on, a
// server that is stopped for a few seconds loses its vote.
func (t *takeover) setCleanup(on bool) (changed bool, err error) {
	if t.keepsOff {
		return false, nil
	}
	op := t.c.Operator()
	conf, err := op.AutopilotGetConfiguration(nil)
	if err != nil || conf.CleanupDeadServers == on {
		return false, err
	}
	conf.CleanupDeadServers = on
	done, err := op.AutopilotCASConfiguration(conf, nil)
	if err == nil && !done {
		err = errors.New("somebody else has changed it: try again")
	}
	return true, err
}

// moreTransfers is how often the leadership has to be given away, at most. Servers of Lictor give it back three times,
// and then lead.
const moreTransfers = 5

// giveAway makes another server the leader before this one is stopped: that takes a moment, and an election takes
// seconds.
func (t *takeover) giveAway(s takeoverServer) {
	for range moreTransfers {
		leader, err := t.c.Status().Leader()
		if err != nil || leader != s.Address {
			return
		}
		if _, err := t.c.Operator().RaftLeaderTransfer("", nil); err != nil {
			return // old releases cannot do it
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// next returns the server that has to be replaced next, and how many there are. A server that is down comes first, and the leader last.
func (t *takeover) next(servers []takeoverServer) (*takeoverServer, int) {
	left := slices.DeleteFunc(slices.Clone(servers), func(s takeoverServer) bool { return s.Lictor != t.back })
	if len(left) == 0 {
		return nil, 0
	}
	i := slices.IndexFunc(left, func(s takeoverServer) bool { return !s.up })
	if i < 0 {
		i = slices.IndexFunc(left, func(s takeoverServer) bool { return !s.Leader })
	}
	return &left[max(i, 0)], len(left)
}

// dropIn makes the unit of Consul start Lictor.
const dropIn = "/etc/systemd/system/consul.service.d/lictor.conf"

const restart = "sudo systemctl daemon-reload && sudo systemctl restart consul"

// tell says what to type on the next server.
func (t *takeover) tell(s takeoverServer, left int) {
	t.say("\nNext: %s (%s), %d to go.", s.Name, s.Address, left)
	if s.Leader {
		t.giveAway(s)
	}
	t.tellHow("that machine")
	t.say("Waiting until it is back ...")
}

// tellHow says what to type on a machine, so that it runs the other program.
func (t *takeover) tellHow(where string) {
	from, to := "consul", program
	if t.back {
		from, to = to, from
		t.say("On %s:\n  sudo rm "+dropIn, where)
	} else {
		t.say("On %s, if Consul's configuration is in /etc/consul.d:\n  "+
			`printf '[Service]\nExecStart=\nExecStart=%%s agent -config-dir=/etc/consul.d\n' "$(command -v lictor)" | sudo install -m 644 -D /dev/stdin `+dropIn, where)
	}
	t.say("  " + restart)
	t.say("Without systemd: pkill -INT -x %s (not %s leave, which removes a server for good), and then %s agent with the same arguments.", from, from, to)
}

// await waits until a server is replaced, votes, and has the same state as the others.
func (t *takeover) await(ctx context.Context, id string) ([]takeoverServer, error) {
	var gone absence
	for {
		if err := pause(ctx, time.Second); err != nil {
			return nil, err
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
		if s.Lictor != t.back && s.Voter && s.Healthy && (t.back || s.State == wire.StateSame || s.State == wire.StateNotCompared || len(servers) == 1) {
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
	return fmt.Errorf("%s has another state than the other servers: %s objects differ, and its log names some. Do not use its data again, also not with Consul: stop it, remove it "+
		"(consul operator raft remove-peer -id=%s), delete the folder raft in its data_dir, and start Consul there", s.Name, what, wire.ShellWord(s.id))
}

// absence notices that a server does not come back.
type absence struct {
	since time.Time // zero while the server is up
	told  bool
}

// awayFor is how long a server may be away before the operator gets a hint.
const awayFor = 20 * time.Second

// lasts reports, once for each absence, that the server is away for longer than awayFor.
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
		t.say("It is still away. If you have restarted it, see there why Consul does not run: journalctl -u consul -n 20, or the output of consul agent.")
		return
	}
	t.say("It is still away. If you have restarted it, see there why Lictor does not run: journalctl -u consul -n 20, or the output of %s agent. To go back to Consul there: sudo rm %s && %s", program, dropIn, restart)
}

// finish ends the takeover, or the way back.
func (t *takeover) finish(servers []takeoverServer) int {
	if t.back {
		if _, err := t.setCleanup(true); err != nil {
			return t.in.fail("All servers run Consul again, but autopilot's cleanup could not be turned on: %s", err)
		}
		t.say("\nAll servers run Consul again.")
		t.tellClientsLeft()
		return 0
	}
	t.say("\nAll servers run Lictor. The way back is open until you end the takeover: %s takeover -back", program)
	t.tellClientsLeft()
	if t.asksConsul() {
		t.in.fail("The agent that answers this command runs Consul, which cannot end the takeover. To end it, ask a server:\n  %s", t.atServer(servers))
		if t.yes {
			return 2
		}
		return 0
	}
	if !t.yes && !t.in.confirm("End the takeover, and stay with Lictor? Then you can use secure, evict, join tokens and areas, and only a snapshot leads back to Consul.") {
		t.say("Stay as long as you like: the way back is still open. To end the takeover, run the same command again.")
		return 0
	}
	if _, err := t.c.Raw().Write("/v1/operator/takeover/finish", nil, nil, nil); err != nil {
		return t.in.fail("Error ending the takeover: %s", t.in.reason(err))
	}
	if _, err := t.setCleanup(true); err != nil {
		return t.in.fail("The takeover has ended, but autopilot's cleanup could not be turned on: %s", err)
	}
	t.say("The takeover has ended. To encrypt the cluster, run: %s secure", program)
	return 0
}

// asksConsul reports whether the agent that answers runs Consul. It asks for a route that only Lictor has.
func (t *takeover) asksConsul() bool {
	_, err := t.c.Raw().Query(securePath, new(httpapi.SecureStatus), &api.QueryOptions{LocalOnly: true})
	return statusCode(err) == http.StatusNotFound
}

// atServer returns this command with the address of a server. Gossip does not announce the HTTP API, so atServer assumes the
// scheme and the port of the agent that answers.
func (t *takeover) atServer(servers []takeoverServer) string {
	s := servers[max(0, slices.IndexFunc(servers, func(s takeoverServer) bool { return s.Healthy }))]
	scheme, port := "http", "8500"
	if _, p, err := net.SplitHostPort(t.c.conf.Address); err == nil {
		scheme, port = t.c.conf.Scheme, p
	}
	host, _, _ := net.SplitHostPort(s.Address)
	return fmt.Sprintf("%s takeover -http-addr=%s\nIf the API of %s listens only on loopback, run %[1]s takeover on that machine.",
		program, wire.ShellWord(scheme+"://"+net.JoinHostPort(host, port)), s.Name)
}
