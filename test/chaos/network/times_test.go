//go:build linux && network

package network

import (
	"context"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

var measure = flag.Bool("measure", false, "run TestTimes, which prints how long programs wait after each fault")

const (
	// trialsAtOnce is how many clusters are measured at the same time. Most of them are starting or waiting.
	trialsAtOnce = 8
	// giveUp ends a trial in which a caller has no success. Its figure is then about this time.
	giveUp = 45 * time.Second
	// writeEvery is the time between two writes that look for the end of an outage.
	writeEvery = 20 * time.Millisecond
	// idleSpan is how long an idle cluster is observed. It is a multiple of the periods of gossip and of the keep-alives.
	idleSpan = 30 * time.Second
)

// outage is what one trial has measured.
type outage struct {
	nextWrite    time.Duration // until a write was acknowledged that began after the fault
	requests     time.Duration // longest gap of a caller that waits for each answer, without a timeout
	waiting      time.Duration // longest gap of a blocking query or a stream
	assembly     time.Duration // from the healing until the cluster is assembled
	failedWrites int64         // of the callers without a timeout
}

// figure is a time in docs/benchmarks.md.
type figure struct {
	what string
	aim  float64 // seconds
	of   func(outage) time.Duration
}

func nextWrite(o outage) time.Duration { return o.nextWrite }
func requests(o outage) time.Duration  { return o.requests }
func waiting(o outage) time.Duration   { return o.waiting }
func inService(o outage) time.Duration { return max(o.nextWrite, o.waiting) }
func assembly(o outage) time.Duration  { return o.assembly }

// measurements has the longest trials first.
var measurements = []struct {
	fault   fault
	trials  int
	figures []figure
}{
	{serverReturns, 3, []figure{{"a server is back, until it votes and all see it", 15, assembly}}},
	{leaderWithoutServers, 3, []figure{{"the leader reaches clients and no servers: blocking queries and streams", 5, waiting}}},
	{clientsWithoutLeader, 3, []figure{
		{"a client reaches a follower, and not the leader: next write, blocking queries and streams", 3, inService},
		{"a client reaches a follower, and not the leader: a program without a timeout", 3, requests},
	}},
	{firewallForgets, 3, []figure{
		{"a firewall forgets the connections of clients: next write, blocking queries and streams", 5, inService},
		{"a firewall forgets the connections of clients: a program without a timeout", 5, requests},
	}},
	{followerVanishes, 3, []figure{{"the follower that a client uses vanishes: blocking queries and streams", 3, waiting}}},
	{leaderVanishes, 5, []figure{
		{"the leader's machine vanishes: next write", 2, nextWrite},
		{"the leader's machine vanishes: a program without a timeout", 3, requests},
		{"the leader's machine vanishes: blocking queries and streams", 3, waiting},
	}},
	{leaderFrozen, 5, []figure{
		{"the leader is frozen: next write", 2, nextWrite},
		{"the leader is frozen: a program without a timeout", 3, requests},
		{"the leader is frozen: blocking queries and streams", 3, waiting},
	}},
	{leaderKilled, 5, []figure{{"the leader's process is killed: next write", 0.5, nextWrite}}},
}

func printFigure(what string, value float64, unit string, aim float64) {
	fmt.Printf("FIGURE %s: %.4g %s (aim: at most %g)\n", what, value, unit, aim)
}

// TestTimes measures, and judges nothing. Each trial has a new cluster.
func TestTimes(t *testing.T) {
	if !*measure {
		t.Skip("make bench-faults runs it")
	}
	needNamespaces(t)
	idle := newCluster(t, encrypted)
	idle.start()
	settled := time.After(idleSpan)

	slots := make(chan struct{}, trialsAtOnce)
	var all sync.WaitGroup
	for _, m := range measurements {
		var trials sync.WaitGroup
		outages, measured := make([]outage, m.trials), make([]bool, m.trials)
		for i := range m.trials {
			slots <- struct{}{}
			trials.Go(func() {
				defer func() { <-slots }()
				t.Run(m.fault.name, func(t *testing.T) {
					outages[i] = m.fault.measure(newCluster(t, encrypted))
					measured[i] = true
				})
			})
		}
		all.Go(func() {
			trials.Wait()
			if slices.Contains(measured, false) {
				return
			}
			for _, f := range m.figures {
				var seconds []float64
				for _, o := range outages {
					seconds = append(seconds, f.of(o).Round(10*time.Millisecond).Seconds())
				}
				slices.Sort(seconds)
				what := fmt.Sprintf("%s (median of %d, from %.2f to %.2f)", f.what, m.trials, seconds[0], seconds[m.trials-1])
				printFigure(what, seconds[m.trials/2], "s", f.aim)
			}
			var failedWrites int64
			for _, o := range outages {
				failedWrites += o.failedWrites
			}
			situation, _, _ := strings.Cut(m.figures[0].what, ":")
			printFigure(fmt.Sprintf("%s: failed writes (sum of %d)", situation, m.trials), float64(failedWrites), "writes", 0)
		})
	}
	all.Wait()
	<-settled
	idle.measureIdle()
}

func (f fault) measure(c *cluster) (o outage) {
	c.start()
	var failedWrites atomic.Int64
	l := c.startLoad(func(method string, _ time.Time, _ error) bool {
		if method != http.MethodGet {
			failedWrites.Add(1)
		}
		return true
	})
	c.t.Cleanup(c.Close) // before the load ends, which would wait for writes that hang
	f.begin(c)
	begun := time.Now()
	ctx, cancel := context.WithTimeout(c.t.Context(), giveUp)
	defer cancel()
	var writers sync.WaitGroup
	took := make([]time.Duration, len(c.clients))
	for i, client := range c.clients {
		writers.Go(func() {
			writeUntilAcknowledged(ctx, client)
			took[i] = time.Since(begun)
		})
	}
	writers.Wait()
	o.nextWrite = slices.Max(took)
	if err := l.recovery(begun.Add(giveUp)); err != nil {
		c.t.Log(err)
	}
	o.failedWrites = failedWrites.Load()
	o.requests = l.local.Gap(begun, load.Write, load.Read)
	o.waiting = l.local.Gap(begun, load.Query, load.StaleQuery, load.Stream)
	if f.lasting != nil {
		f.lasting(c)
		f.heal(c)
		healed := time.Now()
		c.await("the cluster to be assembled", c.assembled)
		o.assembly = time.Since(healed)
	}
	return o
}

// writeUntilAcknowledged begins a write every writeEvery, whether or not the earlier ones have ended, until one has success.
func writeUntilAcknowledged(ctx context.Context, a *harness.Agent) {
	// An agent takes 200 connections from one address, so each write is given up before there are so many.
	const writeTimeout = 100 * writeEvery
	ctx, acknowledged := context.WithCancel(ctx)
	defer acknowledged()
	tick := time.NewTicker(writeEvery)
	defer tick.Stop()
	for {
		go func() {
			ctx, cancel := context.WithTimeout(ctx, writeTimeout)
			defer cancel()
			if _, _, err := a.Request(ctx, http.MethodPut, "/v1/kv/next-write", nil); err == nil {
				acknowledged()
			}
		}()
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// measureIdle prints what a server and a client agent cost while nobody uses the cluster.
func (c *cluster) measureIdle() {
	groups := []struct {
		what               string
		agents             []*harness.Agent
		cpuAim, packetsAim float64
	}{
		{"an idle server (mean of three)", c.servers, 33, 41},
		{"an idle client agent (mean of two)", c.clients, 10.8, 3.6},
	}
	var before []usage
	for _, g := range groups {
		before = append(before, c.usage(g.agents))
	}
	time.Sleep(idleSpan) // real time: the length of the measurement
	for i, g := range groups {
		after, seconds := c.usage(g.agents), idleSpan.Seconds()*float64(len(g.agents))
		printFigure("processor time of "+g.what, (after.cpu-before[i].cpu).Seconds()*1e3/seconds, "ms/s", g.cpuAim)
		printFigure("packets sent by "+g.what, float64(after.packets-before[i].packets)/seconds, "a second", g.packetsAim)
	}
}

// usage is what agents have used since they started.
type usage struct {
	cpu     time.Duration
	packets int64 // sent
}

func (c *cluster) usage(agents []*harness.Agent) (sum usage) {
	// number returns a field of the text that follows label in a file.
	number := func(file, label string, field int) int64 {
		b, err := os.ReadFile(file)
		harness.Must(c.t, err)
		_, rest, _ := strings.Cut(string(b), label)
		n, err := strconv.ParseInt(strings.Fields(rest)[field], 10, 64)
		harness.Must(c.t, err)
		return n
	}
	const packetsSent = 9 // the field in a line of /proc/net/dev
	for _, a := range agents {
		// The times in /proc/PID/stat count ticks of 10 ms, which is too coarse for an idle process.
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", a.Pid()))
		harness.Must(c.t, err)
		for _, file := range threads {
			sum.cpu += time.Duration(number(file, "", 0))
		}
		sum.packets += number(fmt.Sprintf("/proc/%d/net/dev", a.Pid()), a.Link().Device+":", packetsSent)
	}
	return sum
}
