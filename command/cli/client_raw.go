package cli

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/hashicorp/consul/api"
)

// RawAPI is the HTTP API of an agent, for GET requests whose answers the API module cannot read.
type RawAPI struct {
	Client *http.Client
	URL    url.URL     // to which paths are appended
	Header http.Header // has the credentials
	// Unverified means that Client accepts every certificate.
	Unverified bool
}

// Open sends a GET request. If the status is not 200, the error is an api.StatusError. The caller closes the body.
func (a RawAPI) Open(ctx context.Context, path, query string) (*http.Response, error) {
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

// RawAPI returns the address and the credentials of the API.
func (h *HTTPClient) RawAPI() RawAPI {
	request := http.Request{Header: http.Header{}}
	if h.Config.Token != "" {
		request.Header.Set("X-Consul-Token", h.Config.Token)
	}
	if auth := h.Config.HttpAuth; auth != nil {
		request.SetBasicAuth(auth.Username, auth.Password)
	}
	return RawAPI{
		Client: h.Config.HttpClient, URL: url.URL{Scheme: h.Config.Scheme, Host: h.Config.Address, Path: h.Config.PathPrefix},
		Header: request.Header, Unverified: h.Config.TLSConfig.InsecureSkipVerify,
	}
}
