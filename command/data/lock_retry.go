package data

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
)

// retryTransport repeats requests once a second while the agent restarts or the servers do not answer. The API module does that
// only while it monitors a held lock, and gives up at the first error when it waits for a lock or releases one.
type retryTransport struct {
	ctx       context.Context // ends the pauses
	next      http.RoundTripper
	retries   int
	deadline  atomic.Pointer[time.Time] // the end of -timeout while the command waits for the lock; otherwise nil
	suspended atomic.Bool               // set while the child runs, because more retries would delay the report of a lost lock
}

// RoundTrip implements http.RoundTripper.
func (t *retryTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	for retriesLeft := t.retries; ; retriesLeft-- {
		resp, err := t.next.RoundTrip(r)
		if retriesLeft == 0 || !isRetryable(r, resp, err) || !t.pause() {
			return resp, err
		}
		if err == nil {
			resp.Body.Close()
		}
		// Remove the index of a blocking query, so that the next attempt returns at once. A second full wait would outlast -timeout.
		r = r.Clone(r.Context())
		query := r.URL.Query()
		query.Del("index")
		r.URL.RawQuery = query.Encode()
		if r.GetBody != nil {
			if r.Body, err = r.GetBody(); err != nil {
				return nil, err
			}
		}
	}
}

// pause waits until the next attempt is due. It returns false if there must be no further attempt.
func (t *retryTransport) pause() bool {
	if end := t.deadline.Load(); end != nil && time.Until(*end) < time.Second {
		return false
	}
	return !t.suspended.Load() && sleep.For(t.ctx, time.Second)
}

// isRetryable reports whether r is a read that has failed, or a write that was not sent.
func isRetryable(r *http.Request, resp *http.Response, err error) bool {
	if r.Method == http.MethodGet {
		return err != nil || resp.StatusCode == http.StatusInternalServerError
	}
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}
