package encryption

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/rpc/wire"
)

// An answer to a gossip query can come from anybody who has the gossip key. This file
// gets reports over RPC instead, where the sender shows a certificate. Servers can simply
// be asked. Client agents listen on no port, so each is told by a gossip query to call a
// server and to state its report there.

// StatementQuery is the gossip query that has client agents state their reports over
// RPC. Its payload is the name of the round and the node ID of the server that asks.
// Nobody answers the query itself.
const StatementQuery = "lictor:state-encryption"

// roundDigits is the length of a round's name. The name is random, so that a statement
// counts only for the round that asked for it.
const roundDigits = 32

// Limits on a round.
const (
	statementTries   = 2 // gossip may miss a member
	maxStatements    = 4 // statements accepted for one name
	maxServerID      = 64
	statementPayload = roundDigits + maxServerID
)

// Statement makes this agent's answer to a StatementQuery. It returns false if the query
// is another one, is malformed, or comes too often.
func (g *Gatherer) Statement(query string, payload []byte) (wire.EncryptionStatement, bool) {
	if query != StatementQuery || len(payload) <= roundDigits || len(payload) > statementPayload || !g.limit.Allow() {
		return wire.EncryptionStatement{}, false
	}
	return wire.EncryptionStatement{
		Round: string(payload[:roundDigits]), Server: string(payload[roundDigits:]), Node: g.cfg.Node, Report: *g.cfg.Self(),
	}, true
}

// Collector collects the statements of the client agents for a server. Its methods may be
// called from any goroutine.
type Collector struct {
	lan    Pool
	server string // node ID
	log    hclog.Logger
	turn   chan struct{} // held by the caller whose round runs

	mu    sync.Mutex // guards round
	round *round     // nil between rounds
}

type round struct {
	name    string
	counts  map[string]int  // statements by client agent
	missing map[string]bool // client agents without one
	got     []wire.EncryptionStatement
	done    chan struct{} // closed when none is missing
}

// NewCollector returns a collector for the server with this node ID. It starts nothing.
func NewCollector(lan Pool, server string, log hclog.Logger) *Collector {
	return &Collector{lan: lan, server: server, log: log, turn: make(chan struct{}, 1)}
}

// Collect returns the statements of the client agents that are alive. It blocks until each
// has made one, for some seconds at most. A name may have several: nothing but the
// certificate, which names only a role, ties a statement to the agent of that name.
func (c *Collector) Collect(ctx context.Context) ([]wire.EncryptionStatement, error) {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	r := &round{counts: map[string]int{}, missing: map[string]bool{}, done: make(chan struct{})}
	for _, m := range c.lan.Members() {
		// An agent without the tag does not know the query.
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
	c.begin(r)
	defer c.begin(nil)
	for range statementTries {
		params := c.lan.DefaultQueryParams()
		params.Timeout = min(params.Timeout, answerTimeout)
		// There is no filter by tags, although servers do not answer: Serf reads an agent's tags for it
		// while another goroutine may replace them.
		resp, err := c.lan.Query(StatementQuery, []byte(r.name+c.server), params)
		if err != nil {
			return nil, fmt.Errorf("could not ask the client agents: %w", err)
		}
		resp.Close()
		select {
		case <-r.done:
		case <-time.After(params.Timeout):
			continue
		case <-ctx.Done():
		}
		break
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(r.missing) > 0 {
		c.log.Debug("client agents have not stated their encryption", "missing", strings.Join(slices.Sorted(maps.Keys(r.missing)), " "))
	}
	return slices.Clone(r.got), nil
}

func (c *Collector) begin(r *round) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.round = r
}

// Take adds a statement to the current round. It returns false if the round does not
// expect it.
func (c *Collector) Take(s wire.EncryptionStatement) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.round
	if r == nil || s.Round != r.name {
		return false
	}
	n, expected := r.counts[s.Node]
	if !expected || n >= maxStatements {
		return false
	}
	r.counts[s.Node]++
	r.got = append(r.got, s)
	delete(r.missing, s.Node)
	if n == 0 && len(r.missing) == 0 {
		close(r.done)
	}
	return true
}
