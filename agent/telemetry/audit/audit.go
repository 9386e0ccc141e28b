// Package audit writes the audit log: one line of JSON when a request begins, and one when it ends.
// The lines have the form that Consul documents, and some more fields.
//
// Callers keep the secrets that they can recognize out of a Request. The log identifies the request's token, but never
// has its secret. In other texts, anything that looks like a secret is replaced by its fingerprint (redact.Text). Many
// IDs look like secrets too, so the last line of a successful request has the names of its objects unredacted.
//
// The log does not protect against users who can write its files. It has only the requests that this agent receives
// from programs and people, not calls between agents.
package audit

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/telemetry/logs"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// Sink is one file of the log.
type Sink struct {
	Name     string
	File     logs.FileOptions
	Mode     fs.FileMode // 0 means 0600 for new files
	Enforced bool        // a request runs only after its first line is on the disk
}

// Token identifies an ACL token without its secret. It is empty if access control is off.
type Token struct {
	Accessor, Description string
	Created               time.Time
}

// Anonymous is the token of requests that have none.
var Anonymous = Token{Accessor: wire.ACLAnonymousAccessor, Description: "Anonymous Token"}

// Lookup says where Config.Identify may look for a token.
type Lookup int

// The values of Lookup.
const (
	OnlyCached Lookup = iota // it must not block
	AskServers               // it may block briefly
)

// Config configures a Log.
type Config struct {
	Sinks []Sink
	// Identify returns the token that has this secret, or false if the token is unknown.
	Identify func(ctx context.Context, secret string, lookup Lookup) (Token, bool)
	// IsSecret reports whether a text is the secret of a token. It must not wait. It may be nil.
	IsSecret func(text string) bool
	// Changed is called when Begin starts to refuse requests, and when it admits them again. It must not block. It may
	// be nil.
	Changed func()
	Log     hclog.Logger
}

// Log is the audit log of an agent. It is safe for concurrent use.
type Log struct {
	sinks    []sink
	identify func(ctx context.Context, secret string, lookup Lookup) (Token, bool)
	isSecret func(text string) bool
	changed  func()
	refusing atomic.Bool // Begin has refused the last request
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
	l := &Log{identify: cfg.Identify, isSecret: cfg.IsSecret, changed: cfg.Changed}
	if l.isSecret == nil {
		l.isSecret = func(string) bool { return false }
	}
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
	Params                      []Param     // each name once
	Header                      http.Header // only ForwardingHeaders are written

	Name        string // the part of the path after Endpoint, which the caller has chosen, such as a key or an ID
	NamesObject bool   // if the request succeeds, Name is the name of an object and not a secret

	Secret      string // the secret of the request's token; never written
	AgentToken  string // which of the agent's own tokens is used, such as "default", if the caller sent none
	User        string // who the caller is on this machine
	Certificate string // the subject of the caller's verified certificate
}

// ForwardingHeaders are the headers in which proxies name the original client. Any caller can set them, so they never
// replace RemoteAddr.
var ForwardingHeaders = []string{"Forwarded", "Via", "X-Forwarded-For"}

// Param is a parameter of a request.
type Param struct{ Name, Value string }

// Entry is a request that has begun. One goroutine at a time may use it. The methods of a nil Entry do nothing.
type Entry struct {
	kind             string
	id               [idLength]byte // of the line that is written
	request          []byte         // the JSON after Entry.auth, up to the closing brace of the object "request"
	requestOnSuccess []byte         // replaces request if the request succeeds; nil if it is the same
	objects          []object
	isWrite          bool   // the operation is not GET
	notApplied       bool   // the request has changed nothing, whatever its status; set by Reject
	admitted         bool   // Begin has returned no error
	line             []byte // the buffer for the first line, and then for the last one

	// The fields below stay valid while the Entry waits in the pool (entries), so the next request with the same token can reuse them.
	log          *Log
	secret       string
	auth         []byte // the JSON fields about the token, for the object "auth"
	tokenKnown   bool   // Config.Identify knows the token
	tokenValid   bool   // the token is known and has an accessor; with access control off, it is known but has none
	identifiedAt time.Time
	clock        clock
}

var entries = sync.Pool{New: func() any { return new(Entry) }}

// identifyTTL is how long reads with the same token reuse one result of Config.Identify.
const identifyTTL = time.Second

func (e *Entry) identify(ctx context.Context, lookup Lookup) {
	token, known := e.log.identify(ctx, e.secret, lookup)
	e.tokenKnown, e.tokenValid = known, known && token.Accessor != ""
	if known {
		e.auth = appendToken(e.auth[:0], token)
	} else {
		e.auth = appendUnknown(e.auth[:0], e.secret)
	}
}

// Begin writes the first line of a request. If it returns an error, an enforced sink could not write the line, and the
// caller must refuse the request with the text of that error. In both cases, the caller must call End.
func (l *Log) Begin(ctx context.Context, r *Request) (*Entry, error) {
	e := entries.Get().(*Entry)
	now := time.Now()
	e.isWrite = r.Operation != "GET"
	e.notApplied, e.admitted = false, false
	// A pooled entry may still describe the same token. A read reuses that, and a write always identifies its token again.
	hasFreshToken := e.log == l && e.secret == r.Secret && e.tokenKnown && now.Sub(e.identifiedAt) <= identifyTTL
	if e.isWrite || !hasFreshToken {
		e.log, e.secret, e.identifiedAt = l, r.Secret, now
		e.identify(ctx, AskServers)
		now = time.Now()
	}
	newID(&e.id)
	e.kind = r.Type
	e.objects = e.objects[:0]
	// The name may be a secret, or the ID of an object that only looks like one. So the first line has it redacted. Prepare a
	// second version with the ID for End, which uses it if the request succeeds.
	name := clip(r.Name, MaxName)
	redacted := redact.Text(name)
	e.request = e.appendRequest(e.request[:0], r, redacted)
	e.requestOnSuccess = nil
	if r.NamesObject && redacted != name {
		e.requestOnSuccess = e.appendRequest(nil, r, e.objectName(name))
	}
	e.line = append(e.appendEvent(e.line[:0], now), `},"stage":"OperationStart"}}`+"\n"...)

	// Queue the line for all sinks first, so that they write it in parallel. Then wait for the enforced ones.
	positions := make([]uint64, 0, 4)
	for _, s := range l.sinks {
		positions = append(positions, s.Add(e.line))
	}
	for i, s := range l.sinks {
		if !s.Enforced {
			continue
		}
		if err := s.Await(ctx, positions[i]); err != nil {
			if pathErr, ok := errors.AsType[*fs.PathError](err); ok { // hide the path: the caller may be unauthenticated
				err = pathErr.Err
			}
			l.setRefusing(true)
			return e, fmt.Errorf("the request was refused, because the agent cannot write its audit log (sink %q, delivery_guarantee is enforced): %w",
				s.Name, err)
		}
	}
	l.setRefusing(false)
	e.admitted = true
	return e, nil
}

func (l *Log) setRefusing(refusing bool) {
	if l.refusing.Load() != refusing && l.changed != nil {
		l.refusing.Store(refusing)
		l.changed()
	}
}

// FailingSink returns the name of an enforced sink that cannot write, or false if there is none. l may be nil.
func (l *Log) FailingSink() (string, bool) {
	if l == nil {
		return "", false
	}
	for _, s := range l.sinks {
		if s.Enforced && s.Failing() {
			return s.Name, true
		}
	}
	return "", false
}

type object struct{ node, kind, name, verb string }

// Object adds to the last line an object that the request changes, and that its endpoint does not name.
// verb may be "".
func (e *Entry) Object(kind, name, verb string) { e.ObjectOn("", kind, name, verb) }

// ObjectOn is like Object, for a service or a check whose name is unique only on its node.
func (e *Entry) ObjectOn(node, kind, name, verb string) {
	if e != nil && name != "" {
		e.objects = append(e.objects, object{clip(node, MaxName), kind, clip(name, MaxName), verb})
	}
}

// objectName returns the name of an object for the last line of a successful request. It still redacts token secrets
// and join tokens, because success does not prove that name is an object: deleting an object that does not exist also
// succeeds.
func (e *Entry) objectName(name string) string {
	return redact.TextIf(name, func(part string) bool { return strings.HasPrefix(part, wire.JoinTokenPrefix) || e.log.isSecret(part) })
}

// Reject records that the request changed nothing despite its status, as when a check-and-set fails.
func (e *Entry) Reject() {
	if e != nil {
		e.notApplied = true
	}
}

// End writes the last line, with an HTTP status. It never waits for a sink. The entry must not be used again.
func (e *Entry) End(status int) {
	if e == nil {
		return
	}
	// If the request was accepted, an unknown token means that Begin could not identify it in time. Try again. Only a write
	// waits for the servers, because the log must name the author of a change.
	if !e.tokenKnown && status < 400 {
		lookup := OnlyCached
		if e.isWrite {
			lookup = AskServers
		}
		e.identify(context.Background(), lookup)
	}
	succeeded := status == http.StatusOK && !e.notApplied
	if succeeded && e.requestOnSuccess != nil {
		e.request = e.requestOnSuccess
	}
	e.id[0] = nextDigit(e.id[0]) // each line has its own ID
	e.line = e.appendEnd(e.appendEvent(e.line[:0], time.Now()), status, succeeded)
	for _, s := range e.log.sinks {
		if s.Enforced && e.admitted { // an enforced sink must not lose the end of a request that has run
			s.AddEvenIfFull(e.line)
		} else {
			s.Add(e.line)
		}
	}
	if cap(e.line) <= maxPooled {
		clear(e.objects) // the names may be parts of a large body
		entries.Put(e)
	}
}

// maxPooled is the capacity of the largest line buffer that is returned to the pool.
const maxPooled = 8 << 10

// Shrink frees the memory that a request does not need while it waits for a long time.
func (e *Entry) Shrink() {
	if e != nil {
		e.line, e.objects = nil, nil
		e.auth, e.request = slices.Clone(e.auth), slices.Clone(e.request) // drops the spare capacity of the pooled buffers
	}
}
