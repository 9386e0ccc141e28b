//go:build linux && scale

package scale

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lictor/test/harness"
)

// measure adds a row to the table with the cost of work, also if work ends the test. aim is 0 if the row has none. Each row begins
// with quiet gossip.
func (c *cluster) measure(t *testing.T, name string, aim time.Duration, work func(context.Context)) {
	t.Helper()
	harness.Must(t, c.sim.fastForward(patiently(t)))
	if *profiles != "" {
		defer c.profile(t, name)()
	}
	r := &row{name: name, aim: aim}
	c.results.rows = append(c.results.rows, r)

	serverCPU, logMarks := map[*harness.Agent]time.Duration{}, map[*harness.Agent]int{}
	for _, s := range c.servers.Running() {
		serverCPU[s], logMarks[s] = cpuTime(s.Pid()), s.Log().Mark()
	}
	c.log.take()
	dials := tcpDials()
	tags, agentCPU, begin := c.sim.newTags.Load(), cpuTime(os.Getpid()), time.Now()
	defer func() {
		r.wall, r.agentCPU, r.agentMemory = time.Since(begin), cpuTime(os.Getpid())-agentCPU, ownMemory()
		r.newTags, r.dials = c.sim.newTags.Load()-tags, tcpDials()-dials
		var serverLog warnings
		for _, s := range c.servers.Running() {
			r.serverCPU += cpuTime(s.Pid()) - serverCPU[s]
			rss, _, _ := s.RSS()
			r.serverMemory = max(r.serverMemory, rss)
			serverLog.Write([]byte(s.Log().Since(logMarks[s])))
		}
		t.Logf("%s%s%s", r, serverLog.summary("servers"), c.log.summary("clients"))
	}()
	work(patiently(t))
	r.finished = true
}

// cpuTime returns how much a process has computed.
func cpuTime(pid int) time.Duration {
	var spent unix.Timespec
	unix.ClockGettime(int32(^pid<<3|2), &spent) // the clock that clock_getcpuclockid(3) returns
	return time.Duration(spent.Nano())
}

// tcpDials returns how many TCP connections all processes of the network namespace have opened.
func tcpDials() int64 {
	b, _ := os.ReadFile("/proc/net/snmp")
	var table [][]string // a line of names, and a line of values
	for line := range strings.Lines(string(b)) {
		if strings.HasPrefix(line, "Tcp:") {
			table = append(table, strings.Fields(line))
		}
	}
	n, _ := strconv.ParseInt(table[1][slices.Index(table[0], "ActiveOpens")], 10, 64)
	return n
}

// ownMemory returns the resident memory of this process in bytes.
func ownMemory() int64 {
	b, _ := os.ReadFile("/proc/self/statm")
	var size, resident int64
	fmt.Sscan(string(b), &size, &resident)
	return resident * int64(os.Getpagesize())
}

// noteFootprint notes what each server takes, for the table of sizes in docs/guides/servers.md.
func (c *cluster) noteFootprint(t *testing.T) {
	leader := c.leader(t)
	for _, s := range c.servers.Running() {
		rss, _, err := s.RSS()
		harness.Must(t, err)
		files, err := s.Files()
		harness.Must(t, err)
		role := "A follower"
		if s == leader {
			role = "The leader"
		}
		c.results.note("%s of the idle cluster has %d MiB of memory, %d open files, and %d MiB in raft/.",
			role, rss>>20, files, diskUsage(filepath.Join(s.DataDir(), "raft"))>>20)
	}
	files, _ := os.ReadDir("/proc/self/fd")
	c.results.note("The agents' process has %d open files.", len(files))
}

// diskUsage returns the size of all files below dir.
func diskUsage(dir string) (size int64) {
	filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
			size += info.Size()
		}
		return nil
	})
	return size
}

var notInFileNames = regexp.MustCompile(`\W+`)

// profile writes CPU profiles and the leader's log until its result is called. The leader's profile comes in pieces, because the API
// wants the duration in advance: give all of them to go tool pprof.
func (c *cluster) profile(t *testing.T, name string) (stop func()) {
	harness.Must(t, os.MkdirAll(*profiles, 0o755))
	base := filepath.Join(*profiles, fmt.Sprintf("%d-%s", len(c.lights), notInFileNames.ReplaceAllString(name, "-")))
	own, err := os.Create(base + ".agents.pprof")
	harness.Must(t, err)
	leader := c.leader(t)
	logMark := leader.Log().Mark()
	profiling, cancel := context.WithCancel(context.Background())
	var pieces sync.WaitGroup
	pieces.Go(func() {
		for n := 0; profiling.Err() == nil; n++ {
			b, _, err := leader.Request(context.Background(), http.MethodGet, "/debug/pprof/profile?seconds=3", nil)
			if err != nil { // the leader is overloaded, or was killed
				time.Sleep(time.Second) // real time: the backoff after a failure
				continue
			}
			os.WriteFile(fmt.Sprintf("%s.leader-%03d.pprof", base, n), b, 0o644)
		}
	})
	time.Sleep(pollEvery) // real time: nothing shows that the leader has begun the first piece
	harness.Must(t, pprof.StartCPUProfile(own))
	return func() {
		pprof.StopCPUProfile()
		own.Close()
		var heap bytes.Buffer
		harness.Must(t, pprof.WriteHeapProfile(&heap))
		harness.Must(t, os.WriteFile(base+".heap.pprof", heap.Bytes(), 0o644))
		harness.Must(t, os.WriteFile(base+".leader.log", []byte(leader.Log().Since(logMark)), 0o644))
		cancel()
		pieces.Wait()
	}
}
