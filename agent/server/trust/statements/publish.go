package statements

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/roster"
	"lictor/internal/limit/loglimit"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

const (
	// checkEvery is how often the leader looks at the facts that it cannot watch: the servers, and its gossip key.
	checkEvery = time.Second
	// quickChecks is how often it looks within one of the first pauses after a change. A new server is soon in Raft.
	quickChecks = 20
	// maxPause is the longest time between two attempts to publish. A server gets its row before it has its certificate, so an attempt is
	// repeated, less and less often, even if nothing seems to have changed.
	maxPause = time.Minute
)

// Lead publishes a statement whenever its facts change. It returns when ctx ends.
func (p *Publisher) Lead(ctx context.Context) {
	var failures loglimit.Streak
	backoff := sleep.Backoff{First: checkEvery, Limit: maxPause}
	lastInputs, pause, due := inputs{}, backoff.First, time.Now()
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		if in := p.inputs(ctx, ws); in != lastInputs {
			lastInputs, pause, due = in, backoff.First, time.Now()
		}
		if !time.Now().Before(due) {
			if err := p.Publish(ctx); err == nil {
				failures.End()
			} else if ctx.Err() == nil {
				p.cfg.Log.Log(failures.Failed(), "could not complete a trust statement; will try again", "error", err)
			}
			due, pause = time.Now().Add(pause), backoff.After(pause)
		}
		ws.WatchFor(ctx, min(pause/quickChecks, checkEvery))
	}
}

// inputs changes when a statement may be due. It is much cheaper to get than the facts themselves.
type inputs struct {
	serverAdded                                      <-chan struct{}
	casIndex, planIndex, revocationsIndex, minNumber uint64
	gossipKeys, servers                              string
}

func (p *Publisher) inputs(ctx context.Context, ws state.WatchSet) inputs {
	s, in := p.cfg.State(), inputs{serverAdded: p.cfg.Certificates.ServerAdded()}
	ws.Add(in.serverAdded)
	if !s.HasRoster() {
		return in
	}
	in.casIndex, _ = s.CARoots(ws)
	in.planIndex, _ = s.SecurePlan(ws)
	in.revocationsIndex, _ = s.Revocations(ws)
	in.minNumber, in.gossipKeys = s.MinStatementNumber(), fmt.Sprint(p.cfg.LAN.Fingerprints())
	servers, _ := p.cfg.RaftServers(ctx) // Publish reports the error
	for _, server := range servers {
		in.servers += fmt.Sprint(server.ID, server.Address)
	}
	return in
}

// Publish publishes statements until the newest one has the present facts. It does nothing in a cluster without a roster. Only the leader
// may call it.
//
// A statement does not wait for servers that are off: members would be ahead of their statement, and those servers could not come back to
// sign. Their signatures are added later, and until then the error is ErrNotProven.
func (p *Publisher) Publish(ctx context.Context) error {
	p.publishing.Lock()
	defer p.publishing.Unlock()
	return p.publishLocked(ctx)
}

func (p *Publisher) publishLocked(ctx context.Context) error {
	for p.cfg.MayWriteNotes() && p.cfg.State().HasRoster() {
		last := Newest(p.cfg.State())
		facts, err := p.facts(ctx, last)
		if err != nil {
			return err
		}
		next, err := p.draft(ctx, last, facts)
		if err != nil {
			return err
		}
		if next == nil {
			return p.completeProofs(ctx, last.Number, facts.Servers)
		}
		signed := &wire.SignedStatement{Text: next.Text}
		p.addSignatures(ctx, signed, last, facts.Servers)
		changes := []state.MetadataChange{state.StatementChange(next.Number, signed), state.NewestStatementChange(next.Number)}
		if next.Number > roster.Kept {
			changes = append(changes, state.StatementChange(next.Number-roster.Kept, nil))
		}
		if err := p.write(ctx, changes...); err != nil {
			return err
		}
		if last.MakesMembersWait(next, len(signed.Signatures)) {
			p.unprovenAt.Store(new(time.Now()))
		}
		p.cfg.Log.Debug("published a trust statement", "number", next.Number, "signatures", len(signed.Signatures))
	}
	return nil
}

// decisionTime is how long a running member takes to follow a statement that is not proven: its patience, and the rounds of its survey.
const decisionTime = roster.Patience + 15*time.Second

// MembersMayBeDeciding reports whether this server has published a statement without a proof so recently that members may still wait.
func (p *Publisher) MembersMayBeDeciding() bool { return time.Since(p.UnprovenAt()) < decisionTime }

// UnprovenAt returns when this server last published such a statement, or the zero time.
func (p *Publisher) UnprovenAt() time.Time {
	if at := p.unprovenAt.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// Current publishes the present facts, and returns the newest statement, even if it lacks signatures. It returns nil in a cluster without a
// roster. Only the leader may call it.
func (p *Publisher) Current(ctx context.Context) (*roster.Statement, error) {
	if err := p.Publish(ctx); err != nil && !errors.Is(err, ErrNotProven) {
		return nil, err
	}
	return Newest(p.cfg.State()), nil
}

// write waits for the outcome of its writes even if ctx ends. Otherwise the next call of Publish could miss a draft that is about to be
// committed, and write another one with the same number.
func (p *Publisher) write(ctx context.Context, changes ...state.MetadataChange) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return p.calls.WriteNotes(context.WithoutCancel(ctx), changes...)
}

// draft returns the statement after last, which is in Raft but not published yet, or nil if none is needed. A draft from an earlier attempt
// comes first, whatever the facts are by now, because servers may have signed it.
func (p *Publisher) draft(ctx context.Context, last *roster.Statement, facts roster.Facts) (*roster.Statement, error) {
	if pending := parse(p.cfg.State().Statement(nil, roster.NextNumber(last, facts.MinNumber))); pending != nil {
		return pending, nil
	}
	next, err := roster.Next(last, facts, rand.Text())
	if err != nil || next == nil {
		return nil, err
	}
	return next, p.write(ctx, state.StatementChange(next.Number, &wire.SignedStatement{Text: next.Text}))
}

// facts returns what the statement after last must say.
func (p *Publisher) facts(ctx context.Context, last *roster.Statement) (facts roster.Facts, err error) {
	if facts.Servers, facts.Keyrings, err = p.askServers(ctx, last); err != nil {
		return facts, err
	}
	s := p.cfg.State()
	facts.Signer = certificates.Fingerprint(certificates.ActiveRoot(s, nil))
	facts.CAs, facts.ConfiguredCAs = p.cfg.Plan.LocalCAs(), p.cfg.Certificates.ConfiguredCAs()
	if stolen := roster.ReplacedCAs(s.Evictions(nil)); !slices.Contains(stolen, facts.Signer) {
		facts.StolenCAs = stolen
	}
	_, facts.Revocations = s.Revocations(nil)
	if _, plan := s.SecurePlan(nil); plan != nil {
		facts.Change = plan.Keys
	}
	_, tokens := s.JoinTokens(nil)
	slices.SortFunc(tokens, func(a, b *wire.JoinToken) int { return cmp.Compare(a.ModifyIndex, b.ModifyIndex) })
	for _, token := range tokens {
		if token.Revoked && len(token.UsedBy) < token.Uses {
			facts.RevokedTokens = append(facts.RevokedTokens, token.ID)
		}
	}
	facts.MinNumber = s.MinStatementNumber()
	return facts, nil
}

// askServers returns the servers in Raft that have a row, each with the key that it names, and roster.Facts.Keyrings. A server keeps its key in
// last if it does not answer, or names the key of another member. A server counts before it has its vote, so that members know it when the
// others can be lost.
func (p *Publisher) askServers(ctx context.Context, last *roster.Statement) (servers []wire.StatementServer, keyrings [][]string, _ error) {
	inRaft, err := p.cfg.RaftServers(ctx)
	if err != nil {
		return nil, nil, err
	}
	var candidates []wire.StatementServer
	byID := map[string]*wire.RaftServer{}
	for _, s := range inRaft {
		byID[s.ID] = s
		candidates = append(candidates, wire.StatementServer{ID: s.ID, Addr: s.Address, Key: last.KeyOf(s.ID)})
	}
	slices.SortFunc(candidates, func(a, b wire.StatementServer) int { return strings.Compare(a.ID, b.ID) })
	isListed := map[string]bool{} // a key counts once, even if another server claims it too
	for i, a := range p.askAll(ctx, candidates, wire.StatementRef{}, len(candidates)/2+1) {
		server := candidates[i]
		if byID[server.ID].Voter {
			keyrings = append(keyrings, a.GossipKeys)
		}
		if a.err == nil && p.cfg.Certificates.IsKeyOf(byID[server.ID].Node, tlsutil.KeyID(a.Key)) {
			server.Key = a.Key
		}
		if id := tlsutil.KeyID(server.Key); !isListed[id] && p.cfg.Certificates.IsServerKey(id) {
			servers, isListed[id] = append(servers, server), true
		}
	}
	return servers, keyrings, ctx.Err()
}

// ErrNotProven means that a published statement lacks signatures which it can still get.
var ErrNotProven = errors.New("a trust statement lacks signatures")

// completeProofs adds the missing signatures to the latest statements.
func (p *Publisher) completeProofs(ctx context.Context, newest uint64, servers []wire.StatementServer) error {
	s := p.cfg.State()
	for number := max(p.completeUpTo, newest-min(newest, roster.MaxOffered)) + 1; number <= newest; number++ {
		signed := s.Statement(nil, number)
		if last := predecessor(s, signed); last != nil && !last.HasEnough(len(signed.Signatures), servers) {
			silent := p.addSignatures(ctx, signed, last, servers)
			if !last.HasEnough(len(signed.Signatures), servers) {
				return fmt.Errorf("%w: start the servers at %s, or remove them (lictor force-leave)", ErrNotProven, strings.Join(silent, ", "))
			}
			if err := p.write(ctx, state.StatementChange(number, signed)); err != nil {
				return err
			}
		}
		p.completeUpTo = number
	}
	return nil
}

// predecessor returns the statement whose servers sign another one, or nil. signed may be nil.
func predecessor(s *state.Store, signed *wire.SignedStatement) *roster.Statement {
	if statement := parse(signed); statement != nil {
		return parse(s.Statement(nil, statement.NumberBefore()))
	}
	return nil
}

// addSignatures asks the servers that are in last to sign the statement after it. It returns the addresses of those that have not done so.
func (p *Publisher) addSignatures(ctx context.Context, signed *wire.SignedStatement, last *roster.Statement, servers []wire.StatementServer) (silent []string) {
	if signed.Signatures == nil {
		signed.Signatures = map[string][]byte{}
	}
	due := slices.DeleteFunc(slices.Clone(servers), func(s wire.StatementServer) bool {
		id := tlsutil.KeyID(s.Key)
		return !last.HasServer(id) || signed.Signatures[id] != nil
	})
	if len(due) == 0 {
		return nil
	}
	for i, a := range p.askAll(ctx, due, parse(signed).Ref(), last.Majority()-len(signed.Signatures)) {
		if a.err == nil && tlsutil.IsStatementSignature(due[i].Key, signed.Text, a.Signature) {
			signed.Signatures[tlsutil.KeyID(due[i].Key)] = a.Signature
		} else {
			silent = append(silent, due[i].Addr)
		}
	}
	return silent
}

type signAnswer struct {
	wire.SignStatementReply
	err error
}

// lateAnswers is how long askAll waits for further answers when it has enough. A server that is gone must not delay a revocation.
const lateAnswers = 250 * time.Millisecond

// askAll calls Roster.Sign on all servers at the same time. enough is the number of successes that the caller needs.
func (p *Publisher) askAll(ctx context.Context, servers []wire.StatementServer, statement wire.StatementRef, enough int) []signAnswer {
	ctx, cancel := context.WithTimeout(ctx, signTimeout)
	defer cancel()
	req, answers := &wire.SignStatementRequest{Statement: statement}, make([]signAnswer, len(servers))
	var asked sync.WaitGroup
	var successes atomic.Int64
	for i, server := range servers {
		asked.Go(func() {
			a := &answers[i]
			if server.ID == p.cfg.NodeID {
				a.err = p.sign(ctx, req, &a.SignStatementReply)
			} else {
				a.err = p.cfg.Router.CallServer(ctx, p.cfg.Datacenter, server.Addr, wire.MethodRosterSign, req, &a.SignStatementReply)
			}
			if a.err == nil && successes.Add(1) == int64(enough) {
				time.AfterFunc(lateAnswers, cancel)
			}
		})
	}
	asked.Wait()
	return answers
}
