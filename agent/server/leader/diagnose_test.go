package leader_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/fsm"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// faulty is a server with faults that a test turns on and off.
type faulty struct {
	*servertest.RaftServer
	hangs, fails, stalls atomic.Bool // its disk
	mute                 atomic.Bool // its calls get no answer, while Raft's connections work
}

func (m *faulty) write() error {
	if m.stalls.Load() {
		time.Sleep(2 * time.Second)
	}
	for m.hangs.Load() {
		time.Sleep(100 * time.Millisecond)
	}
	if m.fails.Load() {
		return errors.New("input/output error")
	}
	return nil
}

type faultyStore struct {
	storage.Store
	m *faulty
}

func (s faultyStore) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

func (s faultyStore) StoreLogs(logs []*raft.Log) error {
	if err := s.m.write(); err != nil {
		return err
	}
	return s.Store.StoreLogs(logs)
}

func (s faultyStore) SetUint64(key []byte, v uint64) error {
	if err := s.m.write(); err != nil {
		return err
	}
	return s.Store.SetUint64(key, v)
}

// startFaulty starts a cluster of one server or of three, with the default times. The first one leads.
func startFaulty(t *testing.T, count int) (all []*faulty) {
	c := servertest.NewRaftCluster(t)
	configure := func(cc *consensus.Config, lc *leader.Config) {
		m := &faulty{}
		all = append(all, m)
		cc.DataDir, cc.SegmentSize = t.TempDir(), 64<<10
		cc.Wrap.Log = func(s storage.Store) storage.Store { return faultyStore{s, m} }
		lc.Times = leader.Times{AutopilotLoop: time.Second}
		lc.Call = func(ctx context.Context, addr, method string, args, reply any) error {
			if m.mute.Load() {
				<-ctx.Done()
				return &net.OpError{Op: "read", Err: ctx.Err()}
			}
			return c.Call(ctx, addr, method, args, reply)
		}
	}
	if count == 1 {
		first := c.First(configure)
		all[0].RaftServer = first
		return all
	}
	for i, s := range c.Three(configure) {
		all[i].RaftServer = s
	}
	return all
}

func (m *faulty) put(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	m.Apply(ctx, fsm.KVS, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a"}}) // it may fail
}

// Each fault is reported by the servers that it concerns, with and without writes, and the report ends with the fault.
func TestDiagnose(t *testing.T) {
	t.Parallel()
	hangs := func(m *faulty) *atomic.Bool { return &m.hangs }
	fails := func(m *faulty) *atomic.Bool { return &m.fails }
	stalls := func(m *faulty) *atomic.Bool { return &m.stalls }
	mute := func(m *faulty) *atomic.Bool { return &m.mute }
	rows := []struct {
		name    string
		servers int
		fault   func(*faulty) *atomic.Bool
		sick    []int
		kind    wire.ProblemKind // "" if nothing is reported
		stops   bool
	}{
		{"the disk of the only server hangs", 1, hangs, []int{0}, wire.ProblemDisk, true},
		{"the disk of the only server fails", 1, fails, []int{0}, wire.ProblemDisk, true},
		{"the disk of the leader hangs", 3, hangs, []int{0}, wire.ProblemDisk, false},
		{"the disk of the leader fails", 3, fails, []int{0}, wire.ProblemDisk, false},
		{"the disk of a follower hangs", 3, hangs, []int{1}, wire.ProblemDisk, false},
		{"the disk of a follower fails", 3, fails, []int{1}, wire.ProblemDisk, false},
		{"the disks of both followers hang", 3, hangs, []int{1, 2}, wire.ProblemDisk, true},
		{"all disks hang", 3, hangs, []int{0, 1, 2}, wire.ProblemDisk, true},
		{"a follower cannot call the leader", 3, mute, []int{1}, wire.ProblemCutOff, true},
		{"the disk of the leader stalls", 3, stalls, []int{0}, "", false},
		{"the disk of a follower stalls", 3, stalls, []int{1}, "", false},
	}
	for _, row := range rows {
		for load, busy := range map[string]bool{"idle": false, "busy": true} {
			t.Run(row.name+", "+load, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					all := startFaulty(t, row.servers)
					set := func(on bool) {
						for _, i := range row.sick {
							row.fault(all[i]).Store(on)
						}
					}
					defer set(false)
					wantNoProblems(t, "before the fault", all)
					set(true)
					for end := time.Now().Add(16 * time.Second); time.Now().Before(end); time.Sleep(time.Second) {
						if busy {
							all[0].put(t.Context())
						}
						if row.kind == "" {
							wantNoProblems(t, "during the stalls", all, wire.ProblemSlowWrites)
						}
					}
					sick, asked := all[row.sick[0]], all
					if row.kind == wire.ProblemCutOff { // only writes through that server fail
						asked = []*faulty{sick}
					}
					isReport := func(p wire.Problem) bool { return p.Kind == row.kind && p.Node == "node-"+sick.ID }
					for _, m := range asked {
						begun := time.Now()
						got := m.Duties.Diagnose(t.Context())
						if took := time.Since(begun); took > 3*time.Second {
							t.Errorf("%s answers after %s", m.ID, took)
						}
						if slices.ContainsFunc(got, isReport) != (row.kind != "") {
							t.Errorf("%s reports %+v", m.ID, got)
						}
						// A sick server may be unable to follow a new leader. Then writes through it do fail.
						unsure := m == sick && !row.stops
						if got.StopWrites() != row.stops && !unsure {
							t.Errorf("%s is wrong about writes: %+v", m.ID, got)
						}
					}
					set(false)
					time.Sleep(20 * time.Second)
					wantNoProblems(t, "after the fault", all)
				})
			})
		}
	}
}

func TestHandOverIsNoProblem(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		all := startFaulty(t, 3)
		done := make(chan error, 1)
		go func() { done <- all[0].Duties.HandOver(t.Context()) }()
		for range 100 {
			wantNoProblems(t, "during a hand-over", all)
			time.Sleep(50 * time.Millisecond)
		}
		if err := <-done; err != nil || all[0].IsLeader() {
			t.Errorf("the first server still leads: %v", err)
		}
	})
}

func TestSlowWritesAreReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		all := startFaulty(t, 1)
		all[0].stalls.Store(true)
		for range 5 {
			all[0].put(t.Context())
			time.Sleep(3 * time.Second)
		}
		wantOnly(t, all, wire.ProblemSlowWrites)
		all[0].stalls.Store(false)
		time.Sleep(20 * time.Second)
		wantNoProblems(t, "without writes", all)
	})
}

func TestElectionsAreReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		all := startFaulty(t, 3)
		for range 4 {
			wantNoProblems(t, "after few elections", all)
			leads := all[slices.IndexFunc(all, func(m *faulty) bool { return m.IsLeader() })]
			if err := leads.Duties.HandOver(t.Context()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Second)
		}
		wantOnly(t, all, wire.ProblemElections)
		time.Sleep(90 * time.Second)
		wantNoProblems(t, "after the elections", all)
	})
}

func wantOnly(t *testing.T, all []*faulty, kind wire.ProblemKind) {
	t.Helper()
	for _, m := range all {
		if got := m.Duties.Diagnose(t.Context()); len(got) != 1 || got[0].Kind != kind || got[0].Since == "" {
			t.Errorf("%s reports %+v, want %s", m.ID, got, kind)
		}
	}
}

func wantNoProblems(t *testing.T, when string, all []*faulty, except ...wire.ProblemKind) {
	t.Helper()
	isExcepted := func(p wire.Problem) bool { return slices.Contains(except, p.Kind) }
	for _, m := range all {
		if got := slices.DeleteFunc(m.Duties.Diagnose(t.Context()), isExcepted); len(got) > 0 {
			t.Fatalf("%s, %s reports %+v", when, m.ID, got)
		}
	}
}
