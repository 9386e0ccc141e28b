package rehearsal

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/server/trust/certificates"
	"lictor/command/cli"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// API is the HTTP API of an agent. A rehearsal sends it nothing but GET requests.
type API cli.RawAPI

// open sends a GET request. If the status is not 200, the error is an api.StatusError. The caller closes the body.
func (a API) open(ctx context.Context, path, query string) (*http.Response, error) {
	return cli.RawAPI(a).Open(ctx, path, query)
}

// status returns the status of the answer that has caused an error, or 0.
func status(err error) int {
	e, _ := errors.AsType[api.StatusError](err)
	return e.Code
}

// isUnknownToken reports whether the agent has refused a request because its token does not exist. The HTTP API tells this
// from a lack of rights only by the text of the answer.
func isUnknownToken(err error) bool {
	return status(err) == http.StatusForbidden && cli.IsKind(err, wire.ErrACLNotFound)
}

// isCADisabled reports whether the agent has refused a request because the cluster has connect.enabled = false.
func isCADisabled(err error) bool { return cli.IsKind(err, certificates.ErrNoAuthority) }

// get returns a decoded answer and its index. The read is consistent, so the answer is not older than a snapshot that was
// saved before, and not newer than a snapshot that is saved afterwards.
func (a API) get(ctx context.Context, path, query string) (answer any, index uint64, err error) {
	resp, err := a.open(ctx, path, strings.TrimPrefix(query+"&consistent", "&"))
	if err != nil {
		return nil, 0, err
	}
	defer resp.Body.Close()
	d := json.NewDecoder(resp.Body)
	d.UseNumber()
	if err := d.Decode(&answer); err != nil {
		return nil, 0, fmt.Errorf("read the response: %w", err)
	}
	io.Copy(io.Discard, resp.Body)                                          // so that the connection can be reused
	index, _ = strconv.ParseUint(resp.Header.Get("X-Consul-Index"), 10, 64) // some answers have none
	return answer, index, nil
}

// Requests to the cluster are retried, because the cluster may be electing a leader, or limiting the rate of requests.
const (
	attempts   = 5
	retryPause = time.Second
)

// retry calls try until it succeeds, fails with a permanent error, or has used up its attempts.
func retry(ctx context.Context, try func() error) error {
	for n := 1; ; n++ {
		err := try()
		code := status(err)
		isCutOff := errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF)
		isTemporary := code >= http.StatusInternalServerError || code == http.StatusTooManyRequests || isCutOff
		if !isTemporary || n == attempts || ctx.Err() != nil {
			return err
		}
		sleep.For(ctx, retryPause)
	}
}
