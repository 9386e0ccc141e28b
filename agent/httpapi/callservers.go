package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

// This file calls the servers. For reads, it turns the parameters of a request into
// the options of an RPC call, and the metadata of the reply into headers.

// readKind says which parameters and headers a read has. Each kind has those of the kinds
// before it.
type readKind uint8

const (
	plain     readKind = iota
	discovery          // has a header with the consistency level; discovery_max_stale applies
	cacheable          // may be answered from this agent's cache, with ?cached
)

// cacheControl is the Cache-Control header of a request.
type cacheControl struct {
	maxAge         time.Duration
	mustRevalidate bool
	staleIfError   time.Duration
}

func parseCacheControl(header string) (cacheControl, error) {
	var c cacheControl
	seconds := func(v string) (time.Duration, error) {
		n, err := strconv.ParseUint(strings.TrimSpace(v), 10, 31)
		if err != nil {
			return 0, failure(http.StatusBadRequest, "Invalid Cache-Control header.")
		}
		return time.Duration(n) * time.Second, nil
	}
	for part := range strings.SplitSeq(header, ",") {
		name, value, _ := strings.Cut(strings.TrimSpace(part), "=")
		var err error
		switch strings.ToLower(name) {
		case "must-revalidate":
			c.mustRevalidate = true
		case "max-age":
			c.maxAge, err = seconds(value)
			c.mustRevalidate = c.mustRevalidate || c.maxAge == 0
		case "stale-if-error":
			c.staleIfError, err = seconds(value)
		}
		if err != nil {
			return cacheControl{}, err
		}
	}
	return c, nil
}

const conflict = "Cannot specify ?%s with ?consistent, conflicting semantics."

// options reads the parameters that all reads share into o.
func (a *API) options(r *request, kind readKind, o *wire.QueryOptions) error {
	o.Token, o.From = r.token(), r.from
	if kind >= discovery && !r.q.has("index") && !r.q.flag("stale") {
		a.cfg.Backend.Registry().Settle(r.Context())
	}
	if header := r.Header.Get("Cache-Control"); header != "" {
		c, err := parseCacheControl(header)
		if err != nil {
			return err
		}
		o.MaxAge, o.MustRevalidate, o.StaleIfError = c.maxAge, c.mustRevalidate, c.staleIfError
	}
	if len(r.q) == 0 {
		a.defaultStale(kind, o)
		return nil
	}
	o.Filter = r.q.get("filter")
	if len(o.Filter) > filter.MaxLength {
		return errFilterLength
	}
	var err error
	if o.MinQueryIndex, err = r.index(); err != nil {
		return err
	}
	wait, err := a.waitTime(r)
	if err != nil {
		return err
	}
	if o.MinQueryIndex > 0 {
		o.MaxQueryTime = wait
	}
	o.AllowStale = r.q.flag("stale")
	o.RequireConsistent = r.q.flag("consistent")
	o.UseCache = kind == cacheable && !a.cfg.Data.NoCache && r.q.flag("cached")
	if v := r.q.get("max_stale"); v != "" {
		d, err := time.ParseDuration(v)
		if err != nil || d < 0 {
			return failure(http.StatusBadRequest, "Invalid max_stale value %.100q", v)
		}
		o.MaxStaleDuration, o.AllowStale = d, true
	}
	switch {
	case o.RequireConsistent && o.AllowStale:
		return failure(http.StatusBadRequest, conflict, "stale")
	case o.RequireConsistent && r.q.flag("cached"):
		return failure(http.StatusBadRequest, conflict, "cached")
	case !o.RequireConsistent && !o.AllowStale && !r.q.flag("leader"):
		a.defaultStale(kind, o)
	}
	return nil
}

// defaultStale applies discovery_max_stale to a read that does not choose its
// consistency.
func (a *API) defaultStale(kind readKind, o *wire.QueryOptions) {
	if d := a.cfg.Data.DiscoveryMaxStale; d > 0 && kind >= discovery {
		o.AllowStale, o.MaxStaleDuration = true, d
	}
}

// deadline adds a deadline to a blocking query. It is later than the wait of the query,
// because the servers add up to a sixteenth to the wait, and may need the hold timeout to
// find a leader. For other calls, the connection pool has a timeout.
func (a *API) deadline(ctx context.Context, o *wire.QueryOptions) (context.Context, context.CancelFunc) {
	if o.MinQueryIndex == 0 {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, o.MaxQueryTime+o.MaxQueryTime/16+a.cfg.Data.HoldTimeout)
}

// withMeta is a pointer to a reply that has metadata.
type withMeta[R any] interface {
	*R
	Meta() *wire.QueryMeta
}

// call sends a read to the servers. If the answer is older than the read allows, it asks
// the leader.
func call[R any, P withMeta[R]](ctx context.Context, a *API, method string, req wire.ReadRequest) (P, error) {
	o := req.Options()
	ctx, cancel := a.deadline(ctx, o)
	defer cancel()
	for {
		reply := P(new(R))
		if err := a.cfg.Backend.RPC(ctx, method, req, reply); err != nil {
			if o.MinQueryIndex > 0 && a.finishing.Err() != nil {
				// The agent stops: answer now, as if the wait were over.
				o.MinQueryIndex = 0
				last, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.cfg.DrainTimeout/2)
				defer cancel()
				ctx = last
				continue
			}
			return nil, rpcError(err)
		}
		if o.AllowStale && o.MaxStaleDuration > 0 && reply.Meta().LastContact > o.MaxStaleDuration {
			o.AllowStale, o.MaxStaleDuration = false, 0
			continue
		}
		reply.Meta().ConsistencyLevel = consistency(o)
		return reply, nil
	}
}

// consistency returns the name of the consistency that a read has asked for. The agent that is asked adds it to the answer.
func consistency(o *wire.QueryOptions) string {
	switch {
	case o.RequireConsistent:
		return "consistent"
	case o.AllowStale:
		return "stale"
	}
	return "leader"
}

// ask reads the options from the request, calls the servers, and sets the headers of the
// answer.
func ask[R any, P withMeta[R]](a *API, w http.ResponseWriter, r *request, kind readKind, method string, req wire.ReadRequest) (P, error) {
	if err := a.options(r, kind, req.Options()); err != nil {
		return nil, err
	}
	a.pace(r, req.Options())
	reply, err := call[R, P](r.Context(), a, method, req)
	if err != nil {
		unknownMeta(w.Header())
		return nil, err
	}
	setMeta(w.Header(), kind, reply.Meta())
	return reply, nil
}

// answer handles a read whose reply encode turns into the answer. If the same method and
// request can have answers in several formats, variant tells them apart in the cache.
func answer[R any, P withMeta[R]](a *API, w http.ResponseWriter, r *request, kind readKind, method string, req wire.ReadRequest, variant string, encode func([]byte, P) []byte) error {
	if kind == cacheable && r.q.flag("cached") && !a.cfg.Data.NoCache {
		return a.answerBytes(w, r, kind, cachedRead{
			method: method, req: req, variant: variant, refresh: true,
			fetch: func(ctx context.Context, req wire.ReadRequest) ([]byte, *wire.QueryMeta, error) {
				reply, err := call[R, P](ctx, a, method, req)
				if err != nil {
					return nil, nil, err
				}
				return encode(nil, reply), reply.Meta(), nil
			},
		})
	}
	return answerWith(a, w, r, kind, method, req, nil, encode)
}

// answerWith is answer for a read that the cache does not answer. missing returns an error if the reply has
// nothing of what was asked for. It may be nil.
func answerWith[R any, P withMeta[R]](a *API, w http.ResponseWriter, r *request, kind readKind, method string, req wire.ReadRequest, missing func(P) error, encode func([]byte, P) []byte) error {
	if err := a.options(r, kind, req.Options()); err != nil {
		return err
	}
	a.pace(r, req.Options())
	if a.shares(r) {
		return a.answerShared(w, r, kind, method, req, func() (*sharedAnswer, error) {
			return fetchShared(r.Context(), a, method, req, missing, encode)
		})
	}
	reply, err := call[R, P](r.Context(), a, method, req)
	if err != nil {
		unknownMeta(w.Header())
		return err
	}
	setMeta(w.Header(), kind, reply.Meta())
	if missing != nil {
		if err := missing(reply); err != nil {
			return err
		}
	}
	a.writeAppended(w, r, weight(reply), func(b []byte) []byte { return encode(b, reply) })
	return nil
}

// answerBytes is like answer, for a read whose fetch returns the encoded answer.
func (a *API) answerBytes(w http.ResponseWriter, r *request, kind readKind, read cachedRead) error {
	if err := a.options(r, kind, read.req.Options()); err != nil {
		return err
	}
	return a.answerRead(w, r, kind, read)
}

// answerRead is like answerBytes, for a request whose options are already set.
func (a *API) answerRead(w http.ResponseWriter, r *request, kind readKind, read cachedRead) error {
	a.pace(r, read.req.Options())
	if read.req.Options().UseCache {
		return a.answerCached(w, r, read)
	}
	if read.refresh && a.shares(r) { // the answers of other reads are different each time
		return a.answerShared(w, r, kind, read.method+" "+read.variant, read.req, func() (*sharedAnswer, error) {
			body, m, err := read.fetch(r.Context(), read.req)
			if err != nil {
				return nil, err
			}
			return &sharedAnswer{meta: *m, body: a.newSharedBody(body)}, nil
		})
	}
	body, m, err := read.fetch(r.Context(), read.req)
	if err != nil {
		unknownMeta(w.Header())
		return err
	}
	a.large.note(r.URL.Path, len(body))
	if err := r.holdAnswer(len(body)); err != nil {
		return err
	}
	setMeta(w.Header(), kind, m)
	a.writeEncoded(w, r, http.StatusOK, body)
	return nil
}

// write calls a method of the servers that changes data or has no metadata.
func (a *API) write(r *request, method string, args, reply any) error {
	err := a.cfg.Backend.RPC(r.Context(), method, args, reply)
	if r.audit != nil {
		auditCall(r.audit, args, reply, err == nil)
	}
	return rpcError(err)
}

// setMeta sets the headers of an answer from the metadata of the servers' reply.
func setMeta(h http.Header, kind readKind, m *wire.QueryMeta) {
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
	if m.Backend == 1 {
		h["X-Consul-Query-Backend"] = backendStream
	}
	if kind >= discovery && m.ConsistencyLevel != "" {
		h["X-Consul-Effective-Consistency"] = []string{m.ConsistencyLevel}
	}
	if m.ResultsFilteredByACLs {
		h["X-Consul-Results-Filtered-By-Acls"] = valueTrue
	}
	if m.SeesNothing {
		h[seesNothing] = valueTrue
	}
}

// unknownMeta sets the headers for a read that has failed.
func unknownMeta(h http.Header) {
	h["X-Consul-Index"] = valueOne
	h["X-Consul-Knownleader"] = valueFalse
	h["X-Consul-Lastcontact"] = valueZero
	h["X-Consul-Query-Backend"] = backendBlocking
}

// rpcError adds an HTTP status to an error of an RPC call. The status is 500 unless the
// client can do something about the error.
func rpcError(err error) error {
	var status statusError
	if err == nil || errors.As(err, &status) {
		return err
	}
	for _, row := range [...]struct {
		kind wire.Error
		code int
	}{
		{wire.ErrRateLimited, http.StatusTooManyRequests},
		{wire.ErrBusy, http.StatusTooManyRequests},
		{wire.ErrLeaderBusy, http.StatusServiceUnavailable},
		{wire.ErrPermissionDenied, http.StatusForbidden},
		{wire.ErrACLNotFound, http.StatusForbidden},
		{wire.ErrACLDisabled, http.StatusUnauthorized},
		{wire.ErrNoTokenToDelete, http.StatusNotFound},
		{wire.ErrNoAuthMethodToDelete, http.StatusNotFound},
		{wire.ErrQueryNotFound, http.StatusNotFound},
		{wire.ErrNoIntention, http.StatusNotFound},
		{wire.ErrNoCAConfiguration, http.StatusNotFound},
		{wire.ErrNoArea, http.StatusNotFound},
		{wire.ErrBadArea, http.StatusBadRequest},
		{wire.ErrNoRoom, http.StatusInsufficientStorage},
		{wire.ErrTooLarge, http.StatusRequestEntityTooLarge},
	} {
		if errors.Is(err, row.kind) {
			return statusError{row.code, err.Error()}
		}
	}
	return err
}

// near returns the node that results are sorted by: a node of the requested datacenter,
// or this agent.
func (a *API) near(r *request) wire.QuerySource {
	switch node := r.q.get("near"); node {
	case "":
		return wire.QuerySource{}
	case "_agent":
		return wire.QuerySource{Datacenter: a.cfg.Data.Datacenter, Node: a.cfg.Data.Node}
	default:
		return wire.QuerySource{Datacenter: cmp.Or(r.dc(), a.cfg.Data.Datacenter), Node: node}
	}
}

// ofDatacenter returns a request about a whole datacenter.
func (a *API) ofDatacenter(r *request) *wire.DCSpecificRequest {
	return &wire.DCSpecificRequest{Datacenter: r.dc(), NodeMetaFilters: r.q.pairs("node-meta"), Source: a.near(r)}
}

// ofNode returns a request about the node in the path.
func (r *request) ofNode(prefix string) (*wire.NodeSpecificRequest, error) {
	node, err := r.name(prefix, "Missing node name")
	if err != nil {
		return nil, err
	}
	return &wire.NodeSpecificRequest{Datacenter: r.dc(), Node: node}, nil
}

// ofService returns a request about the service in the path.
func (a *API) ofService(r *request, prefix string) (*wire.ServiceSpecificRequest, error) {
	service, err := r.name(prefix, "Missing service name")
	if err != nil {
		return nil, err
	}
	req := &wire.ServiceSpecificRequest{
		Datacenter: r.dc(), ServiceName: service, NodeMetaFilters: r.q.pairs("node-meta"), Source: a.near(r),
		ServiceTags: r.q.all("tag"), MergeCentralConfig: r.q.flag("merge-central-config"),
	}
	req.TagFilter = len(req.ServiceTags) > 0
	return req, nil
}
