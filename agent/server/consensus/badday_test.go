package consensus_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/test/harness/expect"
)

// This file has servers whose disk and links a test can break. Their tests have simulated time.

// valve holds up those who pass it while it is shut.
type valve struct{ opened atomic.Pointer[chan struct{}] }

func (v *valve) shut() {
	opened := make(chan struct{})
	v.opened.CompareAndSwap(nil, &opened)
}

func (v *valve) open() {
	if opened := v.opened.Swap(nil); opened != nil {
		close(*opened)
	}
}

func (v *valve) pass() {
	if opened := v.opened.Load(); opened != nil {
		<-*opened
	}
}

var errDisk = errors.New("input/output error")

// badDisk is a log whose writes can be slow, hang or fail.
type badDisk struct {
	storage.Store
	valve
	unreadable atomic.Bool
	delay      atomic.Int64                            // of each write, in nanoseconds
	fails      atomic.Pointer[func(write string) bool] // write is "entries", "delete", or the key of a value
}

func (d *badDisk) failIf(fails func(write string) bool) { d.fails.Store(&fails) }
func (d *badDisk) fail()                                { d.failIf(func(string) bool { return true }) }

func (d *badDisk) heal() {
	d.fails.Store(nil)
	d.delay.Store(0)
	d.open()
}

func (d *badDisk) write(name string, do func() error) error {
	d.pass()
	time.Sleep(time.Duration(d.delay.Load()))
	if fails := d.fails.Load(); fails != nil && (*fails)(name) {
		return errDisk
	}
	return do()
}

func (d *badDisk) GetLog(index uint64, entry *raft.Log) error {
	if d.unreadable.Load() {
		return errDisk
	}
	return d.Store.GetLog(index, entry)
}

func (d *badDisk) StoreLogs(entries []*raft.Log) error {
	return d.write("entries", func() error { return d.Store.StoreLogs(entries) })
}

func (d *badDisk) DeleteRange(first, last uint64) error {
	return d.write("delete", func() error { return d.Store.DeleteRange(first, last) })
}

func (d *badDisk) Set(key, value []byte) error {
	return d.write(string(key), func() error { return d.Store.Set(key, value) })
}

func (d *badDisk) SetUint64(key []byte, value uint64) error {
	return d.write(string(key), func() error { return d.Store.SetUint64(key, value) })
}

func (d *badDisk) use(c *consensus.Config) {
	c.Wrap.Log = func(real storage.Store) storage.Store { d.Store = real; return d }
}

// frail is a server with a badDisk. The valves hold up the requests of other servers to it, its answers, and its own requests.
type frail struct {
	*server
	nw                       *network
	disk                     badDisk
	requests, answers, sends valve
	sendsLarge               valve        // holds up only the requests above largeMessage
	delay                    atomic.Int64 // of each request to it and each answer, in nanoseconds
	received                 atomic.Int64 // bytes of the requests to it
	lacksDiskCheck           atomic.Bool  // it does not know CheckDisk
	timeouts                 sync.Map     // the election timeouts that it knows of other servers, if they are not its own; by id

	beforeSend atomic.Pointer[func(request []byte)] // called with each of its own requests; may be nil
}

func (s *frail) heal() {
	s.disk.heal()
	s.requests.open()
	s.answers.open()
	s.sends.open()
	s.sendsLarge.open()
}

const largeMessage = 1400 // bytes

// linkTo is a connection to a frail server.
type linkTo struct {
	net.Conn
	from, to *frail
}

func (c linkTo) Write(b []byte) (int, error) {
	if beforeSend := c.from.beforeSend.Load(); beforeSend != nil {
		(*beforeSend)(b)
	}
	c.from.sends.pass()
	if len(b) > largeMessage {
		c.from.sendsLarge.pass()
	}
	c.to.requests.pass()
	time.Sleep(time.Duration(c.to.delay.Load()))
	c.to.received.Add(int64(len(b)))
	return c.Conn.Write(b)
}

func (c linkTo) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.to.answers.pass()
	time.Sleep(time.Duration(c.to.delay.Load()))
	return n, err
}

// frailCluster starts servers with this raft_multiplier, and returns the leader and the followers.
func frailCluster(t *testing.T, voters, nonVoters, multiplier int) (lead *frail, followers []*frail) {
	nw := newNetwork(t)
	var byAddr sync.Map
	var all []*frail
	for i := range voters + nonVoters {
		s := &frail{nw: nw}
		s.server = nw.start(fmt.Sprint("server-", i), t.TempDir(), func(c *consensus.Config) {
			if i < voters {
				nw.expect(voters)(c)
			}
			c.Bootstrap.Alone = i == 0 && voters == 1
			c.Dev, c.Settings.Multiplier = false, multiplier
			c.ElectionTimeoutOf = func(id string) time.Duration {
				if timeout, ok := s.timeouts.Load(id); ok {
					return timeout.(time.Duration)
				}
				return consensus.Settings{Multiplier: multiplier}.ElectionTimeout()
			}
			s.disk.use(c)
			byAddr.Store(c.Address, s)
			c.CheckDisk = func(ctx context.Context, addr string) error {
				to, _ := byAddr.Load(addr)
				if to.(*frail).lacksDiskCheck.Load() {
					return errors.ErrUnsupported
				}
				return to.(*frail).CheckDisk(ctx)
			}
			dial := c.Dial
			c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				conn, err := dial(ctx, addr)
				if err != nil {
					return nil, err
				}
				to, _ := byAddr.Load(addr)
				return linkTo{conn, s, to.(*frail)}, nil
			}
		})
		all = append(all, s)
	}
	t.Cleanup(func() {
		for _, s := range all {
			s.heal()
		}
	})
	lead = frailLeader(t, all...)
	for _, s := range all[voters:] {
		if err := lead.Raft().AddNonvoter(raft.ServerID(s.cfg.NodeID), raft.ServerAddress(s.addr), 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
	}
	lead.put(t, "first")
	allHave(t, "first", all...)
	time.Sleep(time.Second)
	return lead, slices.DeleteFunc(slices.Clone(all), func(s *frail) bool { return s == lead })
}

func frailLeader(t *testing.T, among ...*frail) *frail {
	t.Helper()
	found := -1
	expect.Eventually(t, "a leader", func() bool {
		found = slices.IndexFunc(among, func(s *frail) bool { return s.ReadyForConsistentReads() })
		return found >= 0
	})
	return among[found]
}

func allHave(t *testing.T, entry string, servers ...*frail) {
	t.Helper()
	for _, s := range servers {
		expect.Eventually(t, s.cfg.NodeID+" has "+entry, func() bool { return slices.Contains(s.fsm.all(), entry) })
	}
}

// begin runs call in the background.
func begin(call func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- call() }()
	return done
}

// beginWrite writes an entry in the background.
func (s *frail) beginWrite(t *testing.T, entry string) <-chan error {
	return begin(func() error {
		_, err := s.ApplyEntry(t.Context(), []byte(entry))
		return err
	})
}
