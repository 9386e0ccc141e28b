package httpapi

import (
	"bufio"
	"cmp"
	"context"
	"net"
	"net/http"
	"time"

	"lictor/agent/httpapi/listener"
	"lictor/agent/telemetry/audit"
	"lictor/internal/limit"
)

// This file keeps slow clients from holding a request forever.

// withDeadlines sets deadlines where net/http would wait forever: for the body, which net/http reads to its end even if no handler
// does, and for a client that does not read its answer. The deadline of the body applies until ReadBody has read it all, or the
// request ends.
func (a *API) withDeadlines(w http.ResponseWriter, r *http.Request) *timedWriter {
	t := &timedWriter{
		ResponseWriter: w, rc: http.NewResponseController(w), timeout: a.cfg.StallTimeout, isHTTP2: r.ProtoMajor > 1, stopping: a.stopping,
		onLimit: a.cfg.OnLimit, resumed: listener.TakeResumed(r),
	}
	if r.ContentLength != 0 {
		t.rc.SetReadDeadline(time.Now().Add(t.timeout))
	}
	return t
}

// timedWriter sets a deadline for each part of a write, and one for the rest of the answer after
// the handler has returned. There is no limit between writes, because an answer may wait
// for a change.
type timedWriter struct {
	http.ResponseWriter
	rc      *http.ResponseController
	timeout time.Duration
	// isHTTP2 is true for HTTP/2. There, a deadline that passes between writes ends the
	// stream, so each deadline is removed after its write.
	isHTTP2  bool
	stopping context.Context // ends when the agent begins to stop
	onLimit  limit.Reporter

	status int          // the HTTP status of the answer; 0 until the answer begins
	audit  *audit.Entry // nil without an audit log, and after the request was parked (see listener.Parkable)
	sent   parsed       // the request's parameters and token, once API.parse has read them

	resumed listener.Resumed // the state of the request's first pass, if it was parked
	parked  bool             // this pass has parked the request, and leaves the answer to the next one
}

// Hijack is called by http.ResponseController, to park the request.
func (w *timedWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := w.rc.Hijack()
	w.parked = err == nil
	return conn, buffered, err
}

// WriteHeader records the status, and sends the header.
func (w *timedWriter) WriteHeader(code int) {
	w.status = cmp.Or(w.status, code)
	w.closeIfStopping()
	w.ResponseWriter.WriteHeader(code)
}

// closeIfStopping tells the client not to use this connection again if the agent is stopping.
func (w *timedWriter) closeIfStopping() {
	if w.stopping.Err() != nil {
		w.Header().Set("Connection", "close") // has no effect after the header was sent
	}
}

func (w *timedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// finish sets the deadline for the buffered rest of the answer. It is called when the
// handler has returned.
func (w *timedWriter) finish() {
	if !w.parked {
		w.rc.SetWriteDeadline(time.Now().Add(w.timeout))
	}
}

// timed runs one write with a deadline.
func (w *timedWriter) timed(write func() error) error {
	deadline := time.Now().Add(w.timeout)
	w.rc.SetWriteDeadline(deadline)
	err := write()
	if err != nil && !time.Now().Before(deadline) { // HTTP/2 does not always say why a stream has ended
		w.onLimit.Refused(limit.HTTPStall, nil)
	}
	if w.isHTTP2 {
		w.rc.SetWriteDeadline(time.Time{})
	}
	return err
}

// timedPart is how many bytes a client must accept within the deadline of a write. Each part gets a
// new deadline, so that a client that reads a large answer slowly does not count as stalled.
const timedPart = 64 << 10

func (w *timedWriter) Write(b []byte) (n int, err error) {
	w.status = cmp.Or(w.status, http.StatusOK)
	w.closeIfStopping()
	for {
		part := b[n:min(n+timedPart, len(b))]
		err = w.timed(func() error {
			written, err := w.ResponseWriter.Write(part)
			n += written
			return err
		})
		if err != nil || n == len(b) {
			return n, err
		}
	}
}

// FlushError is called by http.ResponseController.
func (w *timedWriter) FlushError() error { return w.timed(w.rc.Flush) }
