package handler

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"time"

	"lictor/agent/httpapi/cache"
	"lictor/agent/httpapi/reads"
	"lictor/internal/apijson"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file calls the servers. For reads, it turns the parameters of a request into
// the options of an RPC call, and the metadata of the reply into headers. The package
// comment says which function a handler should use.

// Servers is how handlers call the servers. Set the exported fields before the first request, and never change them.
type Servers struct {
	// RPC calls a method of a server of this agent's datacenter. The server forwards requests for other datacenters. reply is a pointer.
	// The caller must not change the slices, maps and objects that it gets in reply: on a server, they may belong to the state store.
	RPC        func(ctx context.Context, method string, args, reply any) error
	Datacenter string // this agent's

	HoldTimeout       time.Duration // performance.rpc_hold_timeout
	DiscoveryMaxStale time.Duration // discovery_max_stale; 0: reads go to the leader by default
	MaxResponse       int           // limits.max_response_size, bytes
	NoCache           bool          // ignore ?cached

	// Stopping ends when the agent begins to stop. Requests then have DrainTimeout to finish.
	Stopping     context.Context
	DrainTimeout time.Duration

	Cache    *cache.Cache
	Sharer   *reads.Sharer
	Pacer    *reads.Pacer
	Encoders reads.Encoders

	missingMethods sync.Map // by methodInDC: the time.Time at which a server lacked that method
}

// IsLocal reports whether a requested datacenter is that of this agent.
func (s *Servers) IsLocal(dc string) bool { return dc == "" || dc == s.Datacenter }

// ReadKind says which parameters and headers a read has. Each kind includes the features of the kinds before it.
type ReadKind uint8

// The values of ReadKind.
const (
	PlainRead     ReadKind = iota // has only the parameters and headers that all reads share
	DiscoveryRead                 // has a header with the consistency level; discovery_max_stale applies
	CacheableRead                 // may be answered from this agent's cache, with ?cached
)

const conflictFormat = "Cannot specify ?%s with ?consistent, conflicting semantics."

// ParseOptions reads the parameters that all reads share into o.
func (s *Servers) ParseOptions(r *Request, kind ReadKind, o *wire.QueryOptions) error {
	o.Token, o.From = r.Token(), r.From
	if err := cache.ParseControl(r.Header.Get("Cache-Control"), o); err != nil {
		return Errorf(http.StatusBadRequest, "Invalid Cache-Control header.")
	}
	var err error
	o.Filter, err = r.filterText()
	if err != nil {
		return err
	}
	index, wait, err := r.BlockingParams()
	if err != nil {
		return err
	}
	if index > 0 {
		o.MinQueryIndex, o.MaxQueryTime = index, wait
	}
	o.AllowStale = r.Params.Flag("stale")
	o.RequireConsistent = r.Params.Flag("consistent")
	o.UseCache = kind == CacheableRead && !s.NoCache && r.Params.Flag("cached")
	if v := r.Params.Get("max_stale"); v != "" {
		d, err := time.ParseDuration(v)
		if err != nil {
			return Errorf(http.StatusBadRequest, "Invalid max_stale value %.100q", v)
		}
		if d > 0 { // for the servers, 0 would mean no limit
			o.MaxStaleDuration, o.AllowStale = d, true
		}
	}
	switch {
	case o.RequireConsistent && o.AllowStale:
		return Errorf(http.StatusBadRequest, conflictFormat, "stale")
	case o.RequireConsistent && r.Params.Flag("cached"):
		return Errorf(http.StatusBadRequest, conflictFormat, "cached")
	case o.RequireConsistent || o.AllowStale || r.Params.Flag("leader") || r.Params.Get("max_stale") != "": // the read has chosen its consistency
	case kind >= DiscoveryRead && s.DiscoveryMaxStale > 0:
		o.AllowStale, o.MaxStaleDuration = true, s.DiscoveryMaxStale
	}
	return nil
}

// withMeta is a pointer to a reply that has metadata.
type withMeta[R any] interface {
	*R
	Meta() *wire.QueryMeta
}

// Send sends a read to the servers. If the answer is older than the read allows, Send asks the leader. If the agent begins to
// stop during a blocking query, Send repeats the read without waiting, so that the client still gets an answer.
func (s *Servers) Send[R any, P withMeta[R]](ctx context.Context, method string, req wire.ReadRequest) (P, error) {
	reply, err := s.send(ctx, method, req, func() apijson.Reply { return P(new(R)) })
	if err != nil {
		return nil, err
	}
	return reply.(P), nil
}

// send is Send for the type of reply that newReply returns.
func (s *Servers) send(ctx context.Context, method string, req wire.ReadRequest, newReply func() apijson.Reply) (apijson.Reply, error) {
	o := req.Options()
	deadline := time.Now().Add(o.MaxQueryTime)
	if o.MinQueryIndex > 0 { // for other calls, the connection pool has a timeout
		// The servers add up to a sixteenth to the wait, and may need the hold timeout to find a leader.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, o.MaxQueryTime+o.MaxQueryTime/16+s.HoldTimeout)
		defer cancel()
	}
	for {
		reply := newReply()
		if err := s.RPC(ctx, method, req, reply); err != nil {
			if o.MinQueryIndex > 0 && s.Stopping.Err() != nil {
				// The agent stops: answer now, as if the wait were over.
				o.MinQueryIndex = 0
				shortCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.DrainTimeout/2)
				defer cancel()
				ctx = shortCtx
				continue
			}
			if o.WantJSON && rpc.Unfit(err) && errors.Is(err, wire.ErrResponseTooLarge) { // over this agent's limit: the objects may be smaller
				o.WantJSON = false
				reads.WaitUntil(o, deadline)
				continue
			}
			return nil, RPCError(err)
		}
		tooStale := o.AllowStale && o.MaxStaleDuration > 0 && reply.Meta().LastContact > o.MaxStaleDuration
		if tooStale {
			o.AllowStale, o.MaxStaleDuration = false, 0
			reads.WaitUntil(o, deadline) // does not wait: it sets the wait time of the next call to what remains
			continue
		}
		reply.Meta().ConsistencyLevel = o.Consistency() // this agent, and not the server, adds it to the answer
		return reply, nil
	}
}

// missingMethodTTL is how long the API avoids an RPC method after a server did not know it.
const missingMethodTTL = time.Minute

// methodInDC is an RPC method of the servers of one datacenter.
type methodInDC struct{ datacenter, method string }

// SendToLictor is like Send, for a method that only Lictor's servers have. It returns wire.ErrNoMethod if the servers do not
// know the method, and for a while after that without asking them.
func (s *Servers) SendToLictor[R any, P withMeta[R]](ctx context.Context, method string, req wire.ReadRequest) (P, error) {
	key := methodInDC{cmp.Or(req.RequestDatacenter(), s.Datacenter), method}
	if at, ok := s.missingMethods.Load(key); ok && time.Since(at.(time.Time)) < missingMethodTTL {
		return nil, wire.ErrNoMethod
	}
	reply, err := s.Send[R, P](ctx, method, req)
	if errors.Is(err, wire.ErrNoMethod) {
		s.missingMethods.Store(key, time.Now())
	}
	return reply, err
}

// Read parses the options of the request, calls the servers, and sets the headers of the
// answer.
func (s *Servers) Read[R any, P withMeta[R]](w http.ResponseWriter, r *Request, kind ReadKind, method string, req wire.ReadRequest) (P, error) {
	if err := s.ParseOptions(r, kind, req.Options()); err != nil {
		return nil, err
	}
	s.pace(r, req.Options())
	reply, err := s.Send[R, P](r.Context(), method, req)
	if err != nil {
		SetUnknownMeta(w.Header())
		return nil, err
	}
	SetMeta(w.Header(), kind, reply.Meta())
	return reply, nil
}

// Call calls a method that takes no read options, and adds the objects of the call to the audit entry. The caller puts the token
// into args.
func (s *Servers) Call(r *Request, method string, args, reply any) error {
	err := s.RPC(r.Context(), method, args, reply)
	if r.Audit != nil {
		auditCall(r, args, reply, err == nil)
	}
	return RPCError(err)
}

// ReadWithoutIndex is like Read, for a method whose reply has no metadata. The read never waits, and sets no headers.
func (s *Servers) ReadWithoutIndex(r *Request, method string, req wire.ReadRequest, reply any) error {
	if err := s.ParseOptions(r, PlainRead, req.Options()); err != nil {
		return err
	}
	req.Options().MinQueryIndex = 0
	return s.Call(r, method, req, reply)
}

// StreamingBackend is the value of wire.QueryMeta.Backend for an answer that comes from a stream, and not from a blocking query.
const StreamingBackend = 1

// SetMeta sets the headers of an answer from the metadata of the servers' reply.
func SetMeta(h http.Header, kind ReadKind, m *wire.QueryMeta) {
	h["X-Consul-Index"] = []string{strconv.FormatUint(max(m.Index, 1), 10)}
	h["X-Consul-Knownleader"] = valueFalse
	if m.KnownLeader {
		h["X-Consul-Knownleader"] = valueTrue
	}
	h["X-Consul-Lastcontact"] = valueZero
	if ms := m.LastContact.Milliseconds(); ms > 0 {
		h["X-Consul-Lastcontact"] = []string{strconv.FormatInt(ms, 10)}
	}
	h["X-Consul-Query-Backend"] = backendBlocking
	if m.Backend == StreamingBackend {
		h["X-Consul-Query-Backend"] = backendStream
	}
	if kind >= DiscoveryRead && m.ConsistencyLevel != "" {
		h["X-Consul-Effective-Consistency"] = []string{m.ConsistencyLevel}
	}
	if m.ResultsFilteredByACLs {
		h[filteredHeader] = valueTrue
	}
	if m.SeesNothing {
		h[seesNothingHeader] = valueTrue
	}
}

// SetUnknownMeta sets the headers for a read that has failed.
func SetUnknownMeta(h http.Header) { SetMeta(h, PlainRead, &wire.QueryMeta{}) }
