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
	"github.com/hashicorp/serf/serf"

	"lictor/loglimit"
	"lictor/plural"
)

// AddrError says why joining through an address has failed.
type AddrError struct {
	Addr string
	Err  error
}

func (e AddrError) Error() string { return e.Addr + ": " + e.Err.Error() }
func (e AddrError) Unwrap() error { return e.Err }

// Join joins the pool through each address, and returns how many answered. An address is
// "host", "host:port" or "name/host:port". The default port is the pool's own. If a join
// fails because of encryption, the error says so. Join waits at most for the stream
// timeout of memberlist for each address (LAN 10 s, WAN 30 s), or until ctx ends.
func (p *Pool) Join(ctx context.Context, addrs []string) (n int, failed []AddrError) {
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

func (p *Pool) joinOne(addr string) (int, error) {
	p.link.joins.Add(1)
	defer p.link.joins.Add(-1)
	// An agent that joins gets no old events. But if the others have found it before, it would take new ones for old.
	return p.joinSerf([]string{addr}, p.NumAlive() < 2)
}

// joinSerf calls Serf's Join, one call after the other, as Serf does itself. It returns errLeaving as soon as this node
// leaves.
func (p *Pool) joinSerf(addrs []string, ignoreOld bool) (int, error) {
	select {
	case p.joining <- struct{}{}:
		defer func() { <-p.joining }()
		return p.serf().Join(addrs, ignoreOld)
	case <-p.goes:
		return 0, errLeaving
	}
}

// RetryOptions configure RetryJoin.
type RetryOptions struct {
	Addrs []string
	// Find looks for more addresses before each round. It may be nil.
	Find     func(context.Context) ([]string, error)
	Interval time.Duration // between rounds; see pause
	Max      int           // rounds that may fail; 0: no end
}

// candidates returns the addresses for one round. It removes this agent from the found
// addresses, because joining itself would look like a success.
func (p *Pool) candidates(ctx context.Context, o RetryOptions) ([]string, error) {
	if o.Find == nil {
		return o.Addrs, nil
	}
	found, err := o.Find(ctx)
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
func (o RetryOptions) pause(round int) time.Duration {
	if o.Max > 0 || o.Find != nil || round > 6 {
		return o.Interval
	}
	return min(o.Interval, time.Second<<max(0, round-1))
}

// RetryJoin tries to join through the addresses until another agent answers. It returns nil when it
// has joined or when ctx ends, and an error after Max failed rounds.
//
// All servers may have the same list of addresses, which then has their own, too. An agent that has found only itself goes on:
// if all did that at a time when the others could not be reached, nobody would look for them any more.
func (p *Pool) RetryJoin(ctx context.Context, o RetryOptions) error {
	p.log.Info("joining", "pool", p.cfg.Kind.String(), "addrs", o.Addrs)
	failures, alone := 0, false
	var waiting loglimit.Streak // the others may still be starting
	for round := 1; ; round++ {
		if alone && p.NumAlive() > 1 {
			return nil // the others have found this agent
		}
		addrs, err := p.candidates(ctx, o)
		if err != nil && ctx.Err() == nil {
			p.log.Warn("could not look for addresses to join", "pool", p.cfg.Kind.String(), "error", err)
		}
		n, failed := p.Join(ctx, addrs)
		if ctx.Err() != nil {
			return nil
		}
		if n > 0 && p.NumAlive() > 1 {
			p.log.Info("joined", "pool", p.cfg.Kind.String(), "contacted", n)
			return nil
		}
		// The first agent of a cluster finds no others. That is not a failure, because the next one finds it.
		before := alone
		if alone = n > 0 || len(addrs) == 0 && err == nil; !alone {
			failures++
		}
		level := waiting.Failed()
		for _, f := range failed {
			if p.allowJoinFailed(f) {
				p.log.Log(joinLevel(f.Err, level), "join failed", "pool", p.cfg.Kind.String(), "addr", f.Addr, "error", f.Err)
			}
		}
		if o.Max > 0 && failures >= o.Max {
			return fmt.Errorf("no address could be joined in %s", plural.Count(failures, "round"))
		}
		pause := o.pause(round)
		switch {
		case alone && !before:
			p.log.Info("no other agent is there yet; this one goes on looking", "pool", p.cfg.Kind.String())
		case !alone && p.link.limit.Allow("no join", ""):
			p.log.Log(level, "no address could be joined, will try again", "pool", p.cfg.Kind.String(), "in", pause)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
	}
}

// allowJoinFailed reports whether a line may say now that a join has failed.
func (p *Pool) allowJoinFailed(f AddrError) bool {
	if refused, ok := errors.AsType[*joinRefused](f.Err); ok && refused.peer.IsValid() {
		return p.link.allowBegan(refused.reason, refused.peer)
	}
	return p.link.limit.Allow("join", f.Addr)
}

// floodInterval is how often Flood looks for servers that are missing in the other pool.
const floodInterval = time.Minute

// Flood adds the servers of the LAN pool to the WAN pool or to the pool of a network area,
// when they join the LAN pool and every minute. It returns when ctx ends.
func Flood(ctx context.Context, lan, to *Pool) error {
	sub := lan.Subscribe(eventBuffer)
	defer sub.Close()
	tick := time.NewTicker(floodInterval)
	defer tick.Stop()
	var failing loglimit.Streak // a server may be restarting
	for {
		if flood(ctx, lan, to, &failing) {
			failing.End()
		}
		for again := false; !again; {
			select {
			case <-ctx.Done():
				return nil
			case <-tick.C:
				again = true
			case ev, ok := <-sub.C:
				if !ok {
					return nil
				}
				again = ev.EventType() == serf.EventMemberJoin
			}
		}
	}
}

// flood reports whether all servers are in the pool.
func flood(ctx context.Context, lan, to *Pool, failing *loglimit.Streak) (complete bool) {
	complete = true
	tag := "wan_join_port"
	if to.cfg.Kind == Area {
		tag = "port" // that of RPC
	}
	known := map[string]bool{}
	for _, m := range to.Members() {
		known[m.Name] = m.Status == serf.StatusAlive
	}
	for _, m := range lan.Members() {
		name := m.Name + "." + lan.cfg.Datacenter
		if !isServer(m) || m.Status != serf.StatusAlive || known[name] || m.Name == lan.cfg.Node {
			continue
		}
		port := to.LocalMember().Port
		if v, err := strconv.ParseUint(m.Tags[tag], 10, 16); err == nil && v > 0 {
			port = uint16(v)
		}
		addr := name + "/" + net.JoinHostPort(m.Addr.String(), strconv.Itoa(int(port)))
		if _, failed := to.Join(ctx, []string{addr}); len(failed) > 0 && ctx.Err() == nil {
			complete = false
			to.log.Log(joinLevel(failed[0].Err, failing.Failed()), "could not bring a server of this datacenter into the pool", "pool", to.cfg.Kind.String(), "server", m.Name, "error", failed[0].Err)
		}
	}
	return complete
}

// joinLevel returns the level for a failed join: absent if no agent answers, and Warn if one has refused.
func joinLevel(err error, absent hclog.Level) hclog.Level {
	if strings.HasPrefix(err.Error(), noAnswer) {
		return absent
	}
	return hclog.Warn
}
