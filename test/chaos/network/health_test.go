//go:build linux && network

package network

import (
	"cmp"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/test/harness"
)

const (
	// promised is the time in which lictor health names a fault, and in which it is content after the repair.
	promised = 30 * time.Second
	// askEvery is the pause between two looks at an agent. Each starts a process.
	askEvery = time.Second
)

// lictor health names each fault of the table breakages, and is content with each row of workingSetups. Each row has its own cluster.
func TestHealth(t *testing.T) {
	needNamespaces(t)
	for _, program := range []string{"promtool", "script", "strace"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err)
		}
	}
	const columns = "%-28s %-13s %12v %12v %12v\n"
	table := make([]string, len(breakages))
	t.Cleanup(func() {
		t.Logf("\n"+columns+"%s", "fault", "kind", "on a server", "on the agent", "repaired", strings.Join(table, ""))
	})
	for i, b := range breakages {
		t.Run("faults/"+b.name, func(t *testing.T) {
			t.Parallel()
			m := b.test(b.in.newCluster(t))
			table[i] = fmt.Sprintf(columns, b.name, m.kind, m.onServer, m.onAgent, m.repaired)
		})
	}
	for _, s := range workingSetups {
		t.Run("setups/"+s.name, func(t *testing.T) {
			t.Parallel()
			s.test(s.in.newCluster(t))
		})
	}
}

func (r recipe) newCluster(t *testing.T) *cluster {
	c := newCluster(t, r.setup)
	c.set(`telemetry { prometheus_retention_time = "2m", disable_hostname = true }`, c.Agents()...) // as in the guide
	c.set(`check_update_interval = "0s"`, c.Agents()...)                                            // for the programs
	if r.acl {                                                                                      // programToken is made after the start, and an unknown token is a fault
		c.set(fmt.Sprintf(`acl { tokens { dns = %q } }`, managementToken), c.Agents()...)
	}
	for _, step := range r.steps {
		step(c)
	}
	return c
}

// measured is what the test of a fault has seen, and after which times.
type measured struct{ kind, onServer, onAgent, repaired string }

func (b breakage) test(c *cluster) (m measured) {
	programs := c.startPrograms()
	c.await("a healthy cluster", c.content)
	c.findLeader()
	server, concerned := c.followers[0], b.at(c)
	if b.is(onlyItsSite) {
		server = concerned
	}

	b.begin(c, concerned)
	begun := time.Now()
	var asking sync.WaitGroup
	asking.Go(func() { m.kind, m.onServer = b.awaitReport(c, server, concerned, begun) })
	if !concerned.Exited() {
		asking.Go(func() { _, m.onAgent = b.awaitReport(c, concerned, concerned, begun) })
	}
	asking.Wait()
	if !b.is(unfelt) {
		c.eventually("a program to feel the fault", func() error { return programs.failedSince(begun) })
	}
	if m.kind != "" {
		c.eventually("an alert", func() error { return b.alerts(c, server) })
	}
	if !c.t.Failed() && !b.is(onlyNotice) {
		c.keeps("the complaint", begun.Add(promised), func() error { return c.complains(server) })
	}

	b.repair(c, concerned)
	repaired := time.Now()
	m.repaired = c.inTime("all agents to be content", repaired, c.content)
	c.inTime("the programs to work", time.Now(), func() error { return programs.workedSince(repaired) })
	return m
}

func (s workingSetup) test(c *cluster) {
	programs := c.startPrograms()
	c.inTime("all agents to be content", time.Now(), func() error { return errors.Join(c.content(), c.undamaged()) })
	if c.t.Failed() {
		return
	}
	if s.strict { // what the agents refuse to this command must not count as a problem, either
		c.inTime("encryption verify to pass", time.Now(), func() error {
			_, err := c.lictor(c.liveAgents()[0], "encryption", "verify")
			return err
		})
	}
	end := time.Now().Add(promised)
	c.keeps("the health of the cluster", end, func() error { return errors.Join(c.content(), c.undamaged()) })
	c.eventually("the programs to work", func() error { return programs.workedSince(end) })
}

// eventually fails the test unless ok returns nil within harness.Patience. The test goes on. Any goroutine may call it.
func (c *cluster) eventually(what string, ok func() error) bool {
	err := harness.Poll(what, func() error {
		err := ok()
		if err != nil {
			time.Sleep(askEvery) // real time: fewer questions than Poll alone would ask
		}
		return err
	})
	if err != nil {
		c.t.Error(err)
	}
	return err == nil
}

// inTime is like eventually, and returns the time that has passed. It also fails the test if a call of ok fails that began after the
// promised time. So a slow call does not count against the agents.
func (c *cluster) inTime(what string, since time.Time, ok func() error) string {
	var late error
	happened := c.eventually(what, func() error {
		isDue := time.Since(since) > promised
		err := ok()
		if isDue {
			late = cmp.Or(late, err)
		}
		return err
	})
	if !happened {
		return "never"
	}
	took := fmt.Sprintf("%.0f s", time.Since(since).Seconds())
	if late != nil {
		harness.FailSince(c.t, since, fmt.Errorf("waited %s for %s. After %s: %w", took, what, promised, late))
	}
	return took
}

// keeps fails the test unless ok returns nil from now until the end.
func (c *cluster) keeps(what string, end time.Time, ok func() error) {
	for since := time.Now(); time.Now().Before(end); {
		time.Sleep(3 * askEvery) // real time: the interval between samples
		if err := ok(); err != nil {
			harness.FailSince(c.t, since, fmt.Errorf("%s has not lasted: %w", what, err))
			c.eventually(what+" to return", ok)
		}
	}
}
