package backup

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
)

// This file ends a request to a bucket that makes no progress. A slow transfer can take as long as it needs.

// stallTimeout is how long a bucket may take to accept more of a request, to begin its response, or to send more of it.
const stallTimeout = time.Minute

// stallError means that a bucket has made no progress for stallTimeout.
type stallError struct{ bucket string }

func (e *stallError) Error() string {
	return fmt.Sprintf("the connection to the bucket %s has stalled for %s: check the store, and the network path to it", e.bucket, stallTimeout)
}

// watchedClient sends requests to a bucket, each with a watchdog.
type watchedClient struct {
	aws.HTTPClient
	bucket string
}

func (c watchedClient) Do(request *http.Request) (*http.Response, error) {
	w := startWatchdog(request.Context(), c.bucket)
	request = request.WithContext(w.ctx)
	if request.Body != nil && request.Body != http.NoBody {
		request.Body = watchedUpload{request.Body, w}
	}
	response, err := c.HTTPClient.Do(request)
	if err != nil {
		w.stop()
		return nil, w.explain(err)
	}
	w.timer.Stop()
	response.Body = watchedDownload{response.Body, w}
	return response, nil
}

// watchdog cancels one request unless it sees progress.
type watchdog struct {
	ctx    context.Context // for the request
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

// startWatchdog returns a running watchdog. The caller must stop it.
func startWatchdog(ctx context.Context, bucket string) *watchdog {
	w := &watchdog{}
	w.ctx, w.cancel = context.WithCancelCause(ctx)
	w.timer = time.AfterFunc(stallTimeout, func() { w.cancel(&stallError{bucket}) })
	return w
}

func (w *watchdog) stop() {
	w.timer.Stop()
	w.cancel(nil)
}

// explain returns a stallError in place of err, if the watchdog has canceled the request.
func (w *watchdog) explain(err error) error {
	if stall, ok := context.Cause(w.ctx).(*stallError); ok && err != nil && err != io.EOF {
		return stall
	}
	return err
}

// watchedUpload is the body of a request. Each read shows that the connection has taken the previous bytes.
type watchedUpload struct {
	io.ReadCloser
	watchdog *watchdog
}

func (u watchedUpload) Read(p []byte) (int, error) {
	u.watchdog.timer.Reset(stallTimeout)
	return u.ReadCloser.Read(p)
}

// watchedDownload is the body of a response. The time between two reads does not count, because it is the caller's. Close stops the
// watchdog.
type watchedDownload struct {
	io.ReadCloser
	watchdog *watchdog
}

func (d watchedDownload) Read(p []byte) (int, error) {
	d.watchdog.timer.Reset(stallTimeout)
	defer d.watchdog.timer.Stop()
	n, err := d.ReadCloser.Read(p)
	return n, d.watchdog.explain(err)
}

func (d watchedDownload) Close() error {
	defer d.watchdog.stop()
	return d.ReadCloser.Close()
}
