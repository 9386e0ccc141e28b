package gossip

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/limit/loglimit"
	"lictor/internal/sleep"
	"lictor/internal/text/plural"
)

// AddrError says why joining through an address has failed.
type AddrError struct {
	Addr string
	Err  error
}

func (e AddrError) Error() string { return e.Addr + ": " + e.Err.Error() }
func (e AddrError) Unwrap() error { return e.Err }

// Refused reports whether an agent has answered, and the join has failed because its encryption does not fit ours.
func (e AddrError) Refused() bool {
	_, ok := errors.AsType[*joinRefused](e.Err)
	return ok
}

// Join joins the pool through each address, and returns how many answered. An address is
// "host", "host:port" or "name/host:port". The default port is the pool's own. If a join
// fails because of encryption, the error says so. Join waits at most for the stream
// timeout of memberlist for each address (LAN 10 s, WAN 30 s), or until ctx ends.
//
// If peers refuse the primary key, and the pool then switches to their key (see keyFollower), Join tries those peers again.
func (p *Pool) Join(ctx context.Context, addrs []string) (n int, failed []AddrError) {
	before := p.link.encryption.Load().fingerprint()
	n, firstFailures := p.joinEach(ctx, addrs)
	if !slices.ContainsFunc(firstFailures, AddrError.Refused) || ctx.Err() != nil {
		return n, firstFailures
	}
	if p.followRefusers(); p.link.encryption.Load().fingerprint() == before {
		return n, firstFailures
	}
	var refused []string
	for _, f := range firstFailures {
		if f.Refused() {
			refused = append(refused, f.Addr)
		} else {
			failed = append(failed, f)
		}
	}
	more, secondFailures := p.joinEach(ctx, refused)
	return n + more, append(failed, secondFailures...)
}

// joinEach makes one attempt with each address.
func (p *Pool) joinEach(ctx context.Context, addrs []string) (n int, failed []AddrError) {
	for i, addr := range addrs {
		type result struct {
			n   int
			err error
		}
		done := make(chan result, 1)
		go func() {
			n, err := p.joinOne(addr)
			done <- result{n, err}
		}()
		select {
		case r := <-done:
			n += r.n
			if r.err != nil {
				failed = append(failed, AddrError{addr, p.explainJoin(r.err)})
			}
		case <-ctx.Done():
			for _, rest := range addrs[i:] {
				failed = append(failed, AddrError{rest, ctx.Err()})
			}
			return n, failed
		}
	}
	return n, failed
}

// joinOne joins through one address, and returns how many agents have answered.
func (p *Pool) joinOne(addr string) (int, error) {
	p.link.joins.Add(1)
	defer p.link.joins.Add(-1)
	// A node that is alone ignores the events from before its join. If other members have already found this node, it must
	// not ignore any: Serf would drop new events as if they were old.
	isAlone := p.NumAlive() < 2
	if isAlone {
		return p.joinSerf([]string{addr}, ignoreOldEvents)
	}
	return p.joinSerf([]string{addr}, deliverOldEvents)
}

// oldEvents says what Serf does with the user events from before a join.
type oldEvents int

const (
	deliverOldEvents oldEvents = iota
	ignoreOldEvents
)

// joinSerf calls Serf's Join. Calls run one at a time, as they do inside Serf. A call that waits for its turn returns
// errLeaving as soon as this node leaves.
func (p *Pool) joinSerf(addrs []string, old oldEvents) (int, error) {
	select {
	case p.joinLock <- struct{}{}:
		defer func() { <-p.joinLock }()
		n, err := p.serf().Join(addrs, old == ignoreOldEvents)
		if n > 0 && p.NumAlive() > 1 {
			p.announcedJoin.Store(true)
			sleep.Wake(p.joinSucceeded)
		}
		return n, err
	case <-p.leaveStarted:
		return 0, errLeaving
	}
}

// RetryOptions configure RetryJoin.
type RetryOptions struct {
	Addrs []string
	// Find looks for more addresses before each round. It may be nil.
	Find     func(context.Context) ([]string, error)
	Interval time.Duration // between rounds; see pause
	Max      int           // rounds that may fail; 0: no limit
	Tried    func()        // called after each round, when the members that have answered are known; may be nil
	// Check gets the result of each round, also in StayJoined. If it returns an error, the joining ends with it. It may be nil.
	Check func(answered int, failed []AddrError) error
	// Again starts the next round at once, even if the agent has joined. It may be nil.
	Again <-chan struct{}
}

// awaitRound pauses before a round. It returns false if ctx ends. isRequested means that o.Again has ended the pause.
func (o RetryOptions) awaitRound(ctx context.Context, pause time.Duration) (ok, isRequested bool) {
	select {
	case <-ctx.Done():
	case <-time.After(pause):
	case <-o.Again:
		isRequested = true
	}
	return ctx.Err() == nil, isRequested
}

func (o RetryOptions) check(answered int, failed []AddrError) error {
	if o.Check == nil {
		return nil
	}
	return o.Check(answered, failed)
}

// candidates returns the addresses for one round: those of o.Addrs, and up to maxFound random ones from o.Find. It removes this
// agent from the found addresses, because joining itself would look like a success. If Find fails, candidates logs the error,
// and returns it together with the addresses that it has.
func (p *Pool) candidates(ctx context.Context, o RetryOptions) ([]string, error) {
	if o.Find == nil {
		return o.Addrs, nil
	}
	found, err := o.Find(ctx)
	if err != nil && ctx.Err() == nil {
		p.log.Warn("could not look for addresses to join", "pool", p.cfg.Kind.String(), "error", err)
	}
	self := p.LocalMember()
	port := strconv.Itoa(int(self.Port))
	others := slices.DeleteFunc(slices.Clone(found), func(addr string) bool {
		return addr == self.Addr.String() || addr == net.JoinHostPort(self.Addr.String(), port)
	})
	rand.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	return append(slices.Clone(o.Addrs), others[:min(len(others), maxFound)]...), err
}

// maxFound limits how many found addresses one round tries. A cloud may list thousands of
// machines. Each join exchanges the whole member list, and each machine that is off costs a
// timeout.
const maxFound = 16

// pause returns how long to wait after a failed round. The first pauses are short,
// because agents that start together often miss each other by a second. If Max limits the
// rounds, or Find asks a cloud for addresses, every pause is the whole interval.
func (o RetryOptions) pause(round int, failed []AddrError) time.Duration {
	const shortPauses = 6   // 1 s, 2 s, 4 s, and so on
	const renameRounds = 60 // enough for the old name of this agent to fail; a conflict that lasts longer is with a clone
	hasConflict := func(f AddrError) bool { return strings.Contains(f.Err.Error(), conflictingID) }
	switch {
	case o.Max > 0 || o.Find != nil:
		return o.Interval
	case round <= renameRounds && slices.ContainsFunc(failed, hasConflict):
		return min(time.Second, o.Interval)
	case round > shortPauses:
		return o.Interval
	}
	return sleep.Backoff{First: time.Second, Limit: o.Interval}.Nth(round)
}

// RetryJoin tries to join through the addresses until another agent answers. It returns nil when it has joined or when
// ctx is done, and an error after Max failed rounds.
//
// All servers may have the same list of addresses, which then includes each server's own. An agent that has reached
// only itself keeps trying. Otherwise servers that start while they cannot reach each other would all stop, and never
// form one pool.
func (p *Pool) RetryJoin(ctx context.Context, o RetryOptions) error {
	p.log.Info("joining", "pool", p.cfg.Kind.String(), "addrs", o.Addrs)
	defer p.retrying.Store(nil)
	failures := 0
	alone := false                    // the latest round has reached only this agent, or had no address to try
	var failureStreak loglimit.Streak // lowers the log level of the first failures, because the other agents may still be starting
	for round := 1; ; round++ {
		addrs, err := p.candidates(ctx, o)
		n, failed := p.Join(ctx, addrs)
		if ctx.Err() != nil {
			return nil
		}
		if o.Tried != nil {
			o.Tried()
		}
		if err := o.check(n, failed); err != nil {
			return err
		}
		if n > 0 && p.NumAlive() > 1 {
			p.log.Info("joined", "pool", p.cfg.Kind.String(), "contacted", n)
			return nil
		}
		// If n > 0 here, the pool has no other member: this agent has answered itself. Being alone is normal for the first agent
		// of a cluster. It does not count as a failure, because the next agent will join this one.
		wasAlone := alone
		nothingToJoin := len(addrs) == 0 && err == nil
		alone = n > 0 || nothingToJoin
		if !alone {
			failures++
		}
		p.retrying.Store(&failed)
		level := failureStreak.Failed()
		p.logJoinFailures(failed, level)
		if o.Max > 0 && failures >= o.Max {
			return fmt.Errorf("no address could be joined in %s", plural.Count(failures, "round"))
		}
		pause := o.pause(round, failed)
		switch {
		case alone && !wasAlone:
			p.log.Info("found no other agent yet, will keep trying", "pool", p.cfg.Kind.String())
		case !alone && p.link.limit.Allow("no join", ""):
			p.log.Log(level, "no address could be joined, will try again", "pool", p.cfg.Kind.String(), "in", pause)
		}
		ok, isRequested := o.awaitRound(ctx, pause)
		if wasFound := alone && p.NumAlive() > 1; !ok || wasFound && !isRequested {
			return nil
		}
	}
}

// StayJoined calls RetryJoin, and then tries the addresses again at each interval in which lacksServers returns true, until ctx is
// done. A name or a cloud may lead to new servers by then. Only a few members of the pool try in each interval, because one
// success is enough for all. o.Max limits only the first join.
func (p *Pool) StayJoined(ctx context.Context, o RetryOptions, lacksServers func() bool) error {
	if err := p.RetryJoin(ctx, o); err != nil {
		return err
	}
	for {
		ok, isRequested := o.awaitRound(ctx, sleep.Aligned(o.Interval))
		if !ok {
			return nil
		}
		if isDue := isRequested || p.inRandomSample(seekers) && lacksServers(); p.Leaving() || !isDue {
			continue
		}
		addrs, _ := p.candidates(ctx, o) // it has logged the error
		if n, failed := p.Join(ctx, addrs); ctx.Err() == nil && !p.Leaving() {
			p.logJoinFailures(failed, hclog.Debug)
			if err := o.check(n, failed); err != nil {
				return err
			}
		}
	}
}

// logJoinFailures logs the failed joins of one round.
func (p *Pool) logJoinFailures(failed []AddrError, noAnswerLevel hclog.Level) {
	for _, f := range failed {
		if p.allowJoinFailureLog(f) {
			p.log.Log(joinLevel(f.Err, noAnswerLevel), "join failed", "pool", p.cfg.Kind.String(), "addr", f.Addr, "error", f.Err)
		}
	}
}

// allowJoinFailureLog is the rate limit for log lines about a failed join.
func (p *Pool) allowJoinFailureLog(f AddrError) bool {
	if refused, ok := errors.AsType[*joinRefused](f.Err); ok && refused.peer.IsValid() {
		return p.link.allowOutgoingLog(refused.reason, refused.peer.Addr())
	}
	return p.link.limit.Allow("join", f.Addr)
}

// joinLevel returns the log level for a failed join: noAnswerLevel if no agent answers, and Warn for any other failure.
func joinLevel(err error, noAnswerLevel hclog.Level) hclog.Level {
	if errors.Is(err, errNoAnswer) {
		return noAnswerLevel
	}
	return hclog.Warn
}

// memberAddr returns the address of a member in the form that Join takes.
func memberAddr(m Member) string {
	return m.Name + "/" + net.JoinHostPort(m.Addr.String(), strconv.Itoa(int(m.Port)))
}
