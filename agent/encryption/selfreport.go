package encryption

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"maps"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Any holder of the gossip key can forge an answer to a gossip query. This file collects reports over RPC instead, where the sender
// presents a certificate. Servers can be called directly. Client agents have no RPC port, so a gossip query tells each of them to
// call a server and to send its report. Such a report is a self-report, and one collection of self-reports is a round.

// SelfReportQuery is the gossip query that tells client agents to send their reports over
// RPC. Its payload is the name of the round and the node ID of the server that asks.
// Nobody answers the query itself.
const SelfReportQuery = "lictor:state-encryption"

// roundDigits is the length of a round's name. The name is random, so that a self-report
// counts only for the round that asked for it.
const roundDigits = 32

// Limits on a round.
const (
	selfReportTries   = 2 // gossip may miss a member
	maxSelfReports    = 4 // self-reports accepted for one node name, besides the first one that is not strict
	maxServerID       = 64
	selfReportPayload = roundDigits + maxServerID
)

// selfReportCost is the servers' work for one self-report, as a multiple of the work for one answer over gossip.
const selfReportCost = 5

// maxSelfReportSpread limits the result of selfReportSpread.
const maxSelfReportSpread = 8 * time.Second

// selfReportSpread returns the time over which this number of agents spread their self-reports.
func selfReportSpread(agents int) time.Duration {
	return min(selfReportCost*spreadFor(agents), maxSelfReportSpread)
}

// SelfReport makes this agent's answer to a SelfReportQuery. It returns false if the query
// is another one, is malformed, comes too often, or repeats one that Deliver has answered.
func (g *Gatherer) SelfReport(query string, payload []byte) (wire.SelfReport, bool) {
	if query != SelfReportQuery || len(payload) <= roundDigits || len(payload) > selfReportPayload {
		return wire.SelfReport{}, false
	}
	round := string(payload[:roundDigits])
	if g.deliveredRound.Load() == round || !g.limit.Allow() {
		return wire.SelfReport{}, false
	}
	return wire.SelfReport{Round: round, Server: string(payload[roundDigits:]), Node: g.cfg.Node, Report: *g.cfg.Self()}, true
}

// Deliver calls send, which sends the self-report for a round to a server. In a large pool it first waits for a random time, so that the
// agents do not all call at the same moment.
func (g *Gatherer) Deliver(ctx context.Context, round string, send func() error) error {
	if spread := selfReportSpread(g.cfg.LAN.NumAlive()); spread > 0 {
		if !sleep.For(ctx, mathrand.N(spread)) {
			return ctx.Err()
		}
	}
	if err := send(); err != nil {
		return err
	}
	g.deliveredRound.Store(round)
	return nil
}

// Collector collects the self-reports of the client agents for a server. Its methods may be
// called from any goroutine.
type Collector struct {
	lan       Pool
	server    string // node ID
	log       hclog.Logger
	roundLock chan struct{} // semaphore: one round runs at a time

	mu    sync.Mutex // guards round
	round *round     // nil between rounds
}

type round struct {
	name        string
	counts      map[string]int  // number of self-reports by node name; only the agents listed here may send one
	missing     map[string]bool // client agents without a self-report
	weak        map[string]bool // client agents with a self-report that is not strict
	selfReports []wire.SelfReport
	done        chan struct{} // closed when none is missing
}

// NewCollector returns a collector for the server with this node ID. It starts nothing.
func NewCollector(lan Pool, server string, log hclog.Logger) *Collector {
	return &Collector{lan: lan, server: server, log: log, roundLock: make(chan struct{}, 1)}
}

// Collect returns the self-reports of the live client agents. It blocks until each has sent one, for half a minute at most. There
// may be several self-reports for one node name, because a certificate proves only the sender's role, and not its name.
func (c *Collector) Collect(ctx context.Context) ([]wire.SelfReport, error) {
	select {
	case c.roundLock <- struct{}{}:
		defer func() { <-c.roundLock }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	r := &round{counts: map[string]int{}, missing: map[string]bool{}, weak: map[string]bool{}, done: make(chan struct{})}
	for _, m := range c.lan.Members() {
		// An agent without the encryption tag does not know the query.
		if t := members.ParseTags(m.Tags); t.Encryption.Known() && t.Role == members.RoleClient && m.Status == serf.StatusAlive {
			r.counts[m.Name], r.missing[m.Name] = 0, true
		}
	}
	if len(r.missing) == 0 {
		return nil, nil
	}
	var name [roundDigits / 2]byte
	rand.Read(name[:])
	r.name = hex.EncodeToString(name[:])
	spread := selfReportSpread(len(r.missing))
	c.setRound(r)
	defer c.setRound(nil)
	for range selfReportTries {
		params := c.lan.DefaultQueryParams()
		params.Timeout = min(params.Timeout, answerTimeout)
		// The query is only for client agents, but it has no filter by tags. Serf would apply such a filter in a data race: it reads
		// an agent's tags while another goroutine may replace them.
		resp, err := c.lan.Query(SelfReportQuery, []byte(r.name+c.server), params)
		if err != nil {
			return nil, fmt.Errorf("could not query the client agents: %w", err)
		}
		resp.Close() // the self-reports arrive over RPC, not as answers to the query
		if timedOut := r.awaitSelfReports(ctx, spread, params.Timeout); !timedOut {
			break
		}
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(r.missing) > 0 {
		c.log.Debug("client agents have not reported their encryption", "missing", strings.Join(slices.Sorted(maps.Keys(r.missing)), " "))
	}
	return slices.Clone(r.selfReports), nil
}

// awaitSelfReports waits for the self-reports after a query has been sent, or until ctx ends. The agents send them at random times
// within spread. timedOut means that some are still missing after spread plus timeout.
func (r *round) awaitSelfReports(ctx context.Context, spread, timeout time.Duration) (timedOut bool) {
	askedAt := time.Now()
	select {
	case <-time.After(spread + timeout):
		return true
	case <-ctx.Done():
		return false
	case <-r.done:
	}
	// Each node name has a self-report. But some may be forged, so wait until the real agents have had time to send theirs.
	margin := min(spread, afterSpread)
	select {
	case <-time.After(time.Until(askedAt.Add(spread + margin))):
	case <-ctx.Done():
	}
	return false
}

func (c *Collector) setRound(r *round) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.round = r
}

// Take adds a self-report to the current round. It returns false if the round does not
// expect it, or has enough self-reports for that node name.
func (c *Collector) Take(s wire.SelfReport) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.round
	if r == nil || s.Round != r.name {
		return false
	}
	n, expected := r.counts[s.Node]
	isWeak := len(Weaknesses(&s.Report)) > 0
	isFirstWeak := isWeak && !r.weak[s.Node] // forged self-reports that say strict must not keep out the true one
	withinLimit := n < maxSelfReports || isFirstWeak
	if !expected || !withinLimit {
		return false
	}
	r.weak[s.Node] = r.weak[s.Node] || isWeak
	r.counts[s.Node]++
	// Package proof needs only the settings and the inventory. Without the rest, the self-reports of 20,000 agents fit into one reply.
	s.Report.LAN.Peers, s.Report.Troubles = nil, nil
	r.selfReports = append(r.selfReports, s)
	delete(r.missing, s.Node)
	wasLastMissing := n == 0 && len(r.missing) == 0
	if wasLastMissing {
		close(r.done)
	}
	return true
}
