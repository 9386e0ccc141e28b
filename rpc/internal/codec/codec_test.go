package codec

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	"lictor/rpc/internal/codec/codectest"
	"lictor/test/harness/expect"
)

func encoded(v any) []byte {
	w := Get(nil)
	defer w.Release()
	w.Compose(v)
	return bytes.Clone(w.Message())
}

// headerOf returns the header of a first request.
func headerOf(method string) []byte { return encoded(RequestHeader{ServiceMethod: method, Seq: 1}) }

// Headers have the bytes that Consul writes: sorted keys, and strings in the old raw format.
func TestHeaderBytes(t *testing.T) {
	if got, want := headerOf("Status.Ping"), codectest.PingHeader; string(got) != want {
		t.Errorf("request %q, want %q", got, want)
	}
	text := strings.Repeat("x", 40)
	got := encoded(ResponseHeader{ServiceMethod: "Status.Ping", Seq: 300, Error: text})
	if want := "\x83\xa5Error\xda\x00\x28" + text + "\xa3Seq\xcd\x01\x2c\xadServiceMethod\xabStatus.Ping"; string(got) != want {
		t.Errorf("response %q, want %q", got, want)
	}
}

// However an object is cut into pieces, the scanner says the same, never reads
// past its end, and never wants more than its limit.
func FuzzScan(f *testing.F) {
	for _, s := range codectest.Hostile() {
		f.Add(s, 3)
	}
	const limit = 512
	f.Fuzz(func(t *testing.T, b []byte, cut int) {
		var whole, pieces scanner
		whole.reset(limit, maxElements)
		pieces.reset(limit, maxElements)
		n, done, err := whole.feed(b)
		if n > len(b) || done && n > limit {
			t.Fatalf("used %d of %d bytes", n, len(b))
		}
		step := max(cut%7, 1)
		used, gotDone := 0, false
		var gotErr error
		for rest := b; len(rest) > 0 && !gotDone && gotErr == nil; {
			piece := rest[:min(step, len(rest))]
			var k int
			k, gotDone, gotErr = pieces.feed(piece)
			used += k
			rest = rest[k:]
			if k == 0 && !gotDone && gotErr == nil {
				t.Fatal("no progress")
			}
		}
		if gotDone != done || (gotErr == nil) != (err == nil) || done && used != n {
			t.Fatalf("in one piece: %d %v %v; in pieces of %d: %d %v %v", n, done, err, step, used, gotDone, gotErr)
		}
		if done {
			w := Get(bytes.NewReader(b[:n]))
			defer w.Release()
			var h RequestHeader
			if w.ReadHeader(limit, nil, &h) == nil && len(h.ServiceMethod) > n {
				t.Fatal("a method longer than its header")
			}
		}
	})
}

// What is declared and not sent costs nothing, in a header and in a body.
func TestDeclaredLengthsAreNotAllocated(t *testing.T) {
	w := Get(nil)
	defer w.Release()
	allocated := expect.Allocated(t, func() {
		for _, b := range codectest.Hostile() {
			for _, limit := range []int{512, 1 << 20} {
				w.br.Reset(bytes.NewReader(b))
				w.scan.reset(limit, maxElements)
				out, err := readObject(w.br, w.body[:0], &w.scan, nil, nil)
				w.body = out
				if err == nil {
					var v any
					decode(out, &v) // whatever it says: it must return
				}
			}
		}
	})
	const most = 16 << 20
	if allocated > most {
		t.Errorf("allocated %d bytes for messages that were never sent", allocated)
	}
}

// The decoder of headers allocates nothing from a number in them, whatever type a key or a value has.
func TestHeadersAreDecodedInLittleMemory(t *testing.T) {
	const huge = "\x3b\x9a\xca\x00" // 1,000,000,000
	var headers []string
	for c := range 256 {
		for _, rest := range []string{huge, "\xdd" + huge, "\x00\x00\x00\x05\xdb" + huge} {
			object := string([]byte{byte(c)}) + strings.Repeat(rest, 8)
			for _, key := range []string{"", "\xa3Seq", "\xadServiceMethod", "\xa5Error", "\xa5Other"} {
				headers = append(headers, "\x81"+key+object)
			}
		}
	}
	w := Get(nil)
	defer w.Release()
	allocated := expect.Allocated(t, func() {
		for _, h := range headers {
			w.br.Reset(strings.NewReader(h))
			if err := w.ReadHeader(512, nil, &ResponseHeader{}); err != nil && err != io.EOF && !Malformed(err) {
				t.Errorf("% x: %v", h, err)
			}
		}
	})
	if each := allocated / len(headers); each > 8<<10 {
		t.Errorf("allocated %d bytes for each header", each)
	}
}

func TestHeadersOverTheLimitAreRefused(t *testing.T) {
	var sc scanner
	for _, row := range []struct {
		b    []byte
		want error
	}{
		{append([]byte{0x81, 0xad}, strings.Repeat("x", 600)...), nil}, // cut off: not complete
		{headerOf(strings.Repeat("x", 600)), ErrTooLarge},
		{[]byte{0xdb, 0xff, 0xff, 0xff, 0xff}, ErrTooLarge},
		{[]byte{0xdf, 0xff, 0xff, 0xff, 0xff}, ErrTooLarge},
		{bytes.Repeat([]byte{0x91}, 100), ErrTooDeep},
		{[]byte{0xc1}, ErrMalformed},
	} {
		sc.reset(512, maxElements)
		if _, err := readObject(bufio.NewReader(bytes.NewReader(row.b)), nil, &sc, nil, nil); row.want != nil && !errors.Is(err, row.want) {
			t.Errorf("% x...: %v, want %v", row.b[:min(8, len(row.b))], err, row.want)
		}
	}
}
