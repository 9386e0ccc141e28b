package harness

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"
)

const (
	probeEvery = 200 * time.Millisecond
	// journalLines is how many of its last samples a probe shows with an error.
	journalLines = 200
)

// Probe is a Sampler that watches a cluster. It checks that no agent sees a running member as failed or left, and that each client
// agent can call a server. The cluster must have a client agent.
type Probe struct {
	*Sampler
	c *Cluster

	mu      sync.Mutex // guards journal
	journal []string
}

// StartProbe starts watching the agents that are in the cluster now. The test must call Stop.
func (c *Cluster) StartProbe() *Probe {
	p := &Probe{Sampler: NewSampler(c.t), c: c}
	p.count("RPC", 0)
	for _, a := range c.Agents() {
		p.Watch(a, probeEvery, "members", p.members)
		if !a.Server {
			p.Watch(a, probeEvery, "RPC", p.rpc)
		}
	}
	return p
}

// Watch repeats a check of an agent. A sample counts only if the agent was up from its start to its end.
func (p *Probe) Watch(a *Agent, interval time.Duration, kind string, check func(*Agent) error) {
	p.Every(interval, kind, func() error {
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
func (p *Probe) Stop() error {
	p.t.Helper()
	if err := p.Sampler.Stop(); err != nil {
		return fmt.Errorf("the probe: %w\nlast samples:\n%s", err, strings.Join(p.journal, "\n"))
	}
	return nil
}

func (p *Probe) members(a *Agent) error {
	before := p.Epochs()
	seen, err := a.Members(false)
	after := p.Epochs()
	p.note(a, fmt.Sprint(seen))
	for name, status := range seen {
		wasUp := before[name].Up && after[name] == before[name]
		seemsDown := status == "failed" || status == "left"
		if wasUp && seemsDown {
			err = errors.Join(err, fmt.Errorf("it sees %s as %s", name, status))
		}
	}
	return err
}

func (p *Probe) rpc(a *Agent) error {
	begin := time.Now()
	err := a.RPC()
	p.note(a, "rpc "+time.Since(begin).Round(time.Millisecond).String())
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
func (p *Probe) Epochs() map[string]Epoch {
	out := map[string]Epoch{}
	for _, a := range p.c.Agents() {
		out[a.Name] = epochOf(a)
	}
	return out
}

func (p *Probe) note(a *Agent, seen string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.journal = append(p.journal, time.Now().Format("15:04:05.000 ")+a.Name+" "+seen)
	p.journal = p.journal[max(0, len(p.journal)-journalLines):]
}
