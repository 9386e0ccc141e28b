package takeover_test

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"lictor/test/harness"
)

// flags returns the flags with which a command asks an agent.
func (m *cluster) flags(a *harness.Agent) []string {
	if m.secured != nil {
		return []string{"-http-addr=" + a.Addr(harness.HTTPPort), "-token=" + rootToken}
	}
	return []string{"-http-addr=" + a.Addr(harness.HTTPPort)}
}

// run runs a command that asks an agent.
func (m *cluster) run(a *harness.Agent, args ...string) (string, error) {
	r, err := m.agents.OK(a.Dir, append(args, m.flags(a)...)...)
	return r.Stdout, err
}

// lictors returns the servers that run this program and have the same state as the others, as lictor takeover -json says.
func (m *cluster) lictors() (names []string) {
	m.Helper()
	out, err := m.run(m.client, "takeover", "-json")
	must(m, err)
	var all []struct {
		Name, State string
		Lictor      bool
	}
	must(m, json.Unmarshal([]byte(out), &all))
	for _, s := range all {
		if s.Lictor && s.State == "same" {
			names = append(names, s.Name)
		}
	}
	slices.Sort(names)
	return names
}

// guided is a run of lictor takeover.
type guided struct {
	m     *cluster
	cmd   *exec.Cmd
	done  chan struct{} // closed when it has ended
	out   *harness.Log
	named int // servers that next has returned
}

// guide starts lictor takeover, which asks an agent.
func (m *cluster) guide(a *harness.Agent, args ...string) *guided {
	m.Helper()
	g := &guided{m: m, out: &harness.Log{}, done: make(chan struct{})}
	g.cmd = exec.Command(filepath.Join(m.agents.BinDir(), "lictor"), slices.Concat([]string{"takeover"}, m.flags(a), args)...)
	g.cmd.Stdout, g.cmd.Stderr = g.out, g.out
	must(m, g.cmd.Start())
	go func() { g.cmd.Wait(); close(g.done) }()
	m.Cleanup(func() { g.cmd.Process.Kill(); <-g.done })
	return g
}

func (g *guided) hasEnded() bool {
	select {
	case <-g.done:
		return true
	default:
		return false
	}
}

// await waits until the command has said something for the nth time, and returns the groups of that match.
func (g *guided) await(what string, n int) (groups []string) {
	g.m.Helper()
	poll(g.m, "takeover to say "+what, func() error {
		ended := g.hasEnded()
		if found := regexp.MustCompile(what).FindAllStringSubmatch(g.out.String(), n); len(found) == n {
			groups = found[n-1]
			return nil
		}
		if ended {
			g.m.Fatalf("takeover has ended, and not said %q:\n%s", what, g.out)
		}
		return fmt.Errorf("it says: %s", g.out)
	})
	return groups
}

// next waits until the command names one more server.
func (g *guided) next() *harness.Agent {
	g.m.Helper()
	g.named++
	s, err := g.m.agents.Agent(g.await(`(?s)Next: (\S+) \(.*?Waiting until it is back`, g.named)[1])
	must(g.m, err)
	return s
}

// interrupt is Ctrl-C.
func (g *guided) interrupt() {
	g.m.Helper()
	must(g.m, g.cmd.Process.Signal(syscall.SIGINT))
	g.end(1, "Interrupted.")
}

// end waits until the command has said something and ended. Each server that it has waited for must have been compared.
func (g *guided) end(status int, what string) {
	g.m.Helper()
	g.await(regexp.QuoteMeta(what), 1)
	<-g.done
	if code := g.cmd.ProcessState.ExitCode(); code != status || strings.Contains(g.out.String(), "could not be compared") {
		g.m.Fatalf("exit status %d: %s", code, g.out)
	}
}
