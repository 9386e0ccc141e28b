package simulation

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/internal/sleep"
)

// server is a machine with a disk, on which a supervisor keeps one process running.
type server struct {
	id, addr string
	disk     *disk
	current  atomic.Pointer[process] // the last one that was started
	retired  atomic.Bool             // it is gone for good
	refuses  atomic.Bool             // it does not start, because it has found its flipped bit
	unfit    atomic.Bool             // it pauses, or only its disk stalls, so it does not count as a leader
}

// process is the time from one start of a server to its end. A goroutine cannot be killed, so after a crash the node runs on until
// it is shut down. From the moment of the crash it has no effect: it reaches no other server, its answers to clients are
// ignored, and the next process has a copy of its files.
type process struct {
	*consensus.Node // set before running is
	server          *server
	machine         *machine
	mount           *mount
	life            context.Context // ends when the process does
	running         atomic.Bool     // it has started, and has not begun to stop
	restoring       atomic.Bool     // an operator restores a snapshot on it
	terminate       chan struct{}   // asks it to stop; has room for one request
}

func (p *process) alive() bool { return p.life.Err() == nil }

// Times of the supervisor.
const (
	longestRestart = 3 * time.Second  // from the end of a process to the next start
	stopTimeout    = 20 * time.Second // then a process that stops is killed
)

// addServer starts a new machine with an empty disk.
func (c *cluster) addServer() *server {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.built++
	s := &server{id: fmt.Sprintf("s%d", c.built), addr: fmt.Sprintf("s%d:8300", c.built)}
	s.disk = newDisk(filepath.Join(c.folder, s.id), c.dice.split())
	s.current.Store(c.newProcess(s))
	c.servers = append(c.servers, s)
	go c.supervise(s)
	return s
}

// retire turns a server off for good.
func (c *cluster) retire(s *server) {
	c.mu.Lock()
	c.servers = slices.DeleteFunc(c.servers, func(other *server) bool { return other == s })
	c.mu.Unlock()
	s.retired.Store(true)
	s.current.Load().mount.crash(kill)
}

func (c *cluster) allServers() []*server {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.servers)
}

// process returns the process of s, or nil if none is running.
func (s *server) process() *process {
	if p := s.current.Load(); p.running.Load() && p.alive() {
		return p
	}
	return nil
}

func (c *cluster) processes() (running []*process) {
	for _, s := range c.allServers() {
		if p := s.process(); p != nil {
			running = append(running, p)
		}
	}
	return running
}

// leader returns any process that takes itself for the leader, or nil. It may have been replaced.
func (c *cluster) leader() *process {
	leaders := slices.DeleteFunc(c.processes(), func(p *process) bool { return !p.ReadyForConsistentReads() })
	if len(leaders) == 0 {
		return nil
	}
	return pick(c.dice, leaders...)
}

func (c *cluster) newProcess(s *server) *process {
	life, end := context.WithCancel(context.Background())
	p := &process{server: s, life: life, mount: s.disk.mount(life, end), terminate: make(chan struct{}, 1)}
	p.machine = &machine{FSM: fsm.New(c.log.Named(s.id)), process: p, appliedLog: c.appliedLog}
	return p
}

// supervise starts a server again whenever its process has ended, as systemd does.
func (c *cluster) supervise(s *server) {
	for p := s.current.Load(); !s.retired.Load(); s.current.Store(p) {
		c.runProcess(p)
		time.Sleep(c.dice.between(10*time.Millisecond, longestRestart))
		if s.refuses.Load() {
			return
		}
		p = c.newProcess(s)
	}
}

// runProcess returns when p has ended.
func (c *cluster) runProcess(p *process) {
	defer p.mount.crash(kill)
	c.tally.count(groupEvents, "starts")
	node, err := consensus.New(c.config(p))
	if err == nil {
		err = node.Start()
	}
	if err != nil {
		c.checkRefusal(p, err)
		return
	}
	p.Node = node
	p.running.Store(true)
	select {
	case <-p.life.Done():
	case <-p.terminate:
	case err := <-node.Halted():
		if p.alive() {
			c.say("%s halts: %v", p.server.id, err)
			c.tally.count(groupEvents, "halts")
		}
	}
	p.running.Store(false)
	go func() {
		node.Shutdown()
		p.mount.crash(kill)
		os.RemoveAll(p.mount.folder)
	}()
	sleep.For(p.life, stopTimeout)
}

func (c *cluster) config(p *process) consensus.Config {
	return consensus.Config{
		NodeID: p.server.id, Address: p.server.addr, DataDir: p.mount.folder, Log: c.log.Named(p.server.id).With("start", p.mount.number),
		FSM: p.machine, Encode: p.machine.encode, CheckEntry: fsm.CheckEntry, CheckSnapshot: fsm.CheckSnapshot,
		Settings: c.raft, SegmentSize: c.segmentSize, NoLogCache: c.noLogCache, PreVoteDisabled: c.noPreVote,
		Wrap: c.wrappers(p), DiskUsage: p.server.disk.usage, Passive: *passive,
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			peer, err := c.reach(ctx, p, addr)
			if err != nil {
				return nil, err
			}
			near, far := c.network.connect(p, peer)
			go peer.Accept(far)
			return near, nil
		},
		LastIndex: func(ctx context.Context, addr string) (uint64, error) {
			peer, err := c.reach(ctx, p, addr)
			if err != nil {
				return 0, err
			}
			return peer.LastIndex(), nil
		},
		CheckDisk: func(ctx context.Context, addr string) error {
			peer, err := c.reach(ctx, p, addr)
			if err != nil {
				return err
			}
			return peer.CheckDisk(ctx)
		},
		Bootstrap: consensus.Bootstrap{
			Expect: c.voters, Servers: c.candidates,
			Peers: func(ctx context.Context, addr string) ([]string, error) {
				peer, err := c.reach(ctx, p, addr)
				if err != nil {
					return nil, err
				}
				return peer.Peers(), nil
			},
		},
	}
}

// candidates stands in for gossip.
func (c *cluster) candidates() (alive []consensus.Candidate) {
	for _, p := range c.processes() {
		alive = append(alive, consensus.Candidate{ID: p.server.id, Name: p.server.id, Addr: p.server.addr, Expect: c.voters})
	}
	return alive
}

var errRefused error = syscall.ECONNREFUSED

// reach returns the process at addr, after a round trip through the network.
func (c *cluster) reach(ctx context.Context, from *process, addr string) (*process, error) {
	servers := c.allServers()
	i := slices.IndexFunc(servers, func(s *server) bool { return s.addr == addr })
	if i < 0 {
		return nil, errRefused
	}
	to := servers[i]
	if !sleep.For(ctx, c.network.delay(from.server, to, 0)) || !sleep.For(ctx, c.network.delay(to, from.server, 0)) {
		return nil, ctx.Err()
	}
	peer := to.process()
	if peer == nil || !from.alive() {
		return nil, errRefused
	}
	return peer, nil
}
