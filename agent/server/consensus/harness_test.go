package consensus_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/test/harness/expect"
	"lictor/test/harness/memnet"
)

// machine is a state machine that remembers its entries, in order.
type machine struct {
	mu      sync.Mutex
	entries []string
	refuse  error // result of Restore

	restoring func() // called by Restore before the state changes; may be nil
	saving    func() // called by Snapshot; may be nil

	applying func(entry string) // called by Apply; may be nil
	valve    valve              // holds up Apply
}

func (m *machine) Apply(l *raft.Log) any {
	m.valve.pass()
	if m.applying != nil {
		m.applying(string(l.Data))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if string(l.Data) == "refuse" {
		return errors.New("refused by the state machine")
	}
	if string(l.Data) == "foreign" {
		panic(fsm.ErrUnknownEntry)
	}
	if strings.HasPrefix(string(l.Data), "replace") {
		m.entries = nil
	}
	m.entries = append(m.entries, string(l.Data))
	return len(m.entries)
}

func (m *machine) ApplyBatch(ls []*raft.Log) []any {
	out := make([]any, len(ls))
	for i, l := range ls {
		if l.Type == raft.LogCommand {
			out[i] = m.Apply(l)
		}
	}
	return out
}

func (m *machine) all() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return append([]string{}, m.entries...)
}

type image []byte

func (i image) Persist(s raft.SnapshotSink) error {
	if _, err := s.Write(i); err != nil {
		return err
	}
	return s.Close()
}
func (image) Release() {}

func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	if m.saving != nil {
		m.saving()
	}
	b, err := json.Marshal(m.all())
	return image(b), err
}

func (m *machine) Restore(r io.ReadCloser) error {
	defer r.Close()
	if m.restoring != nil {
		m.restoring()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.refuse != nil {
		return m.refuse
	}
	m.entries = nil
	return json.NewDecoder(r).Decode(&m.entries)
}

// server is one node with its listener.
type server struct {
	*consensus.Node
	fsm  *machine
	cfg  consensus.Config
	ln   net.Listener
	addr string

	encode func() *fsm.Prepared // the entries of a request; may be nil
}

// wires is shared by all tests, so that each server has an address of its own.
var wires memnet.Network

// network has the servers of a test. They are connected in memory, so that the test can have simulated time.
type network struct {
	t  *testing.T
	mu sync.Mutex
	by map[string]*server // by address
	// cut has the addresses that are cut off from all others.
	cut map[string]bool
}

func newNetwork(t *testing.T) *network {
	return &network{t: t, by: map[string]*server{}, cut: map[string]bool{}}
}

// listen opens a free port.
func (nw *network) listen() net.Listener {
	ln, err := wires.Listen(netip.MustParseAddrPort("127.0.0.1:0"))
	if err != nil {
		nw.t.Fatal(err)
	}
	return ln
}

var errCut = errors.New("cut off")

func (nw *network) dial(from string) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		nw.mu.Lock()
		cut, to := nw.cut[from] || nw.cut[addr], nw.by[addr]
		nw.mu.Unlock()
		if cut {
			return nil, errCut
		}
		if to == nil {
			return nil, syscall.ECONNREFUSED
		}
		// A server can announce another address than that of its listener, as after a restart.
		return wires.Dial(ctx, netip.MustParseAddrPort("127.0.0.1:1"), to.ln.Addr().String())
	}
}

// isolate cuts s off from the others, or connects it again.
func (nw *network) isolate(s *server, cut bool) {
	nw.mu.Lock()
	nw.cut[s.addr] = cut
	all := []*server{}
	for _, o := range nw.by {
		all = append(all, o)
	}
	nw.mu.Unlock()
	if cut {
		for _, o := range all {
			o.CloseConns()
		}
	}
}

func (nw *network) peers(_ context.Context, addr string) ([]string, error) {
	nw.mu.Lock()
	s := nw.by[addr]
	nw.mu.Unlock()
	if s == nil {
		return nil, errors.New("nobody answers")
	}
	return s.Peers(), nil
}

func (nw *network) lastIndex(_ context.Context, addr string) (uint64, error) {
	nw.mu.Lock()
	s := nw.by[addr]
	nw.mu.Unlock()
	if s == nil {
		return 0, errors.New("nobody answers")
	}
	return s.LastIndex(), nil
}

func (nw *network) candidates() []consensus.Candidate {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	var out []consensus.Candidate
	for _, s := range nw.by {
		out = append(out, consensus.Candidate{ID: s.cfg.NodeID, Name: s.cfg.NodeID, Addr: s.addr, Expect: s.cfg.Bootstrap.Expect, Alone: s.cfg.Bootstrap.Alone})
	}
	return out
}

// open starts a server. The function change can first change its configuration.
func (nw *network) open(id, dir string, change func(*consensus.Config)) (*server, error) {
	nw.t.Helper()
	ln := nw.listen()
	addr := ln.Addr().String()
	s := &server{fsm: &machine{}, ln: ln, addr: addr}
	s.cfg = consensus.Config{
		NodeID: id, Address: addr, DataDir: dir, FSM: s.fsm,
		Encode: func(fsm.MessageType, any) (*fsm.Prepared, error) {
			if s.encode != nil {
				return s.encode(), nil
			}
			return &fsm.Prepared{Entries: [][]byte{[]byte("a request")}}, nil
		},
		Dial: nw.dial(addr), LastIndex: nw.lastIndex, Dev: true, SegmentSize: 64 << 10, Log: logger(nw.t),
	}
	if change != nil {
		change(&s.cfg)
	}
	addr, s.addr = s.cfg.Address, s.cfg.Address
	node, err := consensus.New(s.cfg)
	if err == nil {
		err = node.Start()
	}
	if err != nil {
		ln.Close()
		return nil, err
	}
	s.Node = node
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			nw.mu.Lock()
			cut := nw.cut[addr]
			nw.mu.Unlock()
			if cut {
				c.Close()
				continue
			}
			s.Accept(c)
		}
	}()
	nw.mu.Lock()
	nw.by[addr] = s
	nw.mu.Unlock()
	nw.t.Cleanup(func() { nw.stop(s) })
	return s, nil
}

func (nw *network) start(id, dir string, change func(*consensus.Config)) *server {
	nw.t.Helper()
	s, err := nw.open(id, dir, change)
	if err != nil {
		nw.t.Fatal(err)
	}
	return s
}

// restart starts a server that has stopped, with its address and its configuration.
func (nw *network) restart(s *server) *server {
	nw.t.Helper()
	return nw.start(s.cfg.NodeID, s.cfg.DataDir, func(c *consensus.Config) {
		empty := c.FSM
		*c = s.cfg
		c.FSM = empty
	})
}

func (nw *network) stop(s *server) {
	nw.mu.Lock()
	delete(nw.by, s.addr)
	nw.mu.Unlock()
	s.ln.Close()
	// Real time: nothing shows when Raft has taken its queued commands, which it would never answer after Shutdown.
	time.Sleep(time.Millisecond)
	s.Shutdown()
}

func alone(c *consensus.Config) { c.Bootstrap.Alone = true }

// trio starts three servers that found a cluster together.
func (nw *network) trio(dirs ...string) []*server {
	nw.t.Helper()
	var out []*server
	for i := range 3 {
		dir := ""
		if len(dirs) > 0 {
			dir = dirs[i]
		}
		out = append(out, nw.start(fmt.Sprintf("server-%d", i), dir, nw.expect(3)))
	}
	return out
}

func (nw *network) expect(n int) func(*consensus.Config) {
	return func(c *consensus.Config) {
		// Longer timers, so that a busy machine does not cause elections.
		c.Dev, c.Settings.Multiplier = false, 2
		c.Bootstrap = consensus.Bootstrap{Expect: n, Servers: nw.candidates, Peers: nw.peers}
	}
}

// leader waits until one of the servers is the leader and ready for consistent reads.
func leader(t *testing.T, servers ...*server) *server {
	t.Helper()
	var lead *server
	expect.Eventually(t, "a leader", func() bool {
		for _, s := range servers {
			if s.ReadyForConsistentReads() {
				lead = s
				return true
			}
		}
		return false
	})
	return lead
}

func (s *server) put(t *testing.T, entry string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	if _, err := s.ApplyEntry(ctx, []byte(entry)); err != nil {
		t.Fatalf("apply %q: %v", entry, err)
	}
}

// logger shows the log of a node if the test fails.
func logger(t *testing.T) hclog.Logger {
	w := &lines{}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(w.tail(200))
		}
	})
	return hclog.New(&hclog.LoggerOptions{Level: hclog.Info, Output: w})
}

type lines struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lines) tail(n int) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := strings.Split(l.b.String(), "\n")
	return strings.Join(all[max(0, len(all)-n):], "\n")
}

// forward makes s answer at another address too.
func (nw *network) forward(addr string, s *server) {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	nw.by[addr] = s
}
