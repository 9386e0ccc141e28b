package harness

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"lictor/rpc/wire"
)

const (
	observeEvery = 200 * time.Millisecond
	// journalLines is how many of its last samples an observer shows with an error.
	journalLines = 200
)

// Observer is a Sampler that watches a cluster. It checks that no agent sees a running member as failed or left, and that each client
// agent can call a server. The cluster must have a client agent.
type Observer struct {
	*Sampler
	c *Cluster

	mu      sync.Mutex // guards journal
	journal []string
}

// StartObserver starts watching the agents that are in the cluster now. The test must call Stop.
func (c *Cluster) StartObserver() *Observer {
	for _, a := range c.Running() {
		Await(c.t, a.Name+" to hear that all servers have joined the cluster", a.seesNoNewServer)
	}
	o := &Observer{Sampler: NewSampler(c.t), c: c}
	o.count("RPC", 0)
	for _, a := range c.Agents() {
		o.Watch(a, observeEvery, "members", o.members)
		if !a.Server {
			o.Watch(a, observeEvery, "RPC", o.rpc)
		}
	}
	return o
}

// seesNoNewServer returns an error if a live server has no data yet, as far as gossip has told the agent. The agent does not call such a
// server (see members.Home), so in the first moments of a cluster it may depend on a single one.
func (a *Agent) seesNoNewServer() error {
	list, err := a.MemberList(false)
	for _, m := range list {
		if memberStatus[m.Status] == "alive" && wire.ParseClusterIdentity(m.Tags["lictor_in"]) == wire.NoCluster {
			return fmt.Errorf("%s has no data", m.Name)
		}
	}
	return err
}

// Watch repeats a check of an agent. A sample counts only if the agent was up from its start to its end.
func (o *Observer) Watch(a *Agent, interval time.Duration, kind string, check func(*Agent) error) {
	o.Every(interval, kind, func() error {
		before := epochOf(a)
		if !before.Up {
			return ErrNoSample
		}
		switch err := check(a); {
		case epochOf(a) != before:
			return ErrNoSample
		case err != nil:
			return fmt.Errorf("%s (%s): %w", a.Name, kind, err)
		}
		return nil
	})
}

// Stop stops the sampler, and adds the last samples to its error.
func (o *Observer) Stop() error {
	o.t.Helper()
	if err := o.Sampler.Stop(); err != nil {
		return fmt.Errorf("the observer: %w\nlast samples:\n%s", err, strings.Join(o.journal, "\n"))
	}
	return nil
}

func (o *Observer) members(a *Agent) error {
	before := o.Epochs()
	seen, err := a.Members(false)
	after := o.Epochs()
	o.note(a, fmt.Sprint(seen))
	for name, status := range seen {
		wasUp := before[name].Up && after[name] == before[name]
		seemsDown := status == "failed" || status == "left"
		if wasUp && seemsDown {
			err = errors.Join(err, fmt.Errorf("it sees %s as %s", name, status))
		}
	}
	return err
}

func (o *Observer) rpc(a *Agent) error {
	begin := time.Now()
	err := a.RPC()
	o.note(a, "rpc "+time.Since(begin).Round(time.Millisecond).String())
	return err
}

// Epoch is the state of an agent: see Agent.State.
type Epoch struct {
	Up bool
	N  int
}

func epochOf(a *Agent) Epoch {
	up, n := a.State()
	return Epoch{up, n}
}

// Epochs are the states of all agents, by name.
func (o *Observer) Epochs() map[string]Epoch {
	out := map[string]Epoch{}
	for _, a := range o.c.Agents() {
		out[a.Name] = epochOf(a)
	}
	return out
}

func (o *Observer) note(a *Agent, seen string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.journal = append(o.journal, time.Now().Format("15:04:05.000 ")+a.Name+" "+seen)
	o.journal = o.journal[max(0, len(o.journal)-journalLines):]
}
