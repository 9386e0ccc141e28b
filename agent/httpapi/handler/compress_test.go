package handler

import (
	"bytes"
	"compress/gzip"
	"hash/maphash"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/httpapi/reads"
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
		env := &Env{}
		for i, value := range []string{"a", "b"} {
			want := bytes.Repeat([]byte(value), gzipAbove)
			for _, token := range []string{"one", "two"} {
				w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)
				r.Header.Set("Accept-Encoding", "gzip")
				must(t, env.NewRequest(r, &Route{}, nil, Credential{Secret: token}).WriteAnswer(w, &reads.Answer{Body: bytes.Clone(want)}))
				if got := unzip(t, w.Body); !bytes.Equal(got, want) {
					t.Errorf("%.100s, want %.100s", got, want)
				}
			}
			env.compressor.mu.Lock()
			n := len(env.compressor.recent)
			env.compressor.mu.Unlock()
			if n != i+1 {
				t.Errorf("%d compressions for %d different answers", n, i+1)
			}
		}
		time.Sleep(keepCompressed)
		synctest.Wait()
		if env.compressor.recent != nil {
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
		env := &Env{}
		answer := (&Request{Request: &http.Request{Method: method}, env: env}).compress([]byte("answer"))
		if got := unzip(t, bytes.NewReader(answer)); string(got) != "answer" {
			t.Errorf("%s: the answer is %q", method, got)
		}
		if kept := env.compressor.bytes > 0; kept != (method == http.MethodGet) {
			t.Errorf("%s: kept = %v", method, kept)
		}
	}
}

func TestWantsGzip(t *testing.T) {
	for header, want := range map[string]bool{
		"": false, "gzip": true, "deflate, GZIP": true, "gzip;q=0": false, "gzip; q=0.0": false, "gzip;q=0.5": true, "gzip;q=1": true,
		"xgzip": false, "identity": false, "br;q=1, gzip ; q = 1": true,
	} {
		if got := wantsGzip(header); got != want {
			t.Errorf("%q: %t", header, got)
		}
	}
}
