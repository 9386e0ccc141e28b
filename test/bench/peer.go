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

// This file compares Lictor with a peer: a release of Consul, or another build of Lictor. Each program runs three servers
// and a client agent with the same configuration, and gets the same requests, in turns.

// peerRow is one row of the comparison.
type peerRow struct {
	name       string // selects the row on the command line
	what, unit string
	maxRatio   float64 // the aim, or 0
	maxValue   float64 // the aim in the row's unit, or 0
}

func peerRows(keys int) []peerRow {
	return []peerRow{
		{"read", "KV read at the leader", "µs", 0.5, 0},
		{"consistent", "KV read with `?consistent` at the leader", "µs", 0.5, 0},
		{"write", "KV write at the leader", "µs", 0.5, 0},
		{"client-write", "KV write through the client agent", "µs", 0.5, 0},
		{"health", fmt.Sprintf("health of %d instances through the client agent", healthInstances), "µs", 0.5, 0},
		{"dns", "DNS at the client agent: A, SRV, node, unknown name", "µs", 0.5, 0},
		{"txn", fmt.Sprintf("transaction that writes %d of %s keys", keysPerTxn, withCommas(keys)), "µs", 0.5, 0},
		{"snapshot", "snapshot of these keys", "ms", 0.5, 0},
		{"memory", "memory of a server after writing them", "MiB", 0.4, 0},
		{"idle-client", "memory of an idle client agent", "MiB", 0, 33},
		{"idle-server", "memory of an idle server", "MiB", 0, 45},
		{"size", "size of the program", "MB", 0, 0},
	}
}

// contender is one of the two programs, with what was measured of it.
type contender struct {
	title   string
	layout  layout             // without addresses
	figures map[string]float64 // by the name of the row
}

// comparison is one run of the part peer.
type comparison struct {
	contenders []*contender // Lictor, then the peer
	selected   []string     // names of rows; empty means all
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
	peer, err := findPeer()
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
	for _, program := range []string{bin, peer} {
		next, err := newContender(layout{dir: dir, bin: program, key: key, flags: agentFlags})
		if err != nil {
			return err
		}
		c.contenders = append(c.contenders, next)
	}
	c.contenders[0].title = "Lictor"
	// The idle clusters wait while the other rows are measured.
	var idle []*cluster
	if c.wants("idle-client", "idle-server") {
		var stop func()
		if idle, stop, err = c.startBoth(); err != nil {
			return err
		}
		defer stop()
	}
	idleEnds := time.Now().Add(idleTime)
	if err := c.measureRequests(); err != nil {
		return err
	}
	if err := c.measureKeys(); err != nil {
		return err
	}
	for i, cl := range idle {
		time.Sleep(time.Until(idleEnds))
		figures := c.contenders[i].figures
		if figures["idle-client"], err = cl.meanMemory(cl.client); err != nil {
			return err
		}
		if figures["idle-server"], err = cl.meanMemory(cl.servers()...); err != nil {
			return err
		}
	}
	c.print(os.Stdout)
	return nil
}

func parseComparison(args []string) (c *comparison, agentFlags []string, err error) {
	var names []string
	for _, r := range peerRows(manyKeys) {
		names = append(names, r.name)
	}
	c = &comparison{}
	flags := flag.NewFlagSet("peer", flag.ExitOnError)
	flags.IntVar(&c.rounds, "rounds", rounds, "how often each program is measured in a row of requests or snapshots")
	flags.IntVar(&c.keys, "keys", manyKeys, "how many keys the rows txn, snapshot and memory write")
	hcl := flags.String("hcl", "", "further configuration for all agents, such as 'enable_debug = true'")
	flags.Usage = func() {
		fmt.Fprintln(flags.Output(), "usage: LICTOR_BENCH_PEER=/path/to/consul go run ./test/bench peer [FLAGS] [ROW...]")
		fmt.Fprintln(flags.Output(), "rows:", strings.Join(names, " "))
		flags.PrintDefaults()
	}
	if err := flags.Parse(args); err != nil {
		return nil, nil, err
	}
	if c.rounds < 1 || c.keys < keysPerTxn {
		return nil, nil, fmt.Errorf("-rounds must be at least 1, and -keys at least %d", keysPerTxn)
	}
	c.selected = flags.Args()
	for _, name := range c.selected {
		if !slices.Contains(names, name) {
			return nil, nil, fmt.Errorf("there is no row %q: name some of %s, after the flags", name, strings.Join(names, ", "))
		}
	}
	if *hcl != "" {
		agentFlags = []string{"-hcl", *hcl}
	}
	return c, agentFlags, nil
}

// findPeer returns the peer's absolute path, because agents run in another folder.
func findPeer() (string, error) {
	name := os.Getenv("LICTOR_BENCH_PEER")
	if name == "" {
		return "", errors.New("set LICTOR_BENCH_PEER to the program of Consul, or to another build of Lictor")
	}
	path, err := exec.LookPath(name)
	if err != nil {
		return "", fmt.Errorf("LICTOR_BENCH_PEER: %w", err)
	}
	return filepath.Abs(path)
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
	return &contender{
		title:   strings.Replace(title, " v", " ", 1),
		layout:  l,
		figures: map[string]float64{"size": float64(info.Size()) / 1e6},
	}, nil
}

// print writes the table in Markdown. A figure that misses its aim is bold.
func (c *comparison) print(w io.Writer) {
	lictor, peer := c.contenders[0], c.contenders[1]
	fmt.Fprintf(w, "| | %s | %s | ratio | aim |\n| --- | --- | --- | --- | --- |\n", lictor.title, peer.title)
	for _, r := range peerRows(c.keys) {
		if !c.wants(r.name) {
			continue
		}
		ours, theirs := lictor.figures[r.name], peer.figures[r.name]
		value, ratio, aim := withUnit(ours, r.unit), fmt.Sprintf("%.2f", ours/theirs), "-"
		switch {
		case r.maxRatio > 0:
			ratio, aim = boldIf(ours/theirs > r.maxRatio, ratio), fmt.Sprint(r.maxRatio)
		case r.maxValue > 0:
			value, aim = boldIf(ours > r.maxValue, value), fmt.Sprint(r.maxValue, " ", r.unit)
		}
		fmt.Fprintf(w, "| %s | %s | %s | %s | %s |\n", r.what, value, withUnit(theirs, r.unit), ratio, aim)
	}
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

// startBoth starts a cluster of each program, in the order of the contenders.
func (c *comparison) startBoth() (clusters []*cluster, stop func(), err error) {
	ours, stopOurs, err := c.contenders[0].start()
	if err != nil {
		return nil, nil, err
	}
	theirs, stopTheirs, err := c.contenders[1].start()
	if err != nil {
		stopOurs()
		return nil, nil, err
	}
	return []*cluster{ours, theirs}, func() { stopOurs(); stopTheirs() }, nil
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

// meanMemory returns the mean resident memory of the agents with these addresses, in MiB.
func (c *cluster) meanMemory(ips ...string) (float64, error) {
	var sum float64
	for _, ip := range ips {
		bytes, err := resident(c.process(ip).Process.Pid)
		if err != nil {
			return 0, err
		}
		sum += bytes
	}
	return sum / float64(len(ips)) / (1 << 20), nil
}
