package handler

import (
	"context"
	"net/http"
	"time"

	"lictor/agent/httpapi/cache"
	"lictor/agent/httpapi/reads"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
)

// This file answers the reads whose RPC method has a form in apijson.Forms. A reads.Read describes one: its Fetch asks the servers and
// returns an encoded answer. Serve decides who calls Fetch:
//
//   - With ?cached, the cache calls it and stores the answer (package cache).
//   - For a large answer or many callers, identical requests at the same time share one call (reads.Sharer).
//   - Otherwise each request makes a call.
//
// A blocking query may wait for its call without a handler (parked.go).
//
// Callers who wait for the instances of a service get their answer from a view instead, if there is one. A view is this agent's
// copy of the instances, which a stream from a server keeps up to date (data/view.go).

// ErrEmptyNotFound is the answer if nothing was found: a status without a text.
var ErrEmptyNotFound = Errorf(http.StatusNotFound, "")

// Answer answers a read with one call of a method.
func (s *Servers) Answer(w http.ResponseWriter, r *Request, kind ReadKind, method string, req wire.ReadRequest) error {
	return s.AnswerRead(w, r, kind, s.NewRead(method, req, nil))
}

// AnswerRead is like Answer, for a result of NewRead.
func (s *Servers) AnswerRead(w http.ResponseWriter, r *Request, kind ReadKind, read reads.Read) error {
	if err := s.ParseOptions(r, kind, read.Req.Options()); err != nil {
		return err
	}
	return s.Serve(w, r, kind, read)
}

// NewRead returns the read that calls a method, and asks the servers for JSON. If edit is not nil, the read asks for the objects instead,
// and calls edit before it encodes them. edit may set the fields of the reply, but must not change what they refer to. If edit depends on
// anything but req, the caller must add that to the name of the read.
func (s *Servers) NewRead(method string, req wire.ReadRequest, edit func(apijson.Reply)) reads.Read {
	form := apijson.Forms[method]
	req.Options().WantJSON = edit == nil
	fetch := func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
		reply, err := s.send(ctx, method, req, form.NewReply)
		if err != nil {
			return nil, err
		}
		if edit != nil {
			edit(reply)
		}
		return s.AnswerOf(method, req, reply)
	}
	return reads.Read{Name: method, Req: req, Fetch: fetch}
}

// AnswerOf returns the answer with the JSON in the reply of a method. If the servers have sent the objects, AnswerOf encodes them.
func (s *Servers) AnswerOf(method string, req wire.ReadRequest, reply apijson.Reply) (*reads.Answer, error) {
	meta := reply.Meta()
	if meta.JSON != nil {
		return &reads.Answer{Meta: *meta, Body: meta.JSON.Body}, nil
	}
	answer, err := s.Encode(apijson.Forms[method].Document(req, reply))
	if err != nil {
		return nil, err
	}
	answer.Meta = *meta
	return answer, nil
}

// Encode returns the answer with a document.
func (s *Servers) Encode(d *apijson.Document) (*reads.Answer, error) {
	if d.NotFound {
		return &reads.Answer{Err: ErrEmptyNotFound}, nil
	}
	answer, err := s.Encoders.Encode(d, s.MaxResponse)
	return answer, RPCError(err)
}

// EncodeAndWrite answers with a document that is not the result of a read from the servers.
func (r *Request) EncodeAndWrite(w http.ResponseWriter, d *apijson.Document) error {
	answer, err := r.env.Servers.Encode(d)
	if err != nil {
		return err
	}
	return r.WriteReserved(w, answer)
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
