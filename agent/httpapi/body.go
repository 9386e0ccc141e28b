package httpapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"time"
	"unicode/utf8"

	"lictor/agent/config/decode"
	"lictor/agent/services/checks"
	"lictor/agent/services/script"
	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/rpc/wire/parselimit"
)

// This file reads and decodes request bodies. Two limits apply. Each route has a maximum size. And a caller whose token has no write
// permission may send only unprivilegedBodyBytes.
//
// Some bodies carry the outputs of health checks. If such a body is too large, the outputs are shortened before the limit of the route
// applies, so that the status of the checks is not lost.

// tooLarge returns the error for a body of n bytes. n is negative if the size is not
// known.
func tooLarge(n int64, row *compiledRoute) error {
	text := "Request body"
	if n > 0 {
		text += "(" + strconv.FormatInt(n, 10) + " bytes)"
	}
	text += " too large, max size: " + strconv.FormatInt(cmp.Or(row.limitAfterCut, row.limit), 10) + " bytes."
	text += " See limits." + string(row.setting) + " in this agent's configuration."
	return row.setting.Mark(statusError{http.StatusRequestEntityTooLarge, text})
}

// unprivilegedBodyBytes is how much of a body is read for any caller. The rest is read only if the token has some write permission,
// because the agent must hold the body in memory before it knows which permission the request needs.
const unprivilegedBodyBytes = 512 << 10

// limitBody limits the body of a request to the size that its route allows. See also unprivilegedBodyBytes.
func (a *API) limitBody(w http.ResponseWriter, r *Request) error {
	if r.row.limit < 0 || r.Body == http.NoBody {
		return nil
	}
	var err error
	if r.ContentLength > unprivilegedBodyBytes {
		err = a.explainRefusal(r, a.requireSomeWrite(r))
	}
	if err == nil && r.ContentLength > r.row.limit {
		err = tooLarge(r.ContentLength, r.row)
	}
	if err != nil {
		closeGently(w)
		return err
	}
	sizeIsChecked := r.ContentLength >= 0 // a body of unknown size is checked while it is read
	r.Body = &limitedBody{ReadCloser: http.MaxBytesReader(w, r.Body, r.row.limit), api: a, r: r, tokenChecked: sizeIsChecked}
	return nil
}

// closeGently closes the connection a moment after the answer. Otherwise a client that is still sending its body would get a TCP
// reset, and never read the refusal. net/http delays the close only if a MaxBytesReader has reached its limit, so closeGently
// reads a dummy byte through a MaxBytesReader with the limit 0.
func closeGently(w http.ResponseWriter) {
	w.Header().Set("Connection", "close")
	if t, ok := w.(*timedWriter); ok {
		io.Copy(io.Discard, http.MaxBytesReader(t.ResponseWriter, io.NopCloser(bytes.NewReader([]byte{0})), 0))
	}
}

// requireSomeWrite returns an error if the token of a request has no write permission at all. If the token is known only in the
// remote datacenter that the request is for, it is enough that the token exists.
func (a *API) requireSomeWrite(r *Request) error {
	c, err := a.caller(r)
	if dc := r.DC(); errors.Is(err, wire.ErrACLNotFound) && !a.isLocal(dc) {
		req := &wire.ACLTokenReadRequest{TokenID: r.Token(), TokenIDType: "secret", Datacenter: dc}
		r.PutToken(req)
		reply, err := sendRead[wire.ACLTokenReadReply](r.Context(), a, wire.MethodACLTokenRead, req)
		if err != nil {
			return RPCError(err)
		}
		if reply.Token != nil {
			return nil
		}
	}
	if err != nil {
		return err
	}
	return RPCError(c.RequireSomeWrite())
}

// limitedBody is a body that enforces the limit of its route, and unprivilegedBodyBytes.
type limitedBody struct {
	io.ReadCloser
	api  *API
	r    *Request
	size int64 // bytes read so far
	// tokenChecked means that the token needs no further check: it may send more than unprivilegedBodyBytes, or limitBody has already
	// checked the Content-Length.
	tokenChecked bool
}

func (b *limitedBody) Read(p []byte) (int, error) {
	if !b.tokenChecked { // read at most one byte beyond unprivilegedBodyBytes
		p = p[:min(int64(len(p)), unprivilegedBodyBytes+1-b.size)]
	}
	n, err := b.ReadCloser.Read(p)
	b.size += int64(n)
	var large *http.MaxBytesError
	exceedsRoute := errors.As(err, &large)
	// http.MaxBytesReader returns no byte beyond the limit of the route. If that limit equals unprivilegedBodyBytes, b.size stops there,
	// and only the error shows that the body is longer.
	bothLimitsExceeded := exceedsRoute && b.size == unprivilegedBodyBytes
	needsWritePermission := b.size > unprivilegedBodyBytes || bothLimitsExceeded
	if !b.tokenChecked && needsWritePermission {
		if refusal := b.api.requireSomeWrite(b.r); refusal != nil {
			return n, statusError{StatusOf(refusal), refusal.Error()}
		}
		b.tokenChecked = true
	}
	if exceedsRoute {
		const unknownSize = -1
		err = tooLarge(unknownSize, b.r.row)
	}
	return n, err
}

// firstBufferSize is the size of the first buffer for a body, before any of the body has
// arrived.
const firstBufferSize = 4 << 10

// readBody reads the whole body, within its size limit and its deadline (see withDeadlines). It reserves memory while the body arrives,
// and then waits for the memory to process it. If a body with the outputs of checks is too large, readBody shortens the outputs.
func readBody(w http.ResponseWriter, r *Request) ([]byte, error) {
	if r.Body == http.NoBody {
		return nil, nil
	}
	size := int64(bytes.MinRead)
	if isKnown := r.ContentLength > 0; isKnown {
		size = min(r.ContentLength, firstBufferSize-1) + 1 // the read that finds the end needs room too
	}
	b := make([]byte, 0, size)
	for {
		n, err := r.Body.Read(b[len(b):cap(b)])
		b = b[:len(b)+n]
		_, hasStatus := errors.AsType[statusError](err)
		switch {
		case err == io.EOF:
			http.NewResponseController(w).SetReadDeadline(time.Time{})
			b, err = fitOutputs(b, r.row)
			if err != nil {
				return nil, err
			}
			return b, r.awaitWorkMemoryForBody(b)
		case hasStatus:
			return nil, err
		case errors.Is(err, os.ErrDeadlineExceeded):
			return nil, limit.HTTPStall.Mark(Errorf(http.StatusBadRequest, "Request body could not be read: it has not arrived in time"))
		case err != nil:
			return nil, Errorf(http.StatusBadRequest, "Request body could not be read")
		}
		if len(b) == cap(b) {
			size := nextBufferSize(len(b), r.ContentLength)
			if err := r.awaitBufferMemory(w, size); err != nil {
				closeGently(w)
				return nil, err
			}
			b = append(make([]byte, 0, size), b...)
		}
	}
}

// nextBufferSize returns the size of the buffer that replaces a full one. It trusts the announced length of a body only for twice the
// bytes that have arrived, so a client that sends nothing takes no memory.
func nextBufferSize(arrived int, announced int64) int {
	if isKnown := announced >= int64(arrived); isKnown {
		return int(min(2*int64(arrived), announced+1)) // the read that finds the end needs room too
	}
	return 2 * arrived
}

// fitOutputs shortens the outputs of checks in a body that exceeds row.limitAfterCut. It returns an error if the body is still too
// large. On routes without that limit, it returns the body unchanged.
func fitOutputs(body []byte, row *compiledRoute) ([]byte, error) {
	maxSize := row.limitAfterCut
	if maxSize <= 0 || int64(len(body)) <= maxSize {
		return body, nil
	}
	shortened := cutOutputs(body)
	if int64(len(shortened)) > maxSize {
		return nil, tooLarge(int64(len(body)), row)
	}
	return shortened, nil
}

// cutNoteSize is the room, in bytes, for the note "Captured N of M bytes" with which a shortened output begins.
const cutNoteSize = 64

// limitOutputs shortens the outputs of checks that a caller writes to the catalog, as the agent does for its own checks.
// An output that was shortened before stays as it is, because callers send back what they have read.
func (a *API) limitOutputs(healthChecks ...*wire.HealthCheck) {
	for _, c := range healthChecks {
		if c == nil {
			continue
		}
		noteSize := min(script.CutAt(c.Output), cutNoteSize) // 0 if the output was never shortened
		if len(c.Output)-noteSize > a.cfg.Data.MaxCheckOutput {
			c.Output = script.Clip(c.Output, a.cfg.Data.MaxCheckOutput)
		}
	}
}

// keptOutput is how much cutOutputs keeps of an output. Together with the note about the cut, it is the size that agents keep by
// default.
const keptOutput = checks.DefaultMaxOutput - cutNoteSize

// cutOutputs shortens the outputs of checks in a JSON body. Otherwise a body with a very long output would be refused, and the
// check's status would be lost.
func cutOutputs(b []byte) []byte {
	var out []byte
	copied := 0       // out has the content of b up to this offset
	isOutput := false // the last string was the field name "output"
	// Each round finds the next JSON string, b[begin:end]. A string before a colon is the name of a field.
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

// ParseJSON parses one JSON value. It keeps numbers as they were written. b may begin with a byte order
// mark, as in files from Windows.
func ParseJSON(b []byte) (any, error) {
	if err := parselimit.JSON(b); err != nil {
		return nil, err
	}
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

// Unmarshal stores the JSON value in b in target, which is a pointer (see package decode).
func Unmarshal(b []byte, target any) error {
	v, err := ParseJSON(b)
	if err != nil {
		return err
	}
	return inConsulWording(decode.Into(v, target))
}

// decodeValue reads a body with one JSON value, and stores it like unmarshal. errPrefix begins the error for an invalid
// body.
func decodeValue(w http.ResponseWriter, r *Request, errPrefix string, target any) error {
	b, err := readBody(w, r)
	if err != nil {
		return err
	}
	if err := Unmarshal(b, target); err != nil {
		return Errorf(http.StatusBadRequest, "%s: %.200s", errPrefix, err)
	}
	return nil
}

// inConsulWording rewords err to the text that clients of Consul look for.
func inConsulWording(err error) error {
	if unknown, ok := errors.AsType[*decode.UnknownKey](err); ok {
		return fmt.Errorf("json: unknown field %q", unknown.Path)
	}
	return err
}

// DecodeFailed returns the error for an invalid body.
func DecodeFailed(err error) error {
	return Errorf(http.StatusBadRequest, "Request decode failed: %.200s", inConsulWording(err))
}

// readObject reads a body with one JSON object.
func readObject(w http.ResponseWriter, r *Request) (map[string]any, error) {
	b, err := readBody(w, r)
	if err != nil {
		return nil, err
	}
	v, err := ParseJSON(b)
	if err != nil {
		return nil, DecodeFailed(err)
	}
	m, ok := v.(map[string]any)
	if !ok {
		return nil, DecodeFailed(errors.New("the body must be a JSON object"))
	}
	return m, nil
}

// decodeBody reads a body with one JSON object, and stores it in target, which points to a struct.
func decodeBody(w http.ResponseWriter, r *Request, target any) error {
	m, err := readObject(w, r)
	if err != nil {
		return err
	}
	if err := decode.Into(m, target); err != nil {
		return DecodeFailed(err)
	}
	return nil
}

// decodeOptional is decodeBody for a request that may have no body.
func decodeOptional(w http.ResponseWriter, r *Request, target any) error {
	if r.ContentLength == 0 || r.Body == http.NoBody {
		return nil
	}
	return decodeBody(w, r, target)
}
