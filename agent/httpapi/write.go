package httpapi

import (
	"compress/gzip"
	"encoding/json"
	"io"
	"net/http"
	"strconv"

	"lictor/internal/apijson"
)

// This file writes answers. If one of its functions returns an error, it has written nothing.

// Header values that never change. All answers share them, because net/http only reads
// them.
var (
	typeJSON        = []string{"application/json"}
	typeText        = []string{"text/plain; charset=utf-8"}
	varyEncoding    = []string{"Accept-Encoding"}
	encodingGzip    = []string{"gzip"}
	noSniff         = []string{"nosniff"}
	policyAllow     = []string{"allow"}
	policyDeny      = []string{"deny"}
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
func (a *API) pretty(r *Request) bool { return a.cfg.Pretty || r.Params.Flag("pretty") }

// writeEncoded answers with compact JSON. It indents the JSON if necessary, and compresses a large answer if the client
// accepts that.
func (a *API) writeEncoded(w http.ResponseWriter, r *Request, code int, b []byte) error {
	if a.pretty(r) {
		return a.writeInParts(w, r, code, len(b), func(w io.Writer) error {
			_, err := w.Write(b)
			return err
		})
	}
	if err := a.checkRightsUnchanged(r); err != nil {
		return err
	}
	switch h := w.Header(); {
	case !r.takesGzip(b):
		writeWhole(w, code, b)
	case len(b) <= compressedBytes:
		h["Content-Encoding"] = encodingGzip
		writeWhole(w, code, a.compress(r, b))
	default: // too large for the compressor's cache of answers, so compress it while it is sent
		h["Content-Encoding"], h["Content-Type"] = encodingGzip, typeJSON
		w.WriteHeader(code)
		compressTo(w, b)
	}
	return nil
}

// writeInParts is like writeEncoded, for compact JSON of size bytes that write produces. The answer is never in memory as a whole. That
// also matters for ?pretty, which can make deeply nested JSON thousands of times as large.
func (a *API) writeInParts(w http.ResponseWriter, r *Request, code, size int, write func(io.Writer) error) error {
	if err := a.checkRightsUnchanged(r); err != nil {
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
	case !a.pretty(r):
		h["Content-Length"] = []string{strconv.Itoa(size)}
	case size < apijson.LargeList:
		h["Content-Length"] = []string{strconv.Itoa(indentedSize(write))}
	}
	if a.pretty(r) {
		indented := newIndenter(out)
		defer indented.finish()
		out = indented
	}
	w.WriteHeader(code)
	_ = write(out) // an error means that the client has gone
	return nil
}

// writeJSON encodes v as JSON and answers with it.
func (a *API) writeJSON(w http.ResponseWriter, r *Request, v any) error {
	return a.writeStatus(w, r, http.StatusOK, v)
}

// writeStatus is like writeJSON, with a status code.
func (a *API) writeStatus(w http.ResponseWriter, r *Request, code int, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return a.writeEncoded(w, r, code, b)
}

// writeBool answers a write request with true or false.
func (a *API) writeBool(w http.ResponseWriter, r *Request, applied bool) error {
	if !applied {
		r.Audit.Reject() // tells the audit log that nothing has changed, despite the status 200
	}
	return a.writeEncoded(w, r, http.StatusOK, strconv.AppendBool(nil, applied))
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
