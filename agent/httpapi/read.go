package httpapi

import (
	"context"
	"io"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"lictor/agent/acl"
	"lictor/agent/httpapi/reads"
	"lictor/internal/apijson"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file answers the reads that programs send all the time. A reads.Read describes one: its Fetch asks the servers and
// returns an encoded answer. serveRead decides who calls Fetch:
//
//   - With ?cached, the cache calls it and stores the answer (reads.Cache).
//   - For a large answer or many callers, identical requests at the same time share one call (reads.Sharer).
//   - Otherwise each request makes a call.
//
// Callers who wait for the instances of a service get their answer from a view instead, if there is one. A view is this agent's
// copy of the instances, which a stream from a server keeps up to date (read_view.go).

// encoder turns the reply of a method into an answer, without its Meta.
type encoder[P any] = func(*API, P) (*reads.Answer, error)

// fetcher returns a reads.FetchFunc that calls a method.
func fetcher[R any, P withMeta[R]](a *API, method string, encode encoder[P]) reads.FetchFunc {
	return func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
		reply, err := sendRead[R, P](ctx, a, method, req)
		if err != nil {
			return nil, err
		}
		answer, err := encode(a, reply)
		if err != nil {
			return nil, RPCError(err)
		}
		answer.Meta = *reply.Meta()
		return answer, nil
	}
}

// newAnswer returns an answer with the JSON that encode appends. weight is roughly the number of objects to encode: see reads.Weight.
func (a *API) newAnswer(weight int, encode func([]byte) []byte) *reads.Answer {
	answer, _ := a.newLimitedAnswer(weight, func(b []byte) ([]byte, error) { return encode(b), nil })
	return answer
}

// newLimitedAnswer is like newAnswer, for a function that fails if the JSON is too large.
func (a *API) newLimitedAnswer(weight int, encode func([]byte) ([]byte, error)) (_ *reads.Answer, err error) {
	const usualObject = 512 // bytes
	answer := &reads.Answer{}
	capacity := usualObject * min(max(weight, 1), reads.SmallWeight)
	a.encode.Run(weight, func() { answer.Body, err = encode(make([]byte, 0, capacity)) })
	return answer, err
}

// longList is the weight from which the size of a list is estimated before it is encoded.
const longList = 1024

// listAnswer returns the answer with a list from reply. The list may have any size: a large one is encoded while it is sent. Routes with
// ?cached cannot use listAnswer.
func listAnswer[T any](a *API, reply any, list []T, appendItem func([]byte, T) []byte) *reads.Answer {
	weight := reads.Weight(reply)
	answer, err := a.newLimitedAnswer(weight, func(b []byte) ([]byte, error) {
		if weight >= longList { // a buffer that grows step by step leaves four times its size as garbage
			size := apijson.EstimateListSize(list, appendItem)
			if size > apijson.LargeList {
				return nil, wire.ErrResponseTooLarge
			}
			b = slices.Grow(b, size+size/16)
		}
		return apijson.AppendUpTo(b, list, appendItem, apijson.LargeList)
	})
	if err != nil {
		answer.Write = func(w io.Writer) error { return apijson.WriteList(w, list, appendItem) }
		answer.WriteSize = apijson.ListSize(list, appendItem, math.MaxInt)
	}
	return answer
}

// answerRead answers a read with one call of a method.
func answerRead[R any, P withMeta[R]](a *API, w http.ResponseWriter, r *Request, kind ReadKind, method string, req wire.ReadRequest,
	encode encoder[P]) error {
	if err := a.parseReadOptions(r, kind, req.Options()); err != nil {
		return err
	}
	return a.serveRead(w, r, kind, reads.Read{Name: method, Req: req, Fetch: fetcher(a, method, encode)})
}

// serveRead answers a read from the cache, from a shared call, or from a call of its own.
func (a *API) serveRead(w http.ResponseWriter, r *Request, kind ReadKind, read reads.Read) (err error) {
	a.pace(r, read.Req.Options())
	// A paced request belongs to a large group of callers for the same path: see joinPacing.
	worthSharing := func() bool { return r.Pacing.IsPaced() || a.shared.IsLarge(r.URL.Path) }
	var answer *reads.Answer
	switch {
	case read.Req.Options().UseCache:
		return a.serveCached(w, r, read)
	case !read.Volatile && worthSharing():
		answer, err = a.shared.Fetch(r.Context(), read)
	default:
		answer, err = read.Fetch(r.Context(), read.Req)
	}
	if err != nil {
		SetUnknownMeta(w.Header())
		return err
	}
	SetMeta(w.Header(), kind, &answer.Meta)
	if answer.Err != nil {
		return answer.Err
	}
	a.shared.RecordSize(r.URL.Path, answer.Size())
	return a.writeReserved(w, r, answer)
}

// writeReserved is like writeAnswer, but first reserves memory for a large body. All requests that send the same answer share one
// reservation. If there is no room, the request has to be served later: see reserveForAnswer.
func (a *API) writeReserved(w http.ResponseWriter, r *Request, answer *reads.Answer) error {
	if r.needsReservation(answer.Size()) {
		reserve := func(shared *rpc.Reservation) error {
			*shared = a.reservation(rpc.ForAnswer)
			return r.coverAnswer(shared, answer.Size())
		}
		if err := answer.Hold(reserve); err != nil {
			return err
		}
		defer answer.Release()
	}
	return a.writeAnswer(w, r, answer)
}

// writeAnswer is like writeEncoded. It stores the compressed body in the answer, so that other requests need not look it up in the
// compressor.
func (a *API) writeAnswer(w http.ResponseWriter, r *Request, answer *reads.Answer) error {
	if answer.Write != nil {
		return a.writeInParts(w, r, http.StatusOK, answer.Size(), answer.Write)
	}
	if a.pretty(r) || !r.takesGzip(answer.Body) {
		return a.writeEncoded(w, r, http.StatusOK, answer.Body)
	}
	if err := a.checkRightsUnchanged(r); err != nil {
		return err
	}
	w.Header()["Content-Encoding"] = encodingGzip
	writeWhole(w, http.StatusOK, answer.Compressed(a.compressor.compress))
	return nil
}

// serveCached answers a read from the cache. The first read creates the entry.
func (a *API) serveCached(w http.ResponseWriter, r *Request, read reads.Read) error {
	// The servers never see a request that the cache answers, so this agent must refuse a deleted token itself.
	c, err := a.caller(r)
	if err != nil {
		return err
	}
	rights := c.Stamp()
	if a.isAllowedByDownPolicy(c) {
		rights = reads.AnyRights
	}
	answer, age, hit, err := a.cache.Get(r.Context(), rights, read)
	if err != nil {
		SetUnknownMeta(w.Header())
		return err
	}
	SetMeta(w.Header(), CacheableRead, &answer.Meta)
	setCacheHeaders(w.Header(), hit, age)
	// writeAnswer would store a compressed copy in the answer, and the cache would not count the memory of that copy.
	return a.writeEncoded(w, r, http.StatusOK, answer.Body)
}

// isAllowedByDownPolicy reports whether no server has resolved the caller's token, and acl.down_policy permits everything meanwhile.
// With any other down policy, such a token may have expired, and gets no cached answers.
func (a *API) isAllowedByDownPolicy(c *acl.Caller) bool {
	return c.Unknown && a.cfg.Backend.AccessControl().AllowWhileDown
}

func setCacheHeaders(h http.Header, hit bool, age time.Duration) {
	h.Set("X-Cache", "MISS")
	if hit {
		h.Set("X-Cache", "HIT")
		h.Set("Age", strconv.FormatInt(int64(age/time.Second), 10))
	}
}

// joinPacing adds a blocking query to the group of all blocking queries for its path. A large group is paused now and then, so that it
// cannot take all processors (reads/pacing.go). A query joins no group if a pause could outlast its wait time.
func (a *API) joinPacing(r *Request, o *wire.QueryOptions) {
	if r.Pacing == nil && o.MinQueryIndex > 0 && o.MaxQueryTime > reads.MaxPause {
		r.Pacing = a.pacer.Enter(r.URL.Path)
	}
}

// pace delays a read until the pause of its group ends. The pause counts as part of the wait time.
func (a *API) pace(r *Request, o *wire.QueryOptions) {
	a.joinPacing(r, o)
	if r.Pacing.IsPaced() && o.MinQueryIndex > 0 {
		deadline := time.Now().Add(o.MaxQueryTime)
		r.Pacing.AwaitResume(r.Context())
		reads.WaitUntil(o, deadline) // does not wait: it only shortens o.MaxQueryTime
	}
}
