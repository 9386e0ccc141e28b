package httpapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"
	"unicode/utf8"

	"lictor/agent/config/decode"
	"lictor/agent/services/checks"
	"lictor/agent/services/script"
	"lictor/rpc/wire"
)

// This file reads request bodies and writes answers, within their limits.

// tooLarge returns the error for a body of n bytes. n is negative if the size is not
// known.
func tooLarge(n int64, row *compiled) error {
	text := "Request body"
	if n > 0 {
		text += "(" + strconv.FormatInt(n, 10) + " bytes)"
	}
	text += " too large, max size: " + strconv.FormatInt(cmp.Or(row.whole, row.limit), 10) + " bytes."
	if row.setting != "" {
		text += " See " + row.setting + " in the configuration of this agent."
	}
	return statusError{http.StatusRequestEntityTooLarge, text}
}

// openBodyBytes is how much of a body is read for everyone. The rest is read only for callers who may write something,
// because the agent keeps the body in memory before it knows what the body asks for.
const openBodyBytes = 512 << 10

// limitBody limits the body of a request to the size that its route allows. See also openBodyBytes.
func (a *API) limitBody(w http.ResponseWriter, r *request) error {
	if r.row.limit < 0 || r.Body == http.NoBody {
		return nil
	}
	var err error
	if r.ContentLength > openBodyBytes {
		err = a.explainRefusal(r, a.requireSomeWrite(r))
	}
	if err == nil && r.ContentLength > r.row.limit {
		err = tooLarge(r.ContentLength, r.row)
	}
	if err != nil {
		closeGently(w)
		return err
	}
	r.Body = &limitedBody{ReadCloser: http.MaxBytesReader(w, r.Body, r.row.limit), api: a, r: r, permitted: r.ContentLength >= 0}
	return nil
}

// closeGently closes the connection a moment after the answer. Otherwise a client that still sends its body would get
// a reset, and never read the refusal. net/http does this only if a MaxBytesReader has met its limit.
func closeGently(w http.ResponseWriter) {
	w.Header().Set("Connection", "close")
	if t, ok := w.(*timedWriter); ok {
		io.Copy(io.Discard, http.MaxBytesReader(t.ResponseWriter, io.NopCloser(bytes.NewReader([]byte{0})), 0))
	}
}

// requireSomeWrite returns an error if the token of a request permits to write nothing at all. A token may be known only
// in the datacenter that the request is for. That is enough.
func (a *API) requireSomeWrite(r *request) error {
	c, err := a.caller(r)
	if dc := r.dc(); errors.Is(err, wire.ErrACLNotFound) && dc != "" && dc != a.cfg.Data.Datacenter {
		req := &wire.ACLTokenReadRequest{TokenID: r.token(), TokenIDType: "secret", Datacenter: dc}
		r.putToken(req)
		if known, err := call[wire.ACLTokenReadReply](r.Context(), a, wire.MethodACLTokenRead, req); err != nil {
			return rpcError(err)
		} else if known.Token != nil {
			return nil
		}
	}
	if err != nil {
		return err
	}
	return rpcError(c.RequireSomeWrite())
}

// limitedBody is a body of which no more is read than its route and openBodyBytes allow.
type limitedBody struct {
	io.ReadCloser
	api       *API
	r         *request
	size      int64 // what was read
	permitted bool  // the caller may send more than openBodyBytes, or has announced less
}

func (b *limitedBody) Read(p []byte) (int, error) {
	if !b.permitted { // the first byte too many decides
		p = p[:min(int64(len(p)), openBodyBytes+1-b.size)]
	}
	n, err := b.ReadCloser.Read(p)
	b.size += int64(n)
	var large *http.MaxBytesError
	exceeds := errors.As(err, &large) // that byte is not in n
	if !b.permitted && (b.size > openBodyBytes || exceeds && b.size == openBodyBytes) {
		if refusal := b.api.requireSomeWrite(b.r); refusal != nil {
			var status statusError
			if !errors.As(refusal, &status) {
				status = statusError{http.StatusInternalServerError, refusal.Error()}
			}
			return n, status
		}
		b.permitted = true
	}
	if exceeds {
		err = tooLarge(-1, b.r.row)
	}
	return n, err
}

// firstRead is the size of the first buffer for a body, before any of the body has
// arrived.
const firstRead = 4 << 10

// readBody reads the whole body, within its size limit and its deadline (see bound).
func readBody(w http.ResponseWriter, r *request) ([]byte, error) {
	if r.Body == http.NoBody {
		return nil, nil
	}
	b := make([]byte, 0, max(min(r.ContentLength+1, firstRead), bytes.MinRead))
	for {
		n, err := r.Body.Read(b[len(b):cap(b)])
		b = b[:len(b)+n]
		var status statusError
		switch {
		case err == io.EOF:
			http.NewResponseController(w).SetReadDeadline(time.Time{})
			if whole := r.row.whole; whole > 0 && int64(len(b)) > whole {
				n := len(b)
				if b = cutOutputs(b); int64(len(b)) > whole {
					return nil, tooLarge(int64(n), r.row)
				}
			}
			return b, r.holdBody(b)
		case errors.As(err, &status):
			return nil, status
		case err != nil:
			return nil, failure(http.StatusBadRequest, "Request body could not be read")
		}
		if len(b) == cap(b) {
			if err := r.held.body.Cover(int64(arrivingMemory * len(b))); err != nil {
				return nil, rpcError(err)
			}
			b = append(b, 0)[:len(b)]
		}
	}
}

// keptOutput is how much cutOutputs keeps of an output. With the line that says so, it has the size
// that agents keep by default.
const keptOutput = checks.DefaultMaxOutput - 64

// cutOutputs shortens the outputs of checks in a JSON body. Otherwise a check whose output is too long
// would lose its status.
func cutOutputs(b []byte) []byte {
	var out []byte
	copied, isOutput := 0, false
	for i := 0; i < len(b); i++ {
		if b[i] != '"' {
			continue
		}
		begin := i
		for i++; i < len(b) && b[i] != '"'; i++ {
			if b[i] == '\\' {
				i++
			}
		}
		end := min(i+1, len(b))
		if bytes.HasPrefix(bytes.TrimLeft(b[end:], " \t\r\n"), []byte(":")) {
			isOutput = bytes.EqualFold(b[begin:end], []byte(`"output"`))
			continue
		}
		var text string
		if isOutput && end-begin > checks.DefaultMaxOutput && json.Unmarshal(b[begin:end], &text) == nil {
			short, _ := json.Marshal(script.Clip(text, keptOutput)) // a string cannot fail
			out = append(append(out, b[copied:begin]...), short...)
			copied = end
		}
		isOutput = false
	}
	return append(out, b[copied:]...)
}

// parseJSON parses one JSON value. It keeps numbers as they were written. b may begin with a byte order
// mark, as in files from Windows.
func parseJSON(b []byte) (any, error) {
	dec := json.NewDecoder(bytes.NewReader(bytes.TrimPrefix(b, []byte("\ufeff"))))
	dec.UseNumber()
	var v any
	switch err := dec.Decode(&v); {
	case err != nil && !utf8.Valid(b):
		return nil, errors.New("the body must be in UTF-8")
	case err != nil:
		return nil, err
	}
	if _, err := dec.Token(); err != io.EOF { // Decoder.More would accept a closing brace
		return nil, errors.New("more than one JSON value")
	}
	return v, nil
}

// unmarshal stores the JSON value in b in the variable that to points at (see package decode).
func unmarshal(b []byte, to any) error {
	v, err := parseJSON(b)
	if err != nil {
		return err
	}
	return forClients(decode.Into(v, to))
}

// forClients returns err in the words that clients of the family look for.
func forClients(err error) error {
	var unknown *decode.UnknownKey
	if errors.As(err, &unknown) {
		return fmt.Errorf("json: unknown field %q", unknown.Path)
	}
	return err
}

// decodeFailed returns the error for an invalid body.
func decodeFailed(err error) error {
	return failure(http.StatusBadRequest, "Request decode failed: %.200s", forClients(err))
}

// readObject reads a body with one JSON object.
func readObject(w http.ResponseWriter, r *request) (map[string]any, error) {
	b, err := readBody(w, r)
	if err != nil {
		return nil, err
	}
	v, err := parseJSON(b)
	if err != nil {
		return nil, decodeFailed(err)
	}
	m, ok := v.(map[string]any)
	if !ok {
		return nil, decodeFailed(errors.New("the body must be a JSON object"))
	}
	return m, nil
}

// decodeBody reads a body with one JSON object, and stores it in the struct that to points at.
func decodeBody(w http.ResponseWriter, r *request, to any) error {
	m, err := readObject(w, r)
	if err != nil {
		return err
	}
	if err := decode.Into(m, to); err != nil {
		return decodeFailed(err)
	}
	return nil
}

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
	valueOne        = []string{"1"}
	backendBlocking = []string{"blocking-query"}
	backendStream   = []string{"streaming"}
)

// writeBody answers with encoded JSON. It compresses a large answer if the client accepts
// that.
func (a *API) writeBody(w http.ResponseWriter, r *request, code int, b []byte) {
	if len(b) < gzipAbove || !wantsGzip(r.Header.Get("Accept-Encoding")) {
		a.writeWhole(w, code, b)
		return
	}
	h := w.Header()
	h["Content-Encoding"] = encodingGzip
	if len(b) <= compressedBytes {
		a.writeWhole(w, code, a.compressor.compress(b))
		return
	}
	h["Content-Type"] = typeJSON
	w.WriteHeader(code)
	compressTo(w, b)
}

// writeWhole answers with b as it is.
func (a *API) writeWhole(w http.ResponseWriter, code int, b []byte) {
	h := w.Header()
	h["Content-Type"] = typeJSON
	h["Content-Length"] = []string{strconv.Itoa(len(b))}
	w.WriteHeader(code)
	w.Write(b)
}

// pretty returns whether to indent the answer.
func (a *API) pretty(r *request) bool { return a.cfg.Pretty || r.q.flag("pretty") }

// writeEncoded answers with compact JSON, and indents it if necessary.
func (a *API) writeEncoded(w http.ResponseWriter, r *request, code int, b []byte) {
	if a.pretty(r) {
		var out bytes.Buffer
		var err error
		a.encode.run(len(b)>>10, func() { err = json.Indent(&out, b, "", "    ") })
		if err != nil {
			writeError(w, err)
			return
		}
		if r.holdAnswer(len(b)+out.Len()) != nil {
			return
		}
		out.WriteByte('\n')
		b = out.Bytes()
	}
	a.writeBody(w, r, code, b)
}

// writeJSON encodes v as JSON and answers with it.
func (a *API) writeJSON(w http.ResponseWriter, r *request, v any) {
	a.writeStatus(w, r, http.StatusOK, v)
}

// writeStatus is like writeJSON, with a status code.
func (a *API) writeStatus(w http.ResponseWriter, r *request, code int, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		writeError(w, err)
		return
	}
	a.writeEncoded(w, r, code, b)
}

// buffers holds buffers for encoding answers.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// keepBuffer is the largest buffer that is reused.
const keepBuffer = 256 << 10

// writeAppended answers with the JSON that fill appends to a buffer. For weight, see there.
func (a *API) writeAppended(w http.ResponseWriter, r *request, weight int, fill func([]byte) []byte) {
	p := buffers.Get().(*[]byte)
	a.encode.run(weight, func() { *p = fill((*p)[:0]) })
	a.large.note(r.URL.Path, len(*p))
	if r.holdAnswer(len(*p)) != nil {
		return
	}
	a.writeEncoded(w, r, http.StatusOK, *p)
	if cap(*p) <= keepBuffer {
		buffers.Put(p)
	}
}

// writeBool answers a write request with true or false.
func (a *API) writeBool(w http.ResponseWriter, r *request, done bool) {
	if !done {
		r.audit.Reject()
	}
	a.writeEncoded(w, r, http.StatusOK, strconv.AppendBool(nil, done))
}

// empty answers a write request that has no result. If err is not nil, it only returns
// err.
func empty(w http.ResponseWriter, err error) error {
	if err == nil {
		w.Header()["Content-Type"] = typeText
		w.WriteHeader(http.StatusOK)
	}
	return err
}

func writeText(w http.ResponseWriter, code int, text string) {
	h := w.Header()
	h["Content-Type"] = typeText
	h["X-Content-Type-Options"] = noSniff
	w.WriteHeader(code)
	io.WriteString(w, text)
}
