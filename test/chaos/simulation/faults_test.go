package simulation

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// kind is a kind of fault. inject returns when the fault is over.
type kind struct {
	name   string
	inject func(*fault)
}

var kinds = []kind{
	{"packet-loss", (*fault).losePackets},
	{"delay", (*fault).delayMessages},
	{"reordering", (*fault).reorderMessages},
	{"partition", (*fault).partition},
	{"one-way-partition", (*fault).partitionOneWay},
	{"partial-partition", (*fault).partitionPartly},
	{"flapping", (*fault).flap},
	{"large-messages-lost", (*fault).loseLargeMessages},
	{"servers-apart", (*fault).separateAll},
	{"pause", func(f *fault) { f.pause(f.victims()) }},
	{"pause-of-all", func(f *fault) { f.pause(f.allServers()) }},

	{"disk-hangs", (*fault).hangDisk},
	{"disk-slow", (*fault).slowDisk},
	{"all-disks-stall", (*fault).stallAllDisks},
	{"all-disks-slow", (*fault).slowAllDisks},
	{"write-errors", (*fault).failWrites},
	{"read-errors", (*fault).failReads},
	{"disk-full", (*fault).fillDisk},
	{"flipped-bit", (*fault).flipBit},
	{"crash", (*fault).crash},
	{"crash-at-a-write", func(f *fault) { f.crashAt(writingSteps, 8) }},
	{"crash-at-a-rotation", func(f *fault) { f.crashAt(rotationSteps, 3) }},
	{"crash-at-a-snapshot", func(f *fault) { f.crashAt([]step{stepSnapshot, stepPublish, stepDelete}, 4) }},
	{"crash-at-a-vote", func(f *fault) { f.crashAt([]step{stepVote}, 3) }},
	{"crash-of-all", (*fault).crashAll},

	{"transfer", (*fault).transfer},
	{"transfers-in-a-row", (*fault).transferRepeatedly},
	{"transfer-to-a-server-that-hangs", (*fault).transferToHanging},
	{"transfers-past-a-slow-server", (*fault).transferPastSlowServer},
	{"restart", (*fault).restart},
	{"snapshot", (*fault).saveSnapshot},
	{"restore", (*fault).restoreSnapshot},
	{"join-then-leave", (*fault).joinThenLeave},
	{"leave-then-join", (*fault).leaveThenJoin},
}

// onlyLeaderHangs is a fault that comes alone: see checkLeaderIsReplaced.
const onlyLeaderHangs = "only-the-leaders-disk-hangs"

// fault is one fault that is being injected.
type fault struct {
	*cluster
	dice   dice
	name   string
	length time.Duration
}

// announce counts the fault, and writes it to the story. A fault that finds nothing to hit does not call it.
func (f *fault) announce(format string, args ...any) {
	f.tally.count(groupFaults, f.name)
	f.say("%s: %s", f.name, fmt.Sprintf(format, args...))
}

// victim returns a server. Half of the time it is the leader.
func (f *fault) victim() *server {
	if leader := f.leader(); f.dice.chance(0.5) && leader != nil {
		return leader.server
	}
	return pick(f.dice, f.allServers()...)
}

// group is a set of servers.
type group []*server

func (g group) has(s *server) bool { return slices.Contains(g, s) }

// separates reports whether a message leaves the group or enters it.
func (g group) separates(from, to *server) bool { return g.has(from) != g.has(to) }

func (g group) String() string {
	var ids []string
	for _, s := range g {
		ids = append(ids, s.id)
	}
	return strings.Join(ids, "+")
}

// victims returns one server, or two.
func (f *fault) victims() group {
	first, second := f.victim(), pick(f.dice, f.allServers()...)
	if f.dice.chance(0.3) && first != second {
		return group{first, second}
	}
	return group{first}
}

// linkFilter reports whether a fault hits a message.
type linkFilter func(from, to *server, size int) bool

// block lets no such message pass for a time. Either the messages arrive afterwards, or their connections stay dead.
func (f *fault) block(length time.Duration, blocked linkFilter) {
	end, dead := time.Now().Add(length), f.dice.chance(0.3)
	f.network.impose(length, func(from, to *server, size int) time.Duration {
		switch {
		case !blocked(from, to, size):
			return 0
		case dead:
			return forever
		}
		return time.Until(end) + f.dice.between(time.Millisecond, time.Second)
	})
}

func (f *fault) losePackets() {
	const firstRetransmission = 200 * time.Millisecond
	g, rate := f.victims(), pick(f.dice, 0.05, 0.2, 0.5)
	f.announce("%.0f%% at %s for %s", 100*rate, g, f.length)
	f.network.impose(f.length, func(from, to *server, _ int) (delay time.Duration) {
		for g.separates(from, to) && delay < forever && f.dice.chance(rate) {
			delay = 2*delay + firstRetransmission
		}
		return delay
	})
}

func (f *fault) delayMessages() {
	g, delay := f.victims(), f.dice.between(10*time.Millisecond, f.heartbeatTimeout())
	f.announce("%s at %s for %s", delay, g, f.length)
	f.network.impose(f.length, func(from, to *server, _ int) time.Duration {
		if g.separates(from, to) {
			return delay
		}
		return 0
	})
}

func (f *fault) reorderMessages() {
	longest := f.dice.between(20*time.Millisecond, 4*f.heartbeatTimeout())
	f.announce("messages take up to %s, for %s", longest, f.length)
	f.network.impose(f.length, func(_, _ *server, _ int) time.Duration { return f.dice.between(100*time.Microsecond, longest) })
}

func (f *fault) partition() {
	g := f.victims()
	f.announce("%s for %s", g, f.length)
	f.block(f.length, func(from, to *server, _ int) bool { return g.separates(from, to) })
}

func (f *fault) partitionOneWay() {
	g, mute := f.victims(), f.dice.chance(0.5)
	f.announce("%s for %s; outgoing: %t", g, f.length, mute)
	f.block(f.length, func(from, to *server, _ int) bool { return g.separates(from, to) && g.has(from) == mute })
}

// partitionPartly cuts a server off from some others, while the rest reach both sides.
func (f *fault) partitionPartly() {
	s := f.victim()
	others := group(slices.DeleteFunc(f.allServers(), func(other *server) bool { return other == s }))
	f.dice.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	others = others[:1+f.dice.IntN(max(len(others)-1, 1))]
	f.announce("between %s and %s for %s", s.id, others, f.length)
	f.block(f.length, func(from, to *server, _ int) bool {
		atServer := from == s || to == s
		return atServer && others.separates(from, to)
	})
}

func (f *fault) flap() {
	g, period := f.victims(), f.dice.between(f.heartbeatTimeout()/5, 2*f.heartbeatTimeout())
	f.announce("the links of %s go down and up every %s", g, period)
	for range 3 {
		f.block(period, func(from, to *server, _ int) bool { return g.separates(from, to) })
		time.Sleep(period)
	}
}

// loseLargeMessages is what a wrong MTU does: heartbeats and votes pass, and most entries do not.
func (f *fault) loseLargeMessages() {
	g, limit := f.victims(), pick(f.dice, 300, 1400)
	f.announce("over %d bytes at %s for %s", limit, g, 4*f.length)
	f.block(4*f.length, func(from, to *server, size int) bool { return size > limit && g.separates(from, to) })
}

// holdMessages lets the messages from and to each server of g arrive when the fault ends.
func (f *fault) holdMessages(g group) {
	end := time.Now().Add(f.length)
	f.network.impose(f.length, func(from, to *server, _ int) time.Duration {
		if g.has(from) || g.has(to) {
			return time.Until(end) + f.dice.between(100*time.Microsecond, 10*time.Millisecond)
		}
		return 0
	})
}

func (f *fault) separateAll() {
	f.announce("for %s", f.length)
	f.holdMessages(f.allServers())
}

// pause is what the other servers see of processes that stand still. A goroutine cannot be stopped, so their timers go on.
func (f *fault) pause(g group) {
	f.announce("%s for %s", g, f.length)
	for _, s := range g {
		s.unfit.Store(true)
		defer s.unfit.Store(false)
	}
	together(func() { f.holdMessages(g) }, func() { g.suffer(f.length, diskFault{stall: forever}) })
}

// suffer gives the disks of g the same fault, and returns when that is over.
func (g group) suffer(length time.Duration, t diskFault) {
	var disks sync.WaitGroup
	for _, s := range g {
		disks.Go(func() { s.disk.suffer(length, t) })
	}
	disks.Wait()
}

func (f *fault) stallAllDisks() {
	f.announce("for %s", f.length)
	group(f.allServers()).suffer(f.length, diskFault{stall: forever})
}

func (f *fault) slowAllDisks() {
	speed := pick(f.dice, diskSpeeds[1:]...)
	f.announce("%s for %s", speed.name, 4*f.length)
	group(f.allServers()).suffer(4*f.length, diskFault{least: speed.least, stall: speed.most})
}

func (f *fault) hangDisk() {
	s := f.victim()
	f.announce("%s for %s", s.id, 2*f.length)
	s.disk.suffer(2*f.length, diskFault{stall: forever})
}

func (f *fault) slowDisk() {
	s, stall := f.victim(), f.dice.between(50*time.Millisecond, 3*f.heartbeatTimeout())
	f.announce("a write of %s takes up to %s, for %s", s.id, stall, 2*f.length)
	s.disk.suffer(2*f.length, diskFault{stall: stall})
}

func (f *fault) failWrites() {
	s, chance := f.victim(), pick(f.dice, 0.1, 0.5, 1)
	steps := pick(f.dice, writingSteps, writingSteps, []step{pick(f.dice, writingSteps...)})
	f.announce("%.0f%% on %s for %s, at %s", 100*chance, s.id, f.length, describe(steps))
	s.disk.suffer(f.length, diskFault{err: syscall.EIO, steps: steps, chance: chance})
}

func describe(steps []step) step {
	if len(steps) > 1 {
		return "any write"
	}
	return steps[0]
}

func (f *fault) failReads() {
	s, chance := f.victim(), pick(f.dice, 0.02, 0.2, 1)
	f.announce("%.0f%% on %s for %s", 100*chance, s.id, f.length)
	s.disk.suffer(f.length, diskFault{err: syscall.EIO, steps: []step{stepRead}, chance: chance})
}

func (f *fault) fillDisk() {
	s := f.victim()
	f.announce("%s for %s", s.id, f.length)
	go f.burst(20)
	s.disk.suffer(f.length, diskFault{err: syscall.ENOSPC, steps: allocatingSteps, chance: 1})
}

// flipBit damages a file. The server keeps it until the end of the round, or until it refuses to start: see replaceDamaged.
func (f *fault) flipBit() {
	if !f.changing.CompareAndSwap(false, true) {
		return
	}
	s := f.victim()
	where := s.disk.flipBit(f.dice)
	if where == "" {
		f.changing.Store(false)
		return
	}
	f.announce("%s, %s", s.id, where)
	go f.replaceDamaged(s)
}

func (f *fault) damage() damage { return pick(f.dice, kill, loseAll, loseEnd, loseSectors) }

func (f *fault) crash() {
	s, how := f.victim(), f.damage()
	if s.current.Load().mount.crash(how) {
		f.announce("%s: %s", s.id, how)
	}
}

// crashAt crashes a server at one of its next few steps of some kinds. That can be a step of its start.
func (f *fault) crashAt(steps []step, few int) {
	if s := f.victim(); f.springTrap(s, steps, few) {
		return
	}
	f.name = "crash"
	f.crash()
}

// springTrap reports whether the server has come to such a step in time, and has crashed.
func (f *fault) springTrap(s *server, steps []step, few int) bool {
	t := &trap{steps: steps, skip: f.dice.IntN(few), after: f.dice.chance(0.5), damage: f.damage(), sprung: make(chan step, 1)}
	if !s.disk.setTrap(t) {
		return false
	}
	defer s.disk.clearTrap(t)
	go f.burst(8)
	select {
	case at := <-t.sprung:
		when := "before"
		if t.after {
			when = "after"
		}
		f.announce("%s, %s %s: %s", s.id, when, at, t.damage)
		return true
	case <-time.After(6 * f.heartbeatTimeout()):
		return false
	}
}

// crashAll cuts the power of all servers when one of them is in the middle of a write.
func (f *fault) crashAll() {
	if !f.springTrap(f.victim(), writingSteps, 8) {
		f.announce("while nothing is written")
	}
	for _, s := range f.allServers() {
		s.current.Load().mount.crash(pick(f.dice, loseAll, loseEnd, loseSectors))
	}
}

// together returns when all functions have returned.
func together(functions ...func()) {
	var all sync.WaitGroup
	for _, f := range functions {
		all.Go(f)
	}
	all.Wait()
}
