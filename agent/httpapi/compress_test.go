package httpapi

import (
	"bytes"
	"compress/gzip"
	"hash/maphash"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

func unzip(t *testing.T, r io.Reader) []byte {
	t.Helper()
	z, err := gzip.NewReader(r)
	must(t, err)
	b, err := io.ReadAll(z)
	must(t, err)
	return b
}

// Callers with different tokens share the compression if their answers are the same, and only then.
func TestEqualAnswersAreCompressedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, f := cachedAPI(t, Data{})
		for i, value := range []string{"a", "b"} {
			f.apply(setKey("k", bytes.Repeat([]byte(value), gzipAbove)))
			want, _ := io.ReadAll(serveOne(t, a, "/v1/kv/k").Body)
			for _, token := range []string{"one", "two"} {
				if got := unzip(t, serveOne(t, a, "/v1/kv/k", "Accept-Encoding", "gzip", "X-Consul-Token", token).Body); !bytes.Equal(got, want) {
					t.Errorf("%.100s, want %.100s", got, want)
				}
			}
			a.env.compressor.mu.Lock()
			n := len(a.env.compressor.recent)
			a.env.compressor.mu.Unlock()
			if n != i+1 {
				t.Errorf("%d compressions for %d different answers", n, i+1)
			}
		}
		time.Sleep(keepCompressed)
		synctest.Wait()
		if a.env.compressor.recent != nil {
			t.Error("the answers are kept")
		}
	})
}

func TestCompressor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c compressor
		first := c.compress([]byte("first"))
		if again := c.compress([]byte("first")); &again[0] != &first[0] {
			t.Error("it compresses equal bytes again")
		}
		c.findOrAdd(maphash.Bytes(hashSeed, []byte("mine")), []byte("secret"))
		if got := unzip(t, bytes.NewReader(c.compress([]byte("mine")))); string(got) != "mine" {
			t.Errorf("with the hash of another answer: %s", got)
		}
		large := make([]byte, 1<<20)
		for hash := range uint64(100) {
			if c.findOrAdd(hash, large); c.bytes > compressedBytes || len(c.recent) > 2+compressedBytes/len(large) {
				t.Fatalf("%d answers with %d bytes are kept", len(c.recent), c.bytes)
			}
		}
	})
}

func TestAnswersToWritesAreNotKept(t *testing.T) {
	for _, method := range []string{http.MethodGet, http.MethodPut, http.MethodPost, http.MethodDelete} {
		a := API{env: &Env{}}
		answer := (&Request{Request: &http.Request{Method: method}, env: a.env}).compress([]byte("answer"))
		if got := unzip(t, bytes.NewReader(answer)); string(got) != "answer" {
			t.Errorf("%s: the answer is %q", method, got)
		}
		if kept := a.env.compressor.bytes > 0; kept != (method == http.MethodGet) {
			t.Errorf("%s: kept = %v", method, kept)
		}
	}
}
