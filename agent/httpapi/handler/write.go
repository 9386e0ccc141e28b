package handler

import (
	"compress/gzip"
	"encoding/json"
	"io"
	"net/http"
	"strconv"

	"lictor/agent/httpapi/reads"
	"lictor/internal/apijson"
	"lictor/rpc"
)

// This file writes answers. If one of its functions returns an error, it has written nothing.

// Header values that never change. All answers share them, because net/http only reads
// them.
var (
	typeJSON        = []string{"application/json"}
	typeText        = []string{"text/plain; charset=utf-8"}
	encodingGzip    = []string{"gzip"}
	noSniff         = []string{"nosniff"}
	valueTrue       = []string{"true"}
	valueFalse      = []string{"false"}
	valueZero       = []string{"0"}
	backendBlocking = []string{"blocking-query"}
	backendStream   = []string{"streaming"}
)

// bufferedBody is the size up to which net/http buffers a whole body, and sets Content-Length itself. Leaving that header to net/http
// saves an allocation: the answer to a KV read has eight other headers, and a ninth would make the header map grow.
const bufferedBody = 2048

// writeWhole answers with b as it is.
func writeWhole(w http.ResponseWriter, code int, b []byte) {
	h := w.Header()
	h["Content-Type"] = typeJSON
	if len(b) > bufferedBody {
		h["Content-Length"] = []string{strconv.Itoa(len(b))}
	}
	w.WriteHeader(code)
	w.Write(b)
}

// pretty returns whether to indent the answer.
func (r *Request) pretty() bool { return r.env.Pretty || r.Params.Flag("pretty") }

// WriteEncoded answers with compact JSON. It indents the JSON if necessary, and compresses a large answer if the client
// accepts that.
func (r *Request) WriteEncoded(w http.ResponseWriter, code int, b []byte) error {
	if r.pretty() {
		return r.WriteInParts(w, code, len(b), func(w io.Writer) error {
			_, err := w.Write(b)
			return err
		})
	}
	if err := r.checkRightsUnchanged(); err != nil {
		return err
	}
	switch h := w.Header(); {
	case !r.takesGzip(b):
		writeWhole(w, code, b)
	case len(b) <= compressedBytes:
		h["Content-Encoding"] = encodingGzip
		writeWhole(w, code, r.compress(b))
	default: // too large for the compressor's cache of answers, so compress it while it is sent
		h["Content-Encoding"], h["Content-Type"] = encodingGzip, typeJSON
		w.WriteHeader(code)
		compressTo(w, b)
	}
	return nil
}

// WriteInParts is like WriteEncoded, for compact JSON of size bytes that write produces. The answer is never in memory as a whole. That
// also matters for ?pretty, which can make deeply nested JSON thousands of times as large.
func (r *Request) WriteInParts(w http.ResponseWriter, code, size int, write func(io.Writer) error) error {
	if err := r.checkRightsUnchanged(); err != nil {
		return err
	}
	h := w.Header()
	h["Content-Type"] = typeJSON
	var out io.Writer = w
	switch {
	case size >= gzipAbove && wantsGzip(r.Header.Get("Accept-Encoding")):
		h["Content-Encoding"] = encodingGzip
		z := gzipWriters.Get().(*gzip.Writer)
		defer gzipWriters.Put(z)
		z.Reset(w)
		defer z.Close()
		out = z
	case !r.pretty():
		h["Content-Length"] = []string{strconv.Itoa(size)}
	case size < apijson.LargeList:
		h["Content-Length"] = []string{strconv.Itoa(indentedSize(write))}
	}
	if r.pretty() {
		indented := newIndenter(out)
		defer indented.finish()
		out = indented
	}
	w.WriteHeader(code)
	_ = write(out) // an error means that the client has gone
	return nil
}

// WriteJSON encodes v as JSON and answers with it.
func (r *Request) WriteJSON(w http.ResponseWriter, v any) error {
	return r.WriteStatus(w, http.StatusOK, v)
}

// WriteStatus is like WriteJSON, with a status code.
func (r *Request) WriteStatus(w http.ResponseWriter, code int, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return r.WriteEncoded(w, code, b)
}

// WriteBool answers a write request with true or false.
func (r *Request) WriteBool(w http.ResponseWriter, applied bool) error {
	if !applied {
		r.Audit.Reject() // tells the audit log that nothing has changed, despite the status 200
	}
	return r.WriteEncoded(w, http.StatusOK, strconv.AppendBool(nil, applied))
}

// WriteEmpty answers a write request that has no result. If err is not nil, it only returns
// err.
func WriteEmpty(w http.ResponseWriter, err error) error {
	if err == nil {
		w.Header()["Content-Type"] = typeText
		w.WriteHeader(http.StatusOK)
	}
	return err
}

// WriteRaw answers with the bytes of a value. Anybody who may write keys can choose these bytes, so a browser must not treat them
// as a page of this agent (CVE-2020-25864).
func (r *Request) WriteRaw(w http.ResponseWriter, value []byte) error {
	if err := r.ReserveForAnswer(len(value)); err != nil {
		return err
	}
	h := w.Header()
	h.Set("Content-Type", "text/plain")
	h["X-Content-Type-Options"] = noSniff
	h.Set("Content-Security-Policy", "sandbox")
	h.Set("Content-Length", strconv.Itoa(len(value)))
	w.WriteHeader(http.StatusOK)
	w.Write(value)
	return nil
}

// WriteReserved is like WriteAnswer, but first reserves memory for a large body. All requests that send the same answer share one
// reservation. If there is no room, the request has to be served later: see ReserveForAnswer.
func (r *Request) WriteReserved(w http.ResponseWriter, answer *reads.Answer) error {
	if r.needsReservation(answer.Size()) {
		reserve := func(shared *rpc.Reservation) error {
			*shared = r.env.reservation(rpc.ForAnswer)
			return r.coverAnswer(shared, answer.Size())
		}
		if err := answer.Hold(reserve); err != nil {
			return err
		}
		defer answer.Release()
	}
	return r.WriteAnswer(w, answer)
}

// WriteAnswer is like WriteEncoded. It stores the compressed body in the answer, so that other requests need not look it up in the
// compressor.
func (r *Request) WriteAnswer(w http.ResponseWriter, answer *reads.Answer) error {
	if answer.Write != nil {
		return r.WriteInParts(w, http.StatusOK, answer.Size(), answer.Write)
	}
	if r.pretty() || !r.takesGzip(answer.Body) {
		return r.WriteEncoded(w, http.StatusOK, answer.Body)
	}
	if err := r.checkRightsUnchanged(); err != nil {
		return err
	}
	w.Header()["Content-Encoding"] = encodingGzip
	writeWhole(w, http.StatusOK, answer.Compressed(r.env.compressor.compress))
	return nil
}

// WriteText answers with plain text.
func WriteText(w http.ResponseWriter, code int, text string) {
	h := w.Header()
	h["Content-Type"] = typeText
	h["X-Content-Type-Options"] = noSniff
	w.WriteHeader(code)
	io.WriteString(w, text)
}

// OrEmpty returns a list that JSON shows as [], and never as null.
func OrEmpty[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}

// Convert returns the result of calling f on each element. The result is never nil.
func Convert[T, U any](list []T, f func(T) U) []U {
	out := make([]U, len(list))
	for i, v := range list {
		out[i] = f(v)
	}
	return out
}
