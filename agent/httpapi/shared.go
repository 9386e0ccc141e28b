package httpapi

import (
	"context"
	"encoding/json"
	"hash/maphash"
	"math/rand/v2"
	"net/http"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// Many programs may ask for the same large list at the same time: everybody who waits for it is woken by
// the same change. This file lets them share one call to the servers, and one encoded answer.

// largeAnswer is the size from which callers share answers, in bytes. For smaller ones, finding out who asks
// for the same costs as much as it saves.
const largeAnswer = 32 << 10

// largePaths remembers for which paths the last answer was large. It may forget one, which costs an
// encoding. It is safe for concurrent use.
type largePaths struct {
	seed  maphash.Seed
	slots [256]atomic.Uint64 // hashes of paths
}

func (p *largePaths) slot(path string) (*atomic.Uint64, uint64) {
	hash := maphash.String(p.seed, path) | 1 // never 0, which is an empty slot
	return &p.slots[hash>>1%uint64(len(p.slots))], hash
}

func (p *largePaths) has(path string) bool {
	slot, hash := p.slot(path)
	return slot.Load() == hash
}

// note remembers the size of an answer.
func (p *largePaths) note(path string, size int) {
	slot, hash := p.slot(path)
	if size >= largeAnswer {
		slot.Store(hash)
	} else if slot.Load() == hash {
		slot.CompareAndSwap(hash, 0)
	}
}

// sharedAnswer is the answer to a read, for all who asked at the same time.
type sharedAnswer struct {
	meta wire.QueryMeta
	body *sharedBody

	mu      sync.Mutex // guards the fields below
	readers int        // requests that send body now
	held    rpc.Reservation
}

// hold reserves memory for the body, once for all readers. Each calls done when it has sent the body. If there is no
// room, the request has to be served later.
func (s *sharedAnswer) hold(r *request) (done func(), err error) {
	if r.held.waited { // it has a reservation of its own
		return func() {}, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.readers == 0 {
		s.held = rpc.Reservation{Budget: r.held.work.Budget, Peer: r.held.work.Peer}
		if r.held.refused = r.cover(&s.held, len(s.body.plain)); r.held.refused != nil {
			r.held.lacks = len(s.body.plain)
			return nil, r.held.refused
		}
	}
	s.readers++
	return s.sent, nil
}

func (s *sharedAnswer) sent() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.readers--; s.readers == 0 {
		s.held.Release()
	}
}

// shares reports whether a read is likely to find others with which it can share an answer that is worth it.
func (a *API) shares(r *request) bool { return r.place.crowded() || a.large.has(r.URL.Path) }

// answerShared answers a read with the result of ask, which sends req to the servers, or with that of another caller who
// has the same method and request. The options of req are set. A read that does not wait, and a consistent one, gets the
// result of a call that began after it, so it is as fresh as one of its own.
func (a *API) answerShared(w http.ResponseWriter, r *request, kind readKind, method string, req wire.ReadRequest, ask func() (*sharedAnswer, error)) error {
	o := req.Options()
	after, end := o.MinQueryIndex, time.Now().Add(o.MaxQueryTime)
	key, err := shareKey(r, method, req)
	if err != nil {
		return err
	}
	wait := r.Context() // for the answer of others
	if after > 0 {
		var cancel context.CancelFunc
		wait, cancel = context.WithDeadline(wait, end.Add(rand.N(o.MaxQueryTime/16+1)))
		defer cancel()
	}
	fetch := func() (*sharedAnswer, error) {
		if after > 0 {
			o.MaxQueryTime = max(time.Until(end), time.Millisecond)
		}
		return ask()
	}
	var got *sharedAnswer
	var mine bool
	for {
		mine = false
		got, err = a.shared.Do(wait, key, after == 0, func() (*sharedAnswer, error) {
			mine = true
			return fetch()
		})
		if wait.Err() != nil && !mine { // this wait is over, or the agent stops: answer at once
			got, err = fetch()
		}
		if err != nil {
			unknownMeta(w.Header())
			return err
		}
		// Somebody who began to wait earlier also ends earlier. If nothing has changed, the others go on.
		if mine || got.meta.Index != after || wait.Err() != nil {
			break
		}
	}
	if after > 0 && o.RequireConsistent && !mine && wait.Err() == nil { // the state may have been read before this request came
		o.MinQueryIndex, o.MaxQueryTime = 0, 0
		return a.answerShared(w, r, kind, method, req, ask)
	}
	setMeta(w.Header(), kind, &got.meta)
	if got.body.err != nil {
		return got.body.err
	}
	a.large.note(r.URL.Path, len(got.body.plain))
	done, err := got.hold(r)
	if err != nil {
		return err
	}
	defer done()
	a.writeShared(w, r, got.body)
	return nil
}

// fetchShared asks the servers, and encodes the answer.
func fetchShared[R any, P withMeta[R]](ctx context.Context, a *API, method string, req wire.ReadRequest, missing func(P) error, encode func([]byte, P) []byte) (*sharedAnswer, error) {
	reply, err := call[R, P](ctx, a, method, req)
	if err != nil {
		return nil, err
	}
	got := &sharedAnswer{meta: *reply.Meta(), body: &sharedBody{}}
	if missing != nil {
		got.body.err = missing(reply)
	}
	if got.body.err == nil {
		a.encode.run(weight(reply), func() { got.body = a.newSharedBody(encode(nil, reply)) })
	}
	return got, nil
}

// shareKey returns a string with everything that the answer depends on, the token included. Callers with other
// waits share an answer, too.
func shareKey(r *request, method string, req wire.ReadRequest) (string, error) {
	o := req.Options()
	wait := o.MaxQueryTime
	o.MaxQueryTime = 0
	b, err := json.Marshal(req)
	o.MaxQueryTime = wait
	return method + " " + o.From + " " + string(b), err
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
