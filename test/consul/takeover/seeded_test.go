package takeover_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/test/consul"
	"lictor/test/harness"
)

var (
	firstSeed = flag.Uint64("seed", consul.DefaultSeed(), "the seed of the first random takeover; the next ones count up from it")
	takeovers = flag.Uint64("takeovers", 2, "the number of random takeovers")
)

// An operator does exactly what lictor takeover prints, and may turn around at any step. Between the steps, the leader restarts, a server
// loses its vote, snapshots are taken, and random writes arrive. The cluster must accept writes while the named server is stopped, and
// all servers must have the same data after each step. At the end, all of them run Consul again.
//
// The seed chooses the events and the writes, but not the leaders, so a failure may need several runs. Even seeds have encryption and
// access control.
func TestRandomTakeovers(t *testing.T) {
	harness.Consul(t) // without Consul, the whole test is skipped, whatever its seeds
	t.Parallel()
	for seed := *firstSeed; seed < *firstSeed+*takeovers; seed++ {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			t.Parallel()
			m := newCluster(t, seed%2 == 0)
			o := &operator{cluster: m, random: rand.New(rand.NewPCG(seed, 0)), data: newRandomData(m, seed), begun: time.Now()}
			// A server that joins must stay without a vote for long enough that the command sees it.
			_, err := m.run(m.client, "operator", "autopilot", "set-config", "-server-stabilization-time=5s")
			must(t, err)
			o.data.write()
			o.data.compare()
			for !o.obey() {
			}
			o.data.write()
			o.data.compare()
			o.note("done: %s", o.data)
		})
	}
}

// operator follows the command.
type operator struct {
	*cluster
	random *rand.Rand
	data   *randomData
	begun  time.Time

	command  *guided // nil while the command does not run
	read     int     // how much of its output has been handled
	rollback bool
	turns    int // how often the operator has turned around at will
	reruns   int // how often the command has failed since the last step
}

const maxTurns, maxReruns = 2, 5

func (o *operator) note(format string, args ...any) {
	o.Helper()
	o.Logf("%4.0fs %s", time.Since(o.begun).Seconds(), fmt.Sprintf(format, args...))
}

// instruction matches the advice to replace the clients or a server, and captures the server and the signal.
var instruction = regexp.MustCompile(`(?s)(?:Replace the clients first|Next: (\S+) \().*?pkill -(\w+) .*?Waiting until`)

// obey does the next thing that the command says, and reports whether the rollback is complete.
func (o *operator) obey() (done bool) {
	if o.command == nil {
		o.command, o.read = o.guide(o.client, fmt.Sprint("-back=", o.rollback)), 0
	}
	groups := o.listen(instruction)
	if groups == nil {
		return o.handleEnd()
	}
	o.reruns = 0
	signal := map[string]syscall.Signal{"KILL": syscall.SIGKILL, "QUIT": syscall.SIGQUIT}[groups[2]]
	if groups[1] == "" {
		o.note("replace the clients")
		for _, c := range o.clients {
			o.stop(c, signal)
			o.startOtherProgram(c)
		}
		return false
	}
	named, err := o.agents.Agent(groups[1])
	must(o, err)
	if strings.Contains(groups[0], "will be down") {
		o.Fatalf("three servers run, but the command announces an outage:\n%s", o.command.out)
	}
	if o.disturb(named) {
		o.replace(named, signal)
	}
	return false
}

// listen waits for the next match in the output of the command, and returns its groups. It returns nil if the command has ended without one.
func (o *operator) listen(what *regexp.Regexp) (groups []string) {
	o.Helper()
	poll(o, "takeover to say "+what.String(), func() error {
		ended := o.command.hasEnded()
		unread := o.command.out.Since(o.read)
		if at := what.FindStringIndex(unread); at != nil {
			groups = what.FindStringSubmatch(unread)
			o.read += at[1]
		} else if !ended {
			return fmt.Errorf("it says: %s", o.command.out)
		}
		return nil
	})
	return groups
}

// hear is listen for words that must come.
func (o *operator) hear(what string) {
	o.Helper()
	if o.listen(regexp.MustCompile(what)) == nil {
		o.Fatalf("takeover has ended, and not said %q:\n%s", what, o.command.out)
	}
}

// passingFailure matches the failures that go away by themselves, such as those during an election.
var passingFailure = regexp.MustCompile(`Error (listing the cluster's servers|changing the Autopilot configuration|saving a snapshot).*|.*Leave \S+ \S* ?running.*`)

// handleEnd reacts to the end of the command, and reports whether the rollback is complete.
func (o *operator) handleEnd() (done bool) {
	out, status := o.command.out.Since(o.read), o.command.cmd.ProcessState.ExitCode()
	o.command = nil
	switch {
	case status == 0 && o.rollback:
		harness.WantMatch(o, "the output", out, "All servers run Consul again")
		return true
	case status == 0:
		harness.WantMatch(o, "the output", out, "All servers run Lictor. You can roll back")
		o.note("all servers run Lictor")
		o.data.write()
		o.restartLeader()
		o.rollback = true
	case passingFailure.MatchString(out) && o.reruns < maxReruns:
		o.note("run the command again after: %s", passingFailure.FindString(out))
		o.reruns++
		harness.AwaitLeader(o, o.client)
	default:
		o.Fatalf("exit status %d:\n%s", status, out)
	}
	return false
}

// disturb lets things happen after the command has named a server. It reports whether the operator goes on with that server.
func (o *operator) disturb(named *harness.Agent) (goOn bool) {
	o.data.write()
	if o.random.IntN(2) == 0 {
		s := o.anyServerBut(nil)
		o.note("take a snapshot on %s", s.Name)
		poll(o, "a snapshot", func() error { _, err := s.Get("/v1/snapshot?stale"); return err })
		o.data.write()
	}
	event := o.random.IntN(12)
	switch {
	case event == 0:
		o.interrupt()
		o.loseVote(o.anyServerBut(nil), func() {})
	case event == 1:
		o.loseVote(o.anyServerBut(named), func() { o.hear(`Be careful with ` + named.Name + `\. The cluster will be down`) })
		o.hear("You can replace " + named.Name + " now")
	case event <= 3:
		o.interrupt()
		o.restartLeader()
	case event <= 5 && o.turns < maxTurns && o.isMixed():
		o.interrupt()
		o.rollback, o.turns = !o.rollback, o.turns+1
		o.note("turn around")
	}
	return o.command != nil
}

func (o *operator) interrupt() {
	o.command.interrupt()
	o.command = nil
}

func (o *operator) isMixed() bool { return len(o.data.consulServers())%len(o.servers) != 0 }

func (o *operator) anyServerBut(excluded *harness.Agent) *harness.Agent {
	others := slices.DeleteFunc(slices.Clone(o.servers), func(s *harness.Agent) bool { return s == excluded })
	return others[o.random.IntN(len(others))]
}

func (o *operator) restartLeader() {
	lead := o.leader()
	o.note("restart the leader %s", lead.Name)
	lead.Kill()
	o.start(lead)
}

// loseVote lets a server leave the cluster, and join it again without a vote. It calls whileAway in between.
func (o *operator) loseVote(s *harness.Agent, whileAway func()) {
	harness.AwaitVoters(o.T, o.client, len(o.servers))
	o.note("%s leaves, and joins again", s.Name)
	poll(o, s.Name+" to leave", func() error {
		if s.Exited() {
			return nil
		}
		_, err := s.Do(http.MethodPut, "/v1/agent/leave", nil)
		return errors.Join(errors.New("it still runs"), err)
	})
	s.Kill()
	harness.AwaitVoters(o.T, o.client, len(o.servers)-1)
	whileAway()
	must(o, s.Return())
}

// replace replaces the server that the command has named. The server stays down until the others have accepted a write.
func (o *operator) replace(s *harness.Agent, signal syscall.Signal) {
	o.data.compare()
	o.note("replace %s (rollback: %t, leader: %s)", s.Name, o.rollback, o.leader().Name)
	o.stop(s, signal)
	o.data.writeAcknowledged("the cluster to keep its quorum without " + s.Name)
	o.data.write()
	o.startOtherProgram(s)
	o.data.compare()
}

func (o *operator) stop(a *harness.Agent, signal syscall.Signal) {
	o.Helper()
	_, err := a.Stop(signal)
	must(o, err)
}

func (o *operator) startOtherProgram(a *harness.Agent) {
	o.Helper()
	if a.Run(lictor); o.rollback {
		a.Run(o.release.Program)
	}
	o.start(a)
}
