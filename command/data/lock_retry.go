package data

import (
	"context"
	"errors"
	"math"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
)

// retryPause is the time between two attempts of a request.
const retryPause = time.Second

// retryTransport repeats the requests for a lock, without the index of a blocking query. It covers two cases:
//
//   - The agent restarts, or the servers do not answer. The number of retries is limited. The API module retries only while it
//     monitors a held lock, and gives up at the first error when it waits for a lock or releases one.
//   - The agent or a server refuses the request because of a limit. That says nothing about the lock, so the retries go on until ctx
//     ends. Blocking queries are refused first, so the effect is that the command polls. If renewals are refused too, the session
//     expires, which ends the command.
type retryTransport struct {
	ctx       context.Context // ends the pauses
	next      http.RoundTripper
	retries   int                       // for failures; refusals do not count
	deadline  atomic.Pointer[time.Time] // the end of -timeout while the command waits for the lock; otherwise nil
	suspended atomic.Bool               // set while the child runs: the monitor of the lock then retries failures itself
}

// RoundTrip implements http.RoundTripper.
func (t *retryTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	for failures := 0; ; {
		resp, err := t.next.RoundTrip(r)
		pause, retry := retryPause, false
		switch timeLeft := t.timeLeft(); {
		case err == nil && isRefusal(resp):
			// At the end of -timeout, one last poll tells whether the lock has become free.
			pause, retry = min(pause, timeLeft), timeLeft > 0 || r.URL.Query().Has("index")
		case isRetryable(r, resp, err):
			failures++
			retry = failures <= t.retries && timeLeft >= pause && !t.suspended.Load()
		}
		if !retry || !sleep.For(t.ctx, pause) {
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

// timeLeft returns the time until the deadline, if there is one, and otherwise the longest duration.
func (t *retryTransport) timeLeft() time.Duration {
	if end := t.deadline.Load(); end != nil {
		return max(time.Until(*end), 0)
	}
	return math.MaxInt64
}

// isRefusal reports whether a limit has kept a request from running. A leader that limits the rate of writes sends 503.
func isRefusal(resp *http.Response) bool {
	return resp.StatusCode == http.StatusTooManyRequests || resp.StatusCode == http.StatusServiceUnavailable
}

// isRetryable reports whether r is a read that has failed, or a write that was not sent.
func isRetryable(r *http.Request, resp *http.Response, err error) bool {
	if r.Method == http.MethodGet {
		return err != nil || resp.StatusCode == http.StatusInternalServerError
	}
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}
