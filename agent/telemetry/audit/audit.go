// Package audit writes the audit log: one line of JSON when a request begins, and one when it ends.
// The lines have the form that Consul documents, and some more fields.
//
// Callers keep secrets out of a Request. The secret of its token is the exception: the log has only
// whose token it is.
//
// The log does not protect against those who may write its files, and it has only the requests that
// this agent receives from programs and people.
package audit

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/telemetry/logs"
	"lictor/rpc/wire"
)

// Sink is one file of the log.
type Sink struct {
	Name     string
	File     logs.FileOptions
	Mode     fs.FileMode // 0 means 0600 for new files
	Enforced bool        // a request runs only after its first line is on the disk
}

// Token says whose a token is. It is empty without access control.
type Token struct {
	Accessor, Description string
	Created               time.Time
}

// Anonymous is the token of requests that have none.
var Anonymous = Token{Accessor: wire.ACLAnonymousAccessor, Description: "Anonymous Token"}

// Config configures a Log.
type Config struct {
	Sinks []Sink
	// Identify returns the token with a secret, and false if it is not known. With wait, it may ask the
	// servers, for a short time.
	Identify func(ctx context.Context, secret string, wait bool) (Token, bool)
	Log      hclog.Logger
}

// Log is the audit log of an agent. It is safe for concurrent use.
type Log struct {
	sinks    []sink
	identify func(ctx context.Context, secret string, wait bool) (Token, bool)
}

type sink struct {
	Sink
	*logs.Records
}

// Open opens all sinks, or none. It returns nil if there are no sinks. The caller must close the log.
func Open(cfg Config) (*Log, error) {
	if len(cfg.Sinks) == 0 {
		return nil, nil
	}
	l := &Log{identify: cfg.Identify}
	for _, s := range cfg.Sinks {
		name := "audit.sink." + s.Name
		records, err := logs.OpenRecords(name, logs.RecordOptions{FileOptions: s.File, Mode: s.Mode, Sync: s.Enforced}, cfg.Log)
		if err != nil {
			l.Close()
			return nil, fmt.Errorf("key %q: %w; the agent does not run without its audit log", name+".path", err)
		}
		l.sinks = append(l.sinks, sink{s, records})
	}
	return l, nil
}

// Close writes the last lines, and closes the files. l may be nil.
func (l *Log) Close() {
	if l == nil {
		return
	}
	var closing sync.WaitGroup
	for _, s := range l.sinks {
		closing.Go(s.Close)
	}
	closing.Wait()
}

// The types of events.
const (
	HTTP     = "HTTPEvent"
	LocalRPC = "LocalRPCEvent"
)

// Request is what the log says about a request.
type Request struct {
	Type                        string
	Operation, Endpoint         string
	RemoteAddr, UserAgent, Host string
	Params                      []Param // each name once

	Secret      string // of the token; never written
	AgentToken  string // the slot of the agent that has the token, if the caller has sent none
	User        string // who the caller is on this machine
	Certificate string // the subject of the caller's verified certificate
}

// Param is a parameter of a request.
type Param struct{ Name, Value string }

// Entry is a request that has begun. One goroutine at a time may use it. The methods of a nil Entry do nothing.
type Entry struct {
	kind     string
	id       [idLength]byte // of the line that is written
	request  []byte         // what follows auth, up to the closing brace of the object "request"
	objects  []byte         // items of the list "objects"
	writes   bool           // the operation is not GET
	rejected bool
	admitted bool // Begin has returned no error
	line     []byte

	// The next request that gets this Entry from the pool may use these again.
	log        *Log
	secret     string
	auth       []byte // what the object "auth" says about the token
	known      bool   // the result of Config.Identify
	valid      bool   // the token has an accessor
	identified time.Time
	clock      clock
}

var entries = sync.Pool{New: func() any { return new(Entry) }}

// authLife is how long reads with the same token use one answer of Config.Identify.
const authLife = time.Second

func (e *Entry) identify(ctx context.Context, wait bool) {
	token, known := e.log.identify(ctx, e.secret, wait)
	if e.known, e.valid = known, known && token.Accessor != ""; known {
		e.auth = appendToken(e.auth[:0], token)
	} else {
		e.auth = appendUnknown(e.auth[:0], e.secret)
	}
}

// Begin writes the first line of a request. If it returns an error, an enforced sink does not have the
// line, and the caller must refuse the request with that text. In both cases, the caller must call End.
func (l *Log) Begin(ctx context.Context, r *Request) (*Entry, error) {
	e := entries.Get().(*Entry)
	now := time.Now()
	e.writes, e.rejected, e.admitted = r.Operation != "GET", false, false
	if e.writes || e.log != l || e.secret != r.Secret || !e.known || now.Sub(e.identified) > authLife {
		e.log, e.secret, e.identified = l, r.Secret, now
		e.identify(ctx, true)
		now = time.Now()
	}
	newID(&e.id)
	e.kind, e.objects = r.Type, e.objects[:0]
	e.request = appendRequest(e.request[:0], r, &e.id, e.valid)
	e.line = append(e.appendEvent(e.line[:0], now), `},"stage":"OperationStart"}}`+"\n"...)

	positions := make([]uint64, 0, 4)
	for _, s := range l.sinks {
		positions = append(positions, s.Add(e.line, false))
	}
	for i, s := range l.sinks {
		if !s.Enforced {
			continue
		}
		if err := s.Await(ctx, positions[i]); err != nil {
			if inFile := (*fs.PathError)(nil); errors.As(err, &inFile) { // the caller may be a stranger
				err = inFile.Err
			}
			return e, fmt.Errorf("the request was refused, because the agent cannot write its audit log (sink %q, delivery_guarantee is enforced): %w", s.Name, err)
		}
	}
	e.admitted = true
	return e, nil
}

// Object adds to the last line an object that the request changes, and that its endpoint does not name.
// verb may be "".
func (e *Entry) Object(kind, name, verb string) {
	if e != nil && name != "" {
		e.objects = appendObject(e.objects, kind, name, verb)
	}
}

// Reject notes that the request has changed nothing in spite of its status, as a check-and-set that fails.
func (e *Entry) Reject() {
	if e != nil {
		e.rejected = true
	}
}

// End writes the last line, with an HTTP status. It never waits for a sink. The entry must not be used again.
func (e *Entry) End(status int) {
	if e == nil {
		return
	}
	if !e.known && status < 400 { // the servers were slow, and a change must have its author
		e.identify(context.Background(), e.writes)
	}
	e.id[0] = nextDigit(e.id[0]) // each line has its own ID
	e.line = e.appendEnd(e.appendEvent(e.line[:0], time.Now()), status)
	for _, s := range e.log.sinks {
		s.Add(e.line, s.Enforced && e.admitted)
	}
	if cap(e.line) <= maxPooled {
		entries.Put(e)
	}
}

// maxPooled is the size of the longest line whose memory is used again.
const maxPooled = 8 << 10

// Shrink frees the memory that a request does not need while it waits for a long time.
func (e *Entry) Shrink() {
	if e != nil {
		e.line, e.objects, e.auth, e.request = nil, nil, slices.Clone(e.auth), slices.Clone(e.request)
	}
}
