// Package needs is an agent's side of the question that "acl report" asks: what will you write later? A healthy service or a held lock
// can go for hours without a request, so the requests that report mode has seen do not tell what enforcement would break.
//
// A server asks with the gossip query wire.ACLNeedsQuery. Each agent answers with the RPC method ACL.Needs, because the answer has tokens.
// No message is sent while nobody reads the report.
package needs

import (
	"context"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

const (
	// Any member can send a query. These constants limit the work that it causes.
	answerRate, answerBurst = 5, 20
	longestSpread           = 30 * time.Second
	answerTimeout           = 10 * time.Second

	// remembered is how many sessions and locks a Teller knows. The report counts other sessions as unknown.
	remembered = 4096
)

// Teller answers the query, and remembers the tokens with which the programs of this agent hold sessions and locks. The zero value is
// ready, and is safe for concurrent use.
type Teller struct {
	mu    sync.Mutex
	limit *rate.Limiter
	round string // the last round that is answered or being answered
	held  map[holding]wire.ACLNeed
}

// holding is a session, or a key that the session has locked.
type holding struct{ session, key string }

// Note looks at a successful call of a program, and remembers or forgets a session or a lock in the datacenter dc.
func (t *Teller) Note(dc, method string, args, reply any) {
	var (
		h     holding
		holds bool
	)
	switch req := args.(type) {
	case *wire.SessionRequest:
		h.session = req.Session.ID
		if id, ok := reply.(*string); ok && req.Op == wire.SessionCreate {
			h.session, holds = *id, true
		}
	case *wire.SessionSpecificRequest:
		if method == wire.MethodSessionRenew {
			h.session, holds = req.SessionID, true
		}
	case *wire.KVSRequest:
		if succeeded, ok := reply.(*bool); ok && *succeeded && (req.Op == wire.KVLock || req.Op == wire.KVUnlock) {
			h, holds = holding{req.DirEnt.Session, req.DirEnt.Key}, req.Op == wire.KVLock
		}
	}
	if h.session == "" {
		return
	}
	req := args.(interface {
		wire.WithToken
		RequestDatacenter() string
	})
	if asked := req.RequestDatacenter(); asked != "" && !wire.SameName(asked, dc) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	// The locks of a session end with it. A program that renews it with another token will release them with that token, too.
	if old, known := t.held[h]; h.key == "" && (!holds || known && old.Token != req.RequestToken()) {
		maps.DeleteFunc(t.held, func(other holding, _ wire.ACLNeed) bool { return other.session == h.session })
	}
	delete(t.held, h)
	if !holds {
		return
	}
	if t.held == nil || len(t.held) >= remembered {
		t.held = map[holding]wire.ACLNeed{} // most of them have expired, and the others return when they are renewed
	}
	t.held[h] = wire.ACLNeed{Token: req.RequestToken(), From: *req.Caller(), Session: h.session, Key: h.key}
}

// Forget drops the tokens of all sessions and locks.
func (t *Teller) Forget() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held = nil
}

// Send adds the agent's own needs to req, and calls ACL.Needs.
type Send func(ctx context.Context, req *wire.ACLNeedsRequest) error

// Accept reads the payload of a query. It returns the function that waits for this agent's turn and answers, or nil if the query needs
// no answer.
func (t *Teller) Accept(payload []byte) (answer func(context.Context, Send) error) {
	var q wire.ACLNeedsQuestion
	if json.Unmarshal(payload, &q) != nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.limit == nil {
		t.limit = rate.NewLimiter(answerRate, answerBurst)
	}
	if q.Round == t.round || !t.limit.Allow() {
		return nil
	}
	t.round = q.Round
	return func(ctx context.Context, send Send) error { return t.answer(ctx, q, send) }
}

func (t *Teller) answer(ctx context.Context, q wire.ACLNeedsQuestion, send Send) error {
	if q.Spread > 0 && !sleep.For(ctx, rand.N(min(q.Spread, longestSpread))) {
		return nil
	}
	t.mu.Lock()
	req := &wire.ACLNeedsRequest{Round: q.Round, Server: q.Server, Needs: slices.Collect(maps.Values(t.held))}
	t.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	err := send(ctx, req)

	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil && t.round == q.Round {
		t.round = "" // answer again when the server repeats its query
	}
	return err
}
