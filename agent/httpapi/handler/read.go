package handler

import (
	"context"
	"net/http"
	"time"

	"lictor/agent/httpapi/cache"
	"lictor/agent/httpapi/reads"
	"lictor/rpc/wire"
)

// This file answers the reads that programs send all the time. A reads.Read describes one: its Fetch asks the servers and
// returns an encoded answer. Serve decides who calls Fetch:
//
//   - With ?cached, the cache calls it and stores the answer (package cache).
//   - For a large answer or many callers, identical requests at the same time share one call (reads.Sharer).
//   - Otherwise each request makes a call.
//
// Callers who wait for the instances of a service get their answer from a view instead, if there is one. A view is this agent's
// copy of the instances, which a stream from a server keeps up to date (data/view.go).

// encoder turns the reply of a method into an answer, without its Meta.
type encoder[P any] = func(reads.Encoders, P) (*reads.Answer, error)

// Fetch sends a read to the servers, and encodes the reply. It is the usual body of a reads.FetchFunc.
func (s *Servers) Fetch[R any, P withMeta[R]](ctx context.Context, method string, req wire.ReadRequest, encode encoder[P]) (*reads.Answer, error) {
	reply, err := s.Send[R, P](ctx, method, req)
	if err != nil {
		return nil, err
	}
	answer, err := encode(s.Encoders, reply)
	if err != nil {
		return nil, RPCError(err)
	}
	answer.Meta = *reply.Meta()
	return answer, nil
}

// Answer answers a read with one call of a method.
func (s *Servers) Answer[R any, P withMeta[R]](w http.ResponseWriter, r *Request, kind ReadKind, method string, req wire.ReadRequest,
	encode encoder[P]) error {
	if err := s.ParseOptions(r, kind, req.Options()); err != nil {
		return err
	}
	fetch := func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
		return s.Fetch(ctx, method, req, encode)
	}
	return s.Serve(w, r, kind, reads.Read{Name: method, Req: req, Fetch: fetch})
}

// Serve answers a read from the cache, from a shared call, or from a call of its own. It may park a blocking query (parked.go), so the
// handler must return next, without an answer of its own.
func (s *Servers) Serve(w http.ResponseWriter, r *Request, kind ReadKind, read reads.Read) error {
	answer, err := r.resume(read)
	if answer == nil && err == nil {
		if s.park(w, r, read) {
			return nil
		}
		s.pace(r, read.Req.Options())
		switch {
		case read.Req.Options().UseCache:
			return s.serveCached(w, r, read)
		case s.worthSharing(r, read):
			answer, err = s.Sharer.Fetch(r.Context(), read)
		default:
			answer, err = read.Fetch(r.Context(), read.Req)
		}
	}
	if err != nil {
		SetUnknownMeta(w.Header())
		return err
	}
	SetMeta(w.Header(), kind, &answer.Meta)
	if answer.Err != nil {
		return answer.Err
	}
	s.Sharer.RecordSize(r.URL.Path, answer.Size())
	return r.WriteReserved(w, answer)
}

// worthSharing reports whether a read should look for identical ones. A paced request belongs to a large group of callers for the same
// path: see JoinPacing.
func (s *Servers) worthSharing(r *Request, read reads.Read) bool {
	return !read.Volatile && (r.Pacing.IsPaced() || s.Sharer.IsLarge(r.URL.Path))
}

// serveCached answers a read from the cache. The first read creates the entry.
func (s *Servers) serveCached(w http.ResponseWriter, r *Request, read reads.Read) error {
	// The servers never see a request that the cache answers, so this agent must refuse a deleted token itself.
	c, err := r.Caller()
	if err != nil {
		return err
	}
	rights := c.Stamp()
	if r.env.Tokens.AccessControl().AllowsDespiteOutage(c) {
		rights = cache.AnyRights
	}
	answer, age, hit, err := s.Cache.Get(r.Context(), rights, read)
	if err != nil {
		SetUnknownMeta(w.Header())
		return err
	}
	SetMeta(w.Header(), CacheableRead, &answer.Meta)
	cache.SetHeaders(w.Header(), hit, age)
	// WriteAnswer would store a compressed copy in the answer, and the cache would not count the memory of that copy.
	return r.WriteEncoded(w, http.StatusOK, answer.Body)
}

// JoinPacing adds a blocking query to the group of all blocking queries for its path. A large group is paused now and then, so that it
// cannot take all processors (reads/pacing.go). A query joins no group if a pause could outlast its wait time.
func (s *Servers) JoinPacing(r *Request, o *wire.QueryOptions) {
	if r.Pacing == nil && o.MinQueryIndex > 0 && o.MaxQueryTime > reads.MaxPause {
		r.Pacing = s.Pacer.Enter(r.URL.Path)
	}
}

// pace delays a read until the pause of its group ends. The pause counts as part of the wait time.
func (s *Servers) pace(r *Request, o *wire.QueryOptions) {
	s.JoinPacing(r, o)
	if r.Pacing.IsPaced() && o.MinQueryIndex > 0 {
		deadline := time.Now().Add(o.MaxQueryTime)
		r.Pacing.AwaitResume(r.Context())
		reads.WaitUntil(o, deadline) // does not wait: it only shortens o.MaxQueryTime
	}
}
