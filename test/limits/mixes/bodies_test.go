//go:build linux && mixes

package mixes

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"
)

const (
	largeValue = 400_000
	// These are the times for one byte. Uploads take long enough to interleave on a shared connection.
	uploadPace   = 400 * time.Nanosecond // 20 Mbit/s
	downloadPace = 8 * time.Microsecond  // 1 Mbit/s
)

// content returns random bytes that depend only on name.
func content(name string, size int) []byte {
	b := make([]byte, size)
	rand.NewChaCha8(sha256.Sum256([]byte(name))).Read(b)
	return b
}

func sendBodies(r *run, n int) callers { return exchange(r, n, "bodies/", r.connectEachTime(r.client)) }

func sendBodiesOverHTTP2(r *run, n int) callers {
	return exchange(r, n, "interleaved/", r.connectHTTP2())
}

// exchange returns callers that all write a large value at once and read it back, several times.
func exchange(r *run, n int, prefix string, c *api) callers {
	const rounds, pause = 3, 3 * time.Second
	t := newTally(n)
	send := func(caller int) {
		key := fmt.Sprint(prefix, caller)
		for round := 0; round < rounds && !t.hasFailed(caller) && r.sleep(pause); round++ {
			value := content(fmt.Sprint(key, " ", round), largeValue)
			err := r.retry(func() error { return c.putKey(key, value) })
			if err == nil {
				err = r.retry(func() error { return c.wantKey(key, value) })
			}
			t.record(caller, err)
		}
	}
	var sending sync.WaitGroup
	start := func() {
		for caller := range n {
			sending.Go(func() { send(caller) })
		}
	}
	return callers{tally: t, start: start, finish: sending.Wait}
}

// readSlowly returns callers that download 18 MB at 1 Mbit/s, one more each second. When all others are done, they read the rest at once.
func readSlowly(r *run, n int) callers {
	const keys = 34
	t := newTally(n)
	hurry := make(chan struct{})
	download := func() error {
		c := r.connectEachTime(r.client)
		c.timeout = 5 * patience
		resp, err := c.open(http.MethodGet, "/v1/kv/download/?recurse", nil)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		var entries []entry
		if err := json.NewDecoder(slowLink{resp.Body, downloadPace, hurry}).Decode(&entries); err != nil {
			return fmt.Errorf("download: %w", err)
		}
		if len(entries) != keys {
			return fmt.Errorf("%w: the download has %d of %d keys", errWrong, len(entries), keys)
		}
		for _, e := range entries {
			if !bytes.Equal(e.Value, content(e.Key, largeValue)) {
				return fmt.Errorf("%w: the download has another value for %s", errWrong, e.Key)
			}
		}
		return nil
	}
	store := func(version int) {
		for i := 0; i < keys && version == 1; i++ {
			key := fmt.Sprint("download/", i)
			r.writes.add(r.operator.putKey(key, content(key, largeValue)))
		}
	}
	var reading sync.WaitGroup
	start := func() {
		for caller := range n {
			reading.Go(func() {
				r.sleep(time.Duration(caller) * time.Second)
				t.record(caller, r.retry(download))
			})
		}
	}
	return callers{tally: t, store: store, start: start, release: func() { close(hurry); reading.Wait() }}
}

// slowLink limits the speed of a reader until hurry is closed.
type slowLink struct {
	io.Reader
	perByte time.Duration
	hurry   <-chan struct{} // may be nil
}

func (l slowLink) Read(b []byte) (int, error) {
	n, err := l.Reader.Read(b[:min(len(b), 16<<10)])
	select {
	case <-time.After(time.Duration(n) * l.perByte):
	case <-l.hurry:
	}
	return n, err
}

// fillState returns callers that each store 1 MiB in the server, and read a part of it back at the end.
func fillState(r *run, mib int) callers {
	const valueSize = 32 << 10
	t := newTally(mib)
	key := func(caller, i int) string { return fmt.Sprintf("state/%d/%d", caller, i) }
	fill := func(caller int) (err error) {
		for i := 0; i < 1<<20/valueSize && err == nil; i++ {
			err = r.operator.putKey(key(caller, i), content(key(caller, i), valueSize))
		}
		return err
	}
	c := r.connect(r.client)
	check := func(caller int) error {
		return r.retry(func() error { return c.wantKey(key(caller, 0), content(key(caller, 0), valueSize)) })
	}
	return callers{tally: t, start: func() { t.each(fill) }, finish: func() { t.each(check) }}
}
