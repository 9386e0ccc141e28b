package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"reflect"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file answers the reads that programs send all the time. The type read describes one: its fetch asks the servers and
// returns an encoded answer. serveRead decides who calls fetch:
//
//   - With ?cached, the cache calls it and stores the answer (cache.go).
//   - For a large answer or many callers, identical requests at the same time share one call (shared.go).
//   - Otherwise each request makes a call.
//
// Callers who wait for the instances of a service get their answer from a view instead, if there is one (viewed.go).

// read is a question to the servers. The options of req are set.
type read struct {
	name string // of the method, and of the format of the answer if there are several
	req  wire.ReadRequest
	// volatile means that the answer has no index that tells whether it has changed. So it is neither shared nor kept fresh.
	volatile bool
	fetch    fetchFunc
}

type fetchFunc func(context.Context, wire.ReadRequest) (*answer, error)

// exactForm writes strings byte for byte, follows pointers, and sorts the keys of maps.
var exactForm = func() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{}
	h.Canonical = true
	return h
}()

// key returns a string with everything that the answer depends on, except for the options that ignore clears. This includes
// the token, because different tokens may see different data.
func (rd read) key(ignore func(*wire.QueryOptions)) (string, error) {
	o := rd.req.Options()
	saved := *o
	defer func() { *o = saved }()
	ignore(o)
	b, err := json.Marshal(rd.req)
	if bytes.Contains(b, []byte(`\ufffd`)) { // JSON has this for every byte that is not UTF-8
		err = codec.NewEncoderBytes(&b, exactForm).Encode(rd.req)
	}
	return rd.name + " " + o.From + " " + string(b), err
}

// answer is an encoded answer. Many requests may share it, so nobody changes meta, body and err.
type answer struct {
	meta wire.QueryMeta
	body []byte
	err  error // to answer with in place of a body

	compress sync.Once // sets gzip
	gzip     []byte

	mu      sync.Mutex // guards the fields below
	readers int        // requests that send body now
	held    rpc.Reservation
}

// fetcher returns a fetchFunc that calls a method. encode appends the answer for its reply, or returns nil if the reply has
// nothing of what was asked for.
func fetcher[R any, P withMeta[R]](a *API, method string, encode func([]byte, P) []byte) fetchFunc {
	return func(ctx context.Context, req wire.ReadRequest) (*answer, error) {
		reply, err := call[R, P](ctx, a, method, req)
		if err != nil {
			return nil, err
		}
		got := a.newAnswer(weight(reply), func(b []byte) []byte { return encode(b, reply) })
		if got.meta = *reply.Meta(); got.body == nil {
			got.err = errNothing
		}
		return got, nil
	}
}

// newAnswer returns an answer with the JSON that encode appends, for objects of this weight.
func (a *API) newAnswer(weight int, encode func([]byte) []byte) *answer {
	const usualObject = 512 // bytes
	got := &answer{}
	a.encode.run(weight, func() { got.body = encode(make([]byte, 0, usualObject*min(max(weight, 1), smallWeight))) })
	return got
}

// weight returns how many objects a reply has, or how many KiB if that is more. It tells large answers from small ones
// before they are encoded.
func weight(reply any) (n int) {
	if kv, ok := reply.(*wire.IndexedDirEntries); ok {
		for _, e := range kv.Entries {
			n += 1 + len(e.Value)>>10
		}
		return n
	}
	v := reflect.ValueOf(reply).Elem()
	for i := range v.NumField() {
		f := v.Field(i)
		if f.Kind() == reflect.Pointer && f.Type().Elem().Kind() == reflect.Struct && !f.IsNil() {
			n += weight(f.Interface())
		}
		if f.Kind() == reflect.Slice || f.Kind() == reflect.Map {
			n += f.Len()
		}
	}
	return n
}

// answerRead answers a read with one call of a method. For encode, see fetcher.
func answerRead[R any, P withMeta[R]](a *API, w http.ResponseWriter, r *request, kind readKind, method string, req wire.ReadRequest, encode func([]byte, P) []byte) error {
	if err := a.options(r, kind, req.Options()); err != nil {
		return err
	}
	return a.serveRead(w, r, kind, read{name: method, req: req, fetch: fetcher(a, method, encode)})
}

func (a *API) serveRead(w http.ResponseWriter, r *request, kind readKind, read read) (err error) {
	a.pace(r, read.req.Options())
	var got *answer
	switch {
	case read.req.Options().UseCache:
		return a.serveCached(w, r, read)
	case !read.volatile && (r.place.crowded() || a.large.has(r.URL.Path)):
		got, err = a.fetchShared(r.Context(), read)
	default:
		got, err = read.fetch(r.Context(), read.req)
	}
	if err != nil {
		unknownMeta(w.Header())
		return err
	}
	setMeta(w.Header(), kind, &got.meta)
	if got.err != nil {
		return got.err
	}
	a.large.note(r.URL.Path, len(got.body))
	return a.writeHeld(w, r, got)
}

// writeHeld is writeAnswer with memory reserved for the body, once for all requests that send it. If there is no room, the
// request has to be served later: see holdAnswer.
func (a *API) writeHeld(w http.ResponseWriter, r *request, got *answer) error {
	if r.mustHold(len(got.body)) {
		if err := got.hold(r); err != nil {
			return err
		}
		defer got.release()
	}
	return a.writeAnswer(w, r, got)
}

func (got *answer) hold(r *request) error {
	got.mu.Lock()
	defer got.mu.Unlock()
	if got.readers == 0 {
		got.held = rpc.Reservation{Budget: r.held.work.Budget, Peer: r.held.work.Peer}
		if r.held.lacks, r.held.refused = len(got.body), r.cover(&got.held, len(got.body)); r.held.refused != nil {
			return r.held.refused
		}
	}
	got.readers++
	return nil
}

func (got *answer) release() {
	got.mu.Lock()
	defer got.mu.Unlock()
	if got.readers--; got.readers == 0 {
		got.held.Release()
	}
}

// writeAnswer is like writeEncoded. The answer keeps what is compressed, so other requests need not look for it.
func (a *API) writeAnswer(w http.ResponseWriter, r *request, got *answer) error {
	if a.pretty(r) || !r.takesGzip(got.body) {
		return a.writeEncoded(w, r, http.StatusOK, got.body)
	}
	got.compress.Do(func() { got.gzip = a.compressor.compress(got.body) })
	w.Header()["Content-Encoding"] = encodingGzip
	writeWhole(w, http.StatusOK, got.gzip)
	return nil
}
