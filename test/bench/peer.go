package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// This file compares Lictor with peers: releases of Consul, or other builds of Lictor. Each program runs three servers
// and a client agent with the same configuration, and gets the same requests, in turns.

// peerRow is one row of the comparison.
type peerRow struct {
	name       string // selects the row on the command line
	what, unit string
	maxRatio   float64 // the aim, or 0
}

func peerRows(keys int) []peerRow {
	return []peerRow{
		{"read", "KV read at the leader", "µs", 0.5},
		{"stale", "KV read with `?stale` at a follower", "µs", 0.5},
		{"consistent", "KV read with `?consistent` at the leader", "µs", 0.5},
		{"client-read", "KV read through the client agent", "µs", 0.5},
		{"write", "KV write at the leader", "µs", 0.5},
		{"client-write", "KV write through the client agent", "µs", 0.5},
		{"members", "`/v1/agent/members` at the client agent", "µs", 0.5},
		{"health", fmt.Sprintf("health of %d instances through the client agent", healthInstances), "µs", 0.5},
		{"dns", "DNS at the client agent: A, SRV, node, unknown name", "µs", 0.5},
		{burstRow, fmt.Sprintf("DNS from another host, in bursts of %d questions", burstSize), "µs", 0.25},
		{"register", "registration of a service with a check at the client agent", "µs", 0.5},
		{"register" + latencySuffix, "latency of that registration", "ms", 1},
		{"txn", fmt.Sprintf("transaction that writes %d of %s keys", keysPerTxn, withCommas(keys)), "µs", 0.5},
		{"snapshot", "snapshot of these keys", "ms", 0.5},
		{"memory", "memory of a server after writing them", "MiB", 0.4},
		{"cpu-leader", "a second of an idle leader", "ms", 0.7},
		{"cpu-follower", "a second of an idle follower", "ms", 0.7},
		{"cpu-client", "a second of an idle client agent", "ms", 0.7},
		{"idle-server", "anonymous memory of an idle server", "MiB", 0},
		{"idle-client", "anonymous memory of an idle client agent", "MiB", 0},
		{"failover", "failover: from killing the leader to the next write", "ms", 0.5},
		{"size", "size of the program", "MB", 0},
	}
}

// contender is one of the programs, with what was measured of it.
type contender struct {
	title   string
	layout  layout               // without addresses
	size    float64              // of the program, in MB
	figures map[string]float64   // of the present run, by the name of the row
	runs    []map[string]float64 // the figures of the finished runs
}

// comparison is the part peer.
type comparison struct {
	contenders []*contender // Lictor, then the peers
	selected   []string     // names of rows; empty means all
	runs       int
	rounds     int
	keys       int
}

func (c *comparison) wants(names ...string) bool {
	return len(c.selected) == 0 || slices.ContainsFunc(names, func(name string) bool { return slices.Contains(c.selected, name) })
}

// comparePeer prints the table on the standard output, and its progress on the standard error.
func comparePeer(args []string) error {
	c, agentFlags, err := parseComparison(args)
	if err != nil {
		return err
	}
	peers, err := findPeers()
	if err != nil {
		return err
	}
	dir, bin, err := build()
	if dir != "" {
		defer os.RemoveAll(dir)
	}
	if err != nil {
		return err
	}
	key, err := prepare(dir, bin)
	if err != nil {
		return err
	}
	for _, program := range append([]string{bin}, peers...) {
		next, err := newContender(layout{dir: dir, bin: program, key: key, flags: agentFlags})
		if err != nil {
			return err
		}
		c.contenders = append(c.contenders, next)
	}
	c.contenders[0].title = "Lictor"
	for run := range c.runs {
		for _, program := range c.contenders {
			program.figures = map[string]float64{"size": program.size}
		}
		if err := c.measure(); err != nil {
			return err
		}
		for _, program := range c.contenders {
			progress("run %d: %s: %v", run+1, program.layout.bin, program.figures)
			program.runs = append(program.runs, program.figures)
		}
	}
	c.print(os.Stdout)
	return nil
}

// measure is one run, with new clusters.
func (c *comparison) measure() error {
	if !c.wants(idleRows...) {
		return c.measureBusy()
	}
	idle, stop, err := c.startAll() // these clusters wait while the other rows are measured
	if err != nil {
		return err
	}
	defer stop()
	started := time.Now()
	if err := c.measureBusy(); err != nil {
		return err
	}
	return c.measureIdle(idle, started)
}

func (c *comparison) measureBusy() error {
	if err := c.measureRequests(); err != nil {
		return err
	}
	if err := c.measureBursts(); err != nil {
		return err
	}
	return c.measureKeys()
}

func parseComparison(args []string) (c *comparison, agentFlags []string, err error) {
	var names []string
	for _, r := range peerRows(manyKeys) {
		names = append(names, r.name)
	}
	c = &comparison{}
	flags := flag.NewFlagSet("peer", flag.ExitOnError)
	flags.IntVar(&c.runs, "runs", 1, "how often everything is measured, each time with new clusters")
	flags.IntVar(&c.rounds, "rounds", rounds, "how often each program is measured in a row of requests or snapshots")
	flags.IntVar(&c.keys, "keys", manyKeys, "how many keys the rows txn, snapshot and memory write")
	hcl := flags.String("hcl", "", "further configuration for all agents, such as 'enable_debug = true'")
	flags.Usage = func() {
		fmt.Fprintln(flags.Output(), "usage: LICTOR_BENCH_PEER=/path/to/consul[:...] go run ./test/bench peer [FLAGS] [ROW...]")
		fmt.Fprintln(flags.Output(), "rows:", strings.Join(names, " "))
		flags.PrintDefaults()
	}
	if err := flags.Parse(args); err != nil {
		return nil, nil, err
	}
	if c.runs < 1 || c.rounds < 1 || c.keys < keysPerTxn {
		return nil, nil, fmt.Errorf("-runs and -rounds must be at least 1, and -keys at least %d", keysPerTxn)
	}
	c.selected = flags.Args()
	for _, name := range c.selected {
		if !slices.Contains(names, name) {
			return nil, nil, fmt.Errorf("there is no row %q: name some of %s, after the flags", name, strings.Join(names, ", "))
		}
	}
	if len(c.selected) == 0 && os.Geteuid() != 0 {
		progress("leaving out the row %s, which needs root", burstRow)
		c.selected = slices.DeleteFunc(names, func(name string) bool { return name == burstRow })
	}
	if *hcl != "" {
		agentFlags = []string{"-hcl", *hcl}
	}
	return c, agentFlags, nil
}

// findPeers returns absolute paths, because agents run in another folder.
func findPeers() (paths []string, err error) {
	for _, name := range filepath.SplitList(os.Getenv("LICTOR_BENCH_PEER")) {
		path, err := exec.LookPath(name)
		if err == nil {
			path, err = filepath.Abs(path)
		}
		if err != nil {
			return nil, fmt.Errorf("LICTOR_BENCH_PEER: %w", err)
		}
		paths = append(paths, path)
	}
	if len(paths) == 0 {
		return nil, errors.New("set LICTOR_BENCH_PEER to the program of Consul, or to another build of Lictor")
	}
	return paths, nil
}

// reserveSubnet returns the first three bytes of loopback addresses that no other cluster of this program uses.
// The reservation is a listener on the last address.
func reserveSubnet() (subnet string, reservation io.Closer, err error) {
	for i := range 256 {
		subnet = fmt.Sprintf("127.92.%d.", i)
		reservation, err = net.Listen("tcp", subnet+"254:8300")
		if err == nil {
			return subnet, reservation, nil
		}
	}
	return "", nil, fmt.Errorf("no free addresses in 127.92.0.0/16: %w", err)
}

func newContender(l layout) (*contender, error) {
	info, err := os.Stat(l.bin)
	if err != nil {
		return nil, err
	}
	version, err := exec.Command(l.bin, "version").Output()
	if err != nil {
		return nil, fmt.Errorf("%s version: %w", l.bin, err)
	}
	title, _, _ := strings.Cut(string(version), "\n") // "Consul v1.7.3"
	return &contender{title: strings.Replace(title, " v", " ", 1), layout: l, size: float64(info.Size()) / 1e6}, nil
}

// print writes a table for each peer, in Markdown. Its figures are medians of the runs. A ratio that misses its aim is bold.
func (c *comparison) print(w io.Writer) {
	lictor := c.contenders[0]
	for _, peer := range c.contenders[1:] {
		fmt.Fprintf(w, "\n| | %s | %s | ratio | range | aim |\n| --- | --- | --- | --- | --- | --- |\n", lictor.title, peer.title)
		for _, r := range peerRows(c.keys) {
			if c.wants(r.name) {
				r.print(w, lictor, peer)
			}
		}
	}
}

func (r peerRow) print(w io.Writer, lictor, peer *contender) {
	var ours, theirs, ratios []float64
	for i := range lictor.runs {
		our, their := lictor.runs[i][r.name], peer.runs[i][r.name]
		ours, theirs, ratios = append(ours, our), append(theirs, their), append(ratios, our/their)
	}
	ratio, aim := fmt.Sprintf("%.2f", median(ratios)), "-"
	if r.maxRatio > 0 {
		ratio, aim = boldIf(median(ratios) > r.maxRatio, ratio), fmt.Sprint(r.maxRatio)
	}
	fmt.Fprintf(w, "| %s | %s | %s | %s | %.2f to %.2f | %s |\n",
		r.what, withUnit(median(ours), r.unit), withUnit(median(theirs), r.unit), ratio, slices.Min(ratios), slices.Max(ratios), aim)
}

func boldIf(bold bool, text string) string {
	if bold {
		return "**" + text + "**"
	}
	return text
}

func withUnit(v float64, unit string) string {
	if v < 100 {
		return fmt.Sprintf("%.1f %s", v, unit)
	}
	return fmt.Sprintf("%.0f %s", v, unit)
}

func withCommas(n int) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", withCommas(n/1000), n%1000)
}

func progress(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }

// start starts a new cluster of the program, on addresses of its own.
func (c *contender) start() (cl *cluster, stop func(), err error) {
	subnet, reservation, err := reserveSubnet()
	if err != nil {
		return nil, nil, err
	}
	l := c.layout
	l.servers, l.client = []string{subnet + "1", subnet + "2", subnet + "3"}, subnet+"4"
	if cl, err = l.start(); err != nil {
		reservation.Close()
		return nil, nil, err
	}
	progress("%s: the leader is %s, the client agent %s", c.title, cl.leader, cl.client)
	return cl, func() { cl.stop(); reservation.Close() }, nil
}

// startAll starts a cluster of each program, in the order of the contenders.
func (c *comparison) startAll() (clusters []*cluster, stop func(), err error) {
	var stops []func()
	stop = func() {
		for _, stopOne := range stops {
			stopOne()
		}
	}
	for _, program := range c.contenders {
		cl, stopOne, err := program.start()
		if err != nil {
			stop()
			return nil, nil, err
		}
		clusters, stops = append(clusters, cl), append(stops, stopOne)
	}
	return clusters, stop, nil
}

// cpuDuring returns the processor time that all agents take while do runs.
func (c *cluster) cpuDuring(do func() error) (time.Duration, error) {
	before, err := cpu(c.agents)
	if err != nil {
		return 0, err
	}
	if err := do(); err != nil {
		return 0, err
	}
	after, err := cpu(c.agents)
	if err != nil {
		return 0, err
	}
	leader, err := c.currentLeader()
	if err != nil {
		return 0, err
	}
	if leader != c.leader {
		return 0, errors.New("the leader has changed: measure again on a machine that is less busy")
	}
	return after - before, nil
}

// servers returns the addresses of the servers.
func (c *cluster) servers() []string {
	return slices.DeleteFunc(slices.Clone(c.ips), func(ip string) bool { return ip == c.client })
}

// meanMemory returns the mean memory of the agents with these addresses, in MiB.
func (c *cluster) meanMemory(memoryOf func(pid int) (float64, error), ips ...string) (float64, error) {
	var sum float64
	for _, ip := range ips {
		bytes, err := memoryOf(c.process(ip).Pid)
		if err != nil {
			return 0, err
		}
		sum += bytes
	}
	return sum / float64(len(ips)) / (1 << 20), nil
}
