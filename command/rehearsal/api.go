package rehearsal

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/server/call"
)

// API is the HTTP API of an agent. A rehearsal sends it nothing but GET requests.
type API struct {
	Client *http.Client
	URL    url.URL     // to which paths are appended
	Header http.Header // has the credentials
}

// Open sends a request. If the status is not 200, the error is an api.StatusError. The caller closes the body.
func (a API) Open(ctx context.Context, path, query string) (*http.Response, error) {
	u := a.URL
	u.Path, u.RawQuery = u.Path+path, query
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return nil, err
	}
	if a.Header != nil {
		req.Header = a.Header.Clone()
	}
	resp, err := a.Client.Do(req)
	if err != nil || resp.StatusCode == http.StatusOK {
		return resp, err
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 4<<10)) // the status says enough
	return nil, api.StatusError{Code: resp.StatusCode, Body: strings.TrimSpace(string(text))}
}

// status returns the status of the answer that has caused an error, or 0.
func status(err error) int {
	var e api.StatusError
	errors.As(err, &e)
	return e.Code
}

// get returns a decoded answer, and its index. It is from the leader, so it is
// not older than a snapshot that was saved before, and not newer than one that is saved afterwards.
func (a API) get(ctx context.Context, path, query string) (answer any, index uint64, err error) {
	resp, err := a.Open(ctx, path, strings.TrimPrefix(query+"&consistent", "&"))
	if err != nil {
		return nil, 0, err
	}
	defer resp.Body.Close()
	d := json.NewDecoder(resp.Body)
	d.UseNumber()
	if err := d.Decode(&answer); err != nil {
		return nil, 0, fmt.Errorf("read the answer: %w", err)
	}
	io.Copy(io.Discard, resp.Body)                                          // so that the connection is used again
	index, _ = strconv.ParseUint(resp.Header.Get("X-Consul-Index"), 10, 64) // some answers have none
	return answer, index, nil
}

// A request to the cluster is sent this often, with a pause in between: it may elect a leader, or limit the rate of requests.
const (
	attempts   = 5
	retryPause = time.Second
)

// retry calls try until it succeeds, or fails for a reason that will stay.
func retry(ctx context.Context, try func() error) error {
	for n := 1; ; n++ {
		err := try()
		code := status(err)
		passes := code >= http.StatusInternalServerError || code == http.StatusTooManyRequests || errors.Is(err, io.ErrUnexpectedEOF)
		if !passes || n == attempts || ctx.Err() != nil {
			return err
		}
		call.Sleep(ctx, retryPause)
	}
}
