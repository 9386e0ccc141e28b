package encryption

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
)

// This file has both ends of the gossip query for reports. Gossip works even if RPC is broken, but each answer is one UDP packet to
// the asking agent, and may be lost. So the agents of a large pool spread their answers over some time, and the query is repeated
// for missing answers.

// QueryName is the name of the gossip query that agents answer with their report.
const QueryName = "lictor:encryption"

// Limits on the cost of asking and answering.
const (
	answerTimeout = 5 * time.Second // how long to wait for answers
	answerRate    = 5               // answers that this agent gives per second
	answerBurst   = 10
	repeats       = 4 // how often the agents that have not answered are asked again
)

// Up to maxAtOnce agents answer at the same moment. In a larger pool, each agent answers at a random time within a period, the
// spread. The spread is spreadPerAgent for each agent: two seconds for 5,000 agents.
const (
	maxAtOnce      = 128
	spreadPerAgent = 400 * time.Microsecond
	maxSpread      = 3 * time.Second
	afterSpread    = 3 * time.Second        // minimum time for repeated queries after the spread
	answerGap      = 300 * time.Millisecond // without a report for this long, no more are on their way
)

// spreadFor returns the time over which so many agents spread their answers.
func spreadFor(agents int) time.Duration {
	if agents <= maxAtOnce {
		return 0
	}
	return min(time.Duration(agents)*spreadPerAgent, maxSpread)
}

// question is the payload of a query: the spread in milliseconds as two bytes, and then the filter. An empty payload asks all
// agents to answer at once.
type question struct {
	spread     time.Duration
	recipients nameFilter
}

const spreadBytes = 2

func (q question) encode() []byte {
	if q.spread == 0 && len(q.recipients) == 0 {
		return nil
	}
	return append(binary.BigEndian.AppendUint16(nil, uint16(q.spread.Milliseconds())), q.recipients...)
}

func parseQuestion(payload []byte) question {
	if len(payload) < spreadBytes {
		return question{}
	}
	spread := time.Duration(binary.BigEndian.Uint16(payload)) * time.Millisecond
	return question{min(spread, maxSpread), payload[spreadBytes:]}
}

// nameFilter is a Bloom filter of the names of agents, because a query has room for only a few dozen names. It matches the names that
// it was made of, and a few others. An empty filter matches all names.
type nameFilter []byte

const (
	filterHashes       = 4
	filterBytesPerName = 2 // about 1 of 400 other names then matches
	maxFilterBytes     = 512
	maxNameBytes       = 400 // up to this size, a query lists the names and needs no filter
)

func newNameFilter(names []string) nameFilter {
	f := make(nameFilter, min(len(names)*filterBytesPerName, maxFilterBytes))
	for _, name := range names {
		for _, bit := range f.bitsOf(name) {
			f[bit/8] |= 1 << (bit % 8)
		}
	}
	return f
}

func (f nameFilter) bitsOf(name string) (bits [filterHashes]uint32) {
	sum := sha256.Sum256([]byte(name))
	for i := range bits {
		bits[i] = binary.BigEndian.Uint32(sum[4*i:]) % uint32(8*len(f))
	}
	return bits
}

func (f nameFilter) matches(name string) bool {
	if len(f) == 0 {
		return true
	}
	bits := f.bitsOf(name)
	return !slices.ContainsFunc(bits[:], func(bit uint32) bool { return f[bit/8]&(1<<(bit%8)) == 0 })
}

// Answer handles a gossip query. It returns false if name is not QueryName. It calls respond with this agent's report,
// unless the query is for other agents, or queries come more often than answerRate. It does not block: if the query asks for a
// later answer, respond is called from another goroutine, within maxSpread.
func (g *Gatherer) Answer(name string, payload []byte, respond func([]byte) error) bool {
	if name != QueryName {
		return false
	}
	q := parseQuestion(payload)
	if !q.recipients.matches(g.cfg.Node) || !g.limit.Allow() {
		return true
	}
	b, err := Encode(g.cfg.Self()) // now, so that all reports are from nearly the same moment
	send := func() {
		if err == nil {
			err = respond(b)
		}
		if err != nil {
			g.cfg.Log.Debug("could not answer a query for this agent's encryption report", "error", err)
		}
	}
	if q.spread > 0 {
		time.AfterFunc(rand.N(q.spread), send)
	} else {
		send()
	}
	return true
}

// sendQuery sends a query for reports. answers is closed after params.Timeout, or by stop.
type sendQuery func(payload []byte, params *serf.QueryParam) (answers <-chan serf.NodeResponse, stop func(), err error)

func (g *Gatherer) queryLAN(payload []byte, params *serf.QueryParam) (<-chan serf.NodeResponse, func(), error) {
	r, err := g.cfg.LAN.Query(QueryName, payload, params)
	if err != nil {
		return nil, nil, err
	}
	return r.ResponseCh(), r.Close, nil
}

// answer is the response to a query. isFromRepeat is true if the query was a repeat.
type answer struct {
	serf.NodeResponse
	isFromRepeat bool
}

// collect asks the agents, and fills their rows with their reports. It returns when all have answered, after some seconds, or when ctx
// ends. spansTime is true if the reports may be from different moments, because the answers were spread or one came from a repeat.
func (g *Gatherer) collect(ctx context.Context, rowsByNode map[string]*wire.EncryptionRow, poolSize int) (spansTime bool) {
	var forwarders sync.WaitGroup
	defer forwarders.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	spread := spreadFor(len(rowsByNode))
	limit := min(g.cfg.LAN.DefaultQueryParams().Timeout, answerTimeout)
	if spread > 0 {
		limit = max(limit, spread+afterSpread)
		spansTime = true
	}
	unanswered, answers := maps.Clone(rowsByNode), make(chan answer)
	// The repeats are evenly spaced over the time that remains after the spread.
	pause := (limit - spread) / (repeats + 1)
	// Each query goes to the agents that are still missing. Earlier queries stay open, and all of them forward their responses to answers.
	for try := 0; try <= repeats && len(unanswered) > 0; try++ {
		q, params := question{spread: spread}, g.cfg.LAN.DefaultQueryParams()
		params.Timeout = limit
		if spread > 0 {
			params.Timeout = gatherTimeout // late answers count too
		}
		// The first query goes to the whole pool if at least half of the pool is wanted. Every other query names its recipients.
		if isForAll := try == 0 && len(unanswered) >= poolSize/2; !isForAll {
			q, params.FilterNodes = questionFor(slices.Sorted(maps.Keys(unanswered)))
		}
		responses, stop, err := g.send(q.encode(), params)
		if err != nil {
			g.cfg.Log.Warn("could not ask the agents for their encryption status", "error", err)
			return spansTime
		}
		context.AfterFunc(ctx, stop)
		forwarders.Go(func() {
			for r := range responses {
				select {
				case answers <- answer{r, try > 0}:
				case <-ctx.Done():
				}
			}
		})
		if usedRepeat := receive(ctx, answers, unanswered, q.spread+pause); usedRepeat {
			spansTime = true
		}
		if ctx.Err() != nil {
			break
		}
	}
	return spansTime
}

// questionFor returns a query that only the unanswered agents should answer. If their names fit into a query, it returns them for
// Serf's FilterNodes. Otherwise names is nil, and q has a Bloom filter.
func questionFor(unanswered []string) (q question, names []string) {
	if len(strings.Join(unanswered, " ")) <= maxNameBytes {
		return question{}, unanswered
	}
	return question{spreadFor(len(unanswered)), newNameFilter(unanswered)}, nil
}

// receive puts each arriving report into its row, and deletes the row from the map unanswered. It returns when that map is empty, after
// minWait, or when ctx ends. While reports keep arriving, it waits longer: the remaining reports are then late and not lost, and a
// repeated query would add to the load that delays them. usedRepeat is true if a report was the answer to a repeated query.
func receive(ctx context.Context, answers <-chan answer, unanswered map[string]*wire.EncryptionRow, minWait time.Duration) (usedRepeat bool) {
	deadline, timeout := time.Now().Add(minWait), time.NewTimer(minWait)
	defer timeout.Stop()
	for len(unanswered) > 0 {
		select {
		case <-ctx.Done():
			return usedRepeat
		case <-timeout.C:
			return usedRepeat
		case a := <-answers:
			row := unanswered[a.From]
			if row == nil {
				continue
			}
			report, err := Decode(a.Payload)
			if err != nil {
				continue // its row keeps the note that the agent did not answer
			}
			ApplyReport(row, report)
			delete(unanswered, a.From)
			usedRepeat = usedRepeat || a.isFromRepeat
			waitForNextReport := min(minWait, answerGap)
			timeout.Reset(max(time.Until(deadline), waitForNextReport))
		}
	}
	return usedRepeat
}
