package handler

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"net/http"
	"os"
	"strconv"
	"time"

	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// This file reads request bodies. Two limits apply. Each route has a maximum size. And a caller whose token has no write
// permission may send only unprivilegedBodyBytes.

// tooLarge returns the error for a body of n bytes. n is negative if the size is not
// known.
func tooLarge(n int64, route *Route) error {
	text := "Request body"
	if n > 0 {
		text += "(" + strconv.FormatInt(n, 10) + " bytes)"
	}
	text += " too large, max size: " + strconv.FormatInt(cmp.Or(route.MaxAfterCut, route.MaxBody), 10) + " bytes."
	text += " See limits." + string(route.Setting) + " in this agent's configuration."
	return route.Setting.Mark(statusError{http.StatusRequestEntityTooLarge, text})
}

// unprivilegedBodyBytes is how much of a body is read for any caller. The rest is read only if the token has some write permission,
// because the agent must hold the body in memory before it knows which permission the request needs.
const unprivilegedBodyBytes = 512 << 10

// LimitBody limits the body of a request to the size that its route allows. See also unprivilegedBodyBytes.
func (r *Request) LimitBody(w http.ResponseWriter) error {
	if r.route.MaxBody < 0 || r.Body == http.NoBody {
		return nil
	}
	var err error
	if r.ContentLength > unprivilegedBodyBytes {
		err = r.ExplainRefusal(r.requireSomeWrite())
	}
	if err == nil && r.ContentLength > r.route.MaxBody {
		err = tooLarge(r.ContentLength, r.route)
	}
	if err != nil {
		closeGently(w)
		return err
	}
	sizeIsChecked := r.ContentLength >= 0 // a body of unknown size is checked while it is read
	r.Body = &limitedBody{ReadCloser: http.MaxBytesReader(w, r.Body, r.route.MaxBody), r: r, tokenChecked: sizeIsChecked}
	return nil
}

// closeGently closes the connection a moment after the answer. Otherwise a client that is still sending its body would get a TCP
// reset, and never read the refusal. net/http delays the close only if a MaxBytesReader has reached its limit, so closeGently
// reads a dummy byte through a MaxBytesReader with the limit 0.
func closeGently(w http.ResponseWriter) {
	w.Header().Set("Connection", "close")
	if t, ok := w.(interface{ Unwrap() http.ResponseWriter }); ok { // MaxBytesReader needs the writer of net/http
		io.Copy(io.Discard, http.MaxBytesReader(t.Unwrap(), io.NopCloser(bytes.NewReader([]byte{0})), 0))
	}
}

// requireSomeWrite returns an error if the token of a request has no write permission at all. If the token is known only in the
// remote datacenter that the request is for, it is enough that the token exists.
func (r *Request) requireSomeWrite() error {
	c, err := r.Caller()
	if dc := r.DC(); errors.Is(err, wire.ErrACLNotFound) && !r.env.Servers.IsLocal(dc) {
		req := &wire.ACLTokenReadRequest{TokenID: r.Token(), TokenIDType: "secret", Datacenter: dc}
		r.PutToken(req)
		reply, err := r.env.Servers.Send[wire.ACLTokenReadReply](r.Context(), wire.MethodACLTokenRead, req)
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
	r    *Request
	size int64 // bytes read so far
	// tokenChecked means that the token needs no further check: it may send more than unprivilegedBodyBytes, or LimitBody has already
	// checked the Content-Length.
	tokenChecked bool
}

func (b *limitedBody) Read(p []byte) (int, error) {
	if !b.tokenChecked { // read at most one byte beyond unprivilegedBodyBytes
		p = p[:min(int64(len(p)), unprivilegedBodyBytes+1-b.size)]
	}
	n, err := b.ReadCloser.Read(p)
	b.size += int64(n)
	_, exceedsRoute := errors.AsType[*http.MaxBytesError](err)
	// http.MaxBytesReader returns no byte beyond the limit of the route. If that limit equals unprivilegedBodyBytes, b.size stops there,
	// and only the error shows that the body is longer.
	bothLimitsExceeded := exceedsRoute && b.size == unprivilegedBodyBytes
	needsWritePermission := b.size > unprivilegedBodyBytes || bothLimitsExceeded
	if !b.tokenChecked && needsWritePermission {
		if refusal := b.r.requireSomeWrite(); refusal != nil {
			return n, statusError{StatusOf(refusal), refusal.Error()}
		}
		b.tokenChecked = true
	}
	if exceedsRoute {
		const unknownSize = -1
		err = tooLarge(unknownSize, b.r.route)
	}
	return n, err
}

// firstBufferSize is the size of the first buffer for a body, before any of the body has
// arrived.
const firstBufferSize = 4 << 10

// ReadBody reads the whole body, within its size limit and its deadline. It reserves memory while the body arrives,
// and then waits for the memory to process it. If a body with the outputs of checks is too large, ReadBody shortens the outputs.
func (r *Request) ReadBody(w http.ResponseWriter) ([]byte, error) {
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
			b, err = fitOutputs(b, r.route)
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
