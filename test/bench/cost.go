package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"lictor/test/harness/launch"
)

// threadFiles returns the contents of a file of /proc for each thread of the agent.
func (a *agent) threadFiles(name string) (contents [][]byte) {
	if a.process == nil {
		return nil
	}
	dir := fmt.Sprintf("/proc/%d/task", a.process.Pid)
	threads, _ := os.ReadDir(dir)
	for _, t := range threads {
		if b, err := os.ReadFile(filepath.Join(dir, t.Name(), name)); err == nil {
			contents = append(contents, b)
		}
	}
	return contents
}

// cpu returns the processor time of the agent, including its earlier processes.
func (a *agent) cpu() time.Duration {
	total := a.earlierCPU
	for _, b := range a.threadFiles("schedstat") {
		var ns int64
		fmt.Sscan(string(b), &ns)
		total += time.Duration(ns)
	}
	return total
}

// busy reports whether a thread of the agent runs, or waits for a processor or the disk.
func (a *agent) busy() bool {
	return slices.ContainsFunc(a.threadFiles("stat"), func(b []byte) bool {
		return bytes.Contains(b, []byte(") R ")) || bytes.Contains(b, []byte(") D "))
	})
}

// memory returns the anonymous resident memory in MiB.
func (a *agent) memory() (float64, error) {
	size, err := launch.Memory(a.process.Pid, "RssAnon")
	return float64(size) / (1 << 20), err
}

// settle waits until no agent has work, for at most a few seconds.
func (c *cluster) settle() {
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if !slices.ContainsFunc(c.agents, (*agent).busy) {
			return
		}
	}
}

// share returns the share of a processor that the agent uses during the next d.
func (a *agent) share(d time.Duration) float64 {
	if *short {
		d /= 20
	}
	began, before := time.Now(), a.cpu()
	time.Sleep(d) // real time: the length of the measurement
	return float64(a.cpu()-before) / float64(time.Since(began))
}

// measureIdle records what each agent uses without requests: the median of three seconds.
func (c *cluster) measureIdle() {
	c.settle()
	inParallel(len(c.agents), len(c.agents), func(i int) error {
		a := c.agents[i]
		shares := []float64{a.share(time.Second), a.share(time.Second), a.share(time.Second)}
		slices.Sort(shares)
		a.idle = shares[1]
		return nil
	})
}

// A reading holds the counters of a cluster at one time.
type reading struct {
	at       time.Time
	agents   []time.Duration
	commands int64
	received int64
}

func (c *cluster) read() reading {
	r := reading{at: time.Now(), commands: c.commandCPU.Load(), received: c.received.Load()}
	for _, a := range c.agents {
		r.agents = append(r.agents, a.cpu())
	}
	return r
}

// figureSince returns the mean cost of the n operations since a reading, without what idle agents would have used.
func (c *cluster) figureSince(before reading, n int) figure {
	now := c.read()
	mean := func(ns float64) float64 { return ns / 1000 / float64(n) }
	f := figure{Ops: n, Bytes: (now.received - before.received) / int64(n)}
	f.Command = mean(float64(now.commands - before.commands))
	for i, a := range c.agents {
		used := mean(float64(now.agents[i]-before.agents[i]) - a.idle*float64(now.at.Sub(before.at)))
		if a == c.client() {
			f.Client += used
		} else {
			f.Servers += used
		}
	}
	f.Cost = f.Servers + f.Client + f.Command
	if last := c.lastAnswer.Load(); last != nil {
		f.Answer = string((*last)[:min(len(*last), answerStart)])
	}
	return f
}

// idleCPU is a gauge for the processor time of an agent in a second without requests.
func idleCPU(which func(*cluster) *agent) func(*cluster) (float64, error) {
	return func(c *cluster) (float64, error) { return which(c).share(12*time.Second) * 1e6, nil }
}

func memoryRow(name string, which func(*cluster) *agent) row {
	return row{name: name, unit: mebibytes, gauge: func(c *cluster) (float64, error) { return which(c).memory() }}
}
