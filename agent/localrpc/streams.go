package localrpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/telemetry/logs"
	"lictor/internal/limit"
)

// A stream is a command that keeps sending records after its answer: monitor sends log lines, stream sends gossip events, and
// query sends the responses to a Serf query. Each record carries the sequence number of the request that opened the stream.
// The client can send other requests meanwhile.

// eventBuffer is how many events may wait for a slow reader.
const eventBuffer = 512

// maxQueryTime is the maximum timeout of a query.
const maxQueryTime = 10 * time.Minute

var errTooManyStreams = errors.New("too many streams on this connection")

// streams are the streams of one connection. Each has its own goroutine, and all end with
// the connection.
type streams struct {
	c    *session
	ctx  context.Context // ends with the connection
	done sync.WaitGroup

	mu      sync.Mutex              // guards the fields below
	open    map[uint64]*openStream  // by the sequence number of the request
	nextID  uint64                  // the ID that the next entry of queries gets
	queries map[uint64]pendingQuery // the Serf queries that were sent to the client as events
}

// pendingQuery is a query that waits for the respond command. It has its own copy of the
// deadline, because serf.Query clears it once the query is answered.
type pendingQuery struct {
	query    *serf.Query
	deadline time.Time
}

type openStream struct {
	isMonitor bool
	cancel    context.CancelFunc
}

func (s *streams) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.open)
}

func (s *streams) stop(seq uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o, ok := s.open[seq]; ok {
		o.cancel()
		delete(s.open, seq)
	}
}

// checkCanOpen returns an error if no stream can be opened for this request.
func (s *streams) checkCanOpen(h *requestHeader) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.open {
		if h.Command == cmdMonitor && o.isMonitor {
			return errors.New(errMonitorExists)
		}
	}
	if _, ok := s.open[h.Seq]; ok {
		return errors.New(errStreamExists)
	}
	if len(s.open) >= maxStreams {
		s.c.s.onLimit.Refused(limit.LocalRPCRequests, nil)
		return errTooManyStreams
	}
	return nil
}

// start runs a stream after the answer to the current request is sent. The result of
// checkCanOpen is still valid then, because only the session's own goroutine opens streams.
func (s *streams) start(h *requestHeader, run func(ctx context.Context, send func(record any) error)) {
	s.c.afterAnswer = func() {
		ctx, cancel := context.WithCancel(s.ctx)
		opened := &openStream{isMonitor: h.Command == cmdMonitor, cancel: cancel}
		s.mu.Lock()
		s.open[h.Seq] = opened
		s.mu.Unlock()
		s.done.Go(func() {
			defer cancel()
			run(ctx, func(record any) error {
				return s.c.send(ctx, streamTimeout, &responseHeader{Seq: h.Seq}, record)
			})
			s.mu.Lock()
			if s.open[h.Seq] == opened { // the client may have stopped this stream, and reused its number
				delete(s.open, h.Seq)
			}
			remaining := len(s.open)
			s.mu.Unlock()
			if remaining == 0 {
				s.c.streamEnded()
			}
		})
	}
}

func monitor(_ context.Context, c *session, h *requestHeader, req *monitorRequest) (any, error) {
	if err := c.streams.checkCanOpen(h); err != nil {
		return nil, err
	}
	lines, err := c.s.backend.Monitor(req.LogLevel, req.LogJSON)
	if err != nil {
		return nil, err
	}
	mayLoseRight := !c.operatesAgent()
	c.streams.start(h, func(ctx context.Context, send func(any) error) {
		defer lines.Close()
		if mayLoseRight {
			c.streams.done.Go(func() { c.hangUpWhenRefused(ctx, h) })
		}
		sendLines(ctx, lines, send)
	})
	return nil, nil
}

// sendLines sends log lines until ctx is done. If lines were lost because the client
// reads too slowly, it sends a line that says how many.
func sendLines(ctx context.Context, lines *logs.Stream, send func(any) error) {
	for {
		select {
		case <-ctx.Done():
			return
		case line, ok := <-lines.C:
			if !ok || send(&logRecord{Log: line}) != nil {
				return
			}
		}
		if gap := lines.Gap(); gap != "" && send(&logRecord{Log: gap}) != nil {
			return
		}
	}
}

// eventFilter is one of the comma-separated parts of a stream's Type.
type eventFilter struct{ event, name string }

// parseFilters parses the Type of a stream request, such as "member-join,user:deploy". "" selects all events.
func parseFilters(spec string) ([]eventFilter, error) {
	if spec == "" {
		spec = "*"
	}
	var filters []eventFilter
	for part := range strings.SplitSeq(spec, ",") {
		f := eventFilter{event: part}
		kind, name, hasName := strings.Cut(part, ":")
		takesName := kind == "user" || kind == "query"
		if hasName && takesName {
			f = eventFilter{kind, name}
		}
		switch f.event {
		case "*", "user", "query", "member-join", "member-leave", "member-failed", "member-update", "member-reap":
		default:
			return nil, errors.New(errEventFilter)
		}
		filters = append(filters, f)
	}
	return filters, nil
}

func (f eventFilter) matches(e serf.Event) bool {
	if e.EventType().String() != f.event {
		return f.event == "*"
	}
	switch e := e.(type) {
	case serf.UserEvent:
		return f.name == "" || e.Name == f.name
	case *serf.Query:
		return f.name == "" || e.Name == f.name
	}
	return true
}

// stream sends the events of the LAN pool that match the request's filters. If events were lost because the client reads too
// slowly, it sends a record that says how many.
func stream(_ context.Context, c *session, h *requestHeader, req *streamRequest) (any, error) {
	filters, err := parseFilters(req.Type)
	if err != nil {
		return nil, err
	}
	if err := c.streams.checkCanOpen(h); err != nil {
		return nil, err
	}
	sub := c.s.backend.LAN().Subscribe(eventBuffer)
	c.streams.start(h, func(ctx context.Context, send func(any) error) {
		defer sub.Close()
		for reportedDrops := uint64(0); ; {
			select {
			case <-ctx.Done():
				return
			case e, ok := <-sub.C:
				if !ok {
					return
				}
				if slices.ContainsFunc(filters, func(f eventFilter) bool { return f.matches(e) }) {
					if rec := c.streams.eventRecord(e); rec != nil && send(rec) != nil {
						return
					}
				}
			}
			if n := sub.Dropped(); n > reportedDrops {
				c.s.warn("events dropped: the reader of a stream is too slow", "count", n-reportedDrops, "from", c.caller.Name)
				if send(&droppedRecord{Event: "dropped", Dropped: n - reportedDrops}) != nil {
					return
				}
				reportedDrops = n
			}
		}
	})
	return nil, nil
}

// eventRecord returns an event in the format of Serf's protocol, or nil if the protocol has no
// such event. It also registers a query, so that the client can respond to it.
func (s *streams) eventRecord(e serf.Event) any {
	switch e := e.(type) {
	case serf.MemberEvent:
		return &memberEventRecord{Event: e.String(), Members: toMembers(e.Members)}
	case serf.UserEvent:
		return &userEventRecord{Event: "user", LTime: e.LTime, Name: e.Name, Payload: e.Payload, Coalesce: e.Coalesce}
	case *serf.Query:
		return &queryEventRecord{Event: "query", ID: s.register(e), LTime: e.LTime, Name: e.Name, Payload: e.Payload}
	}
	return nil
}

// register stores a query for the respond command and returns its number. It removes
// queries past their deadline and, if there are still too many, the oldest one.
func (s *streams) register(q *serf.Query) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, oldest := time.Now(), s.nextID
	for id, old := range s.queries {
		if now.After(old.deadline) {
			delete(s.queries, id)
		} else {
			oldest = min(oldest, id)
		}
	}
	if len(s.queries) >= maxQueries {
		delete(s.queries, oldest)
	}
	id := s.nextID
	s.nextID++
	s.queries[id] = pendingQuery{q, q.Deadline()}
	return id
}

// respond sends the client's answer to a query that the client has received as an event.
func respond(_ context.Context, c *session, _ *requestHeader, req *respondRequest) (any, error) {
	c.streams.mu.Lock()
	q, ok := c.streams.queries[req.ID]
	c.streams.mu.Unlock()
	if !ok || time.Now().After(q.deadline) {
		return nil, errors.New(errNoQuery)
	}
	return nil, q.query.Respond(req.Payload)
}

// query sends a Serf query to the LAN pool, and streams the acknowledgements and responses to the client.
func query(_ context.Context, c *session, h *requestHeader, req *queryRequest) (any, error) {
	if req.Timeout < 0 || req.Timeout > maxQueryTime {
		return nil, fmt.Errorf("query timeout %s is not between 0 and %s", req.Timeout, maxQueryTime)
	}
	if req.Name == serf.InternalQueryPrefix+cmdRemoveKey {
		return nil, fmt.Errorf("the query %s would skip the checks of the %s command", req.Name, cmdRemoveKey)
	}
	if err := c.streams.checkCanOpen(h); err != nil {
		return nil, err
	}
	res, err := c.s.backend.LAN().Query(req.Name, req.Payload, &serf.QueryParam{
		FilterNodes: req.FilterNodes,
		FilterTags:  req.FilterTags,
		RequestAck:  req.RequestAck,
		RelayFactor: req.RelayFactor,
		Timeout:     req.Timeout,
	})
	if err != nil {
		return nil, err
	}
	c.streams.start(h, func(ctx context.Context, send func(any) error) {
		defer res.Close()
		sendQuery(ctx, res, send)
	})
	return nil, nil
}

// sendQuery sends the answers to a query until its deadline.
func sendQuery(ctx context.Context, res *serf.QueryResponse, send func(any) error) {
	timeout := time.NewTimer(time.Until(res.Deadline()))
	defer timeout.Stop()
	acks, answers := res.AckCh(), res.ResponseCh()
	for {
		rec := queryRecord{}
		select {
		case <-ctx.Done():
			return
		case <-timeout.C:
			_ = send(&queryRecord{Type: "done"}) // this is the last record, and a failure has closed the connection
			return
		case from, ok := <-acks:
			if !ok {
				acks = nil
				continue
			}
			rec = queryRecord{Type: "ack", From: from}
		case r, ok := <-answers:
			if !ok {
				answers = nil
				continue
			}
			rec = queryRecord{Type: "response", From: r.From, Payload: r.Payload}
		}
		if send(&rec) != nil {
			return
		}
	}
}
