package cli

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"path"
	"strings"
)

// cleanHTTPAddr returns the address of an HTTP API in the form that Consul's Go client, the API module, understands. It removes the trailing
// slash or line break that an address copied from a browser or a file often has. It keeps a path, because a proxy may need the path.
func cleanHTTPAddr(c settingValue) (string, error) {
	addr := socketURL(strings.TrimSpace(c.value))
	scheme, rest, hasScheme := strings.Cut(addr, "://")
	if !hasScheme {
		scheme, rest = "http", addr
	}
	scheme = strings.ToLower(scheme)
	if scheme == "unix" {
		return "unix://" + rest, nil
	}
	host, prefix, _ := strings.Cut(rest, "/")
	prefix = strings.TrimSuffix(path.Clean("/"+prefix), "/")
	switch { // the errors do not quote the address, which may contain a password or a token
	case scheme != "http" && scheme != "https":
		return "", fmt.Errorf("%s must be host:port, or begin with http://, https:// or unix://", c.source)
	case strings.Contains(host, "@"):
		return "", fmt.Errorf("%s contains a user name before an @: remove it, and set LICTOR_HTTP_AUTH=USER:PASSWORD", c.source)
	case strings.ContainsAny(rest, "?#"):
		return "", fmt.Errorf("%s contains a ? or a #: remove it and everything after it", c.source)
	case host == "":
		return "", fmt.Errorf("%s has no host: use the form http://%s", c.source, DefaultHTTPAddr)
	case hasScheme || prefix != "": // the module looks for a path only after a scheme
		return scheme + "://" + host + prefix, nil
	}
	return host, nil
}

// isNotFromAPI reports whether a response shows that the address is not an agent's HTTP API. Such a response is a 404 without an
// index header, in one of two cases:
//
// 1. The request reads keys. The API module treats every 404 as a missing key, so a wrong address would look like an empty
// store. An agent's 404 for a missing key has an index header.
//
// 2. The address has a path, and the answer is a web page.
func (h *HTTPClient) isNotFromAPI(r *http.Request, resp *http.Response) bool {
	readsKeys := r.Method == http.MethodGet && strings.HasPrefix(r.URL.Path, h.Config.PathPrefix+"/v1/kv/")
	reachesPages := h.Config.PathPrefix != "" && strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html")
	unknownPath := resp.StatusCode == http.StatusNotFound && resp.Header.Get("X-Consul-Index") == ""
	if !unknownPath {
		return false
	}
	return readsKeys || reachesPages
}

// wrongAddressAdvice returns the advice for an address at which something other than the API has answered. err is the cause.
func (h *HTTPClient) wrongAddressAdvice(err error) error {
	todo := "The HTTP API is on port 8500 by default, or on the port that ports.http sets in the agent's configuration."
	if h.Config.PathPrefix != "" {
		todo = fmt.Sprintf("Remove the path %s from the address, unless a proxy in front of the agent needs it.", h.Config.PathPrefix)
	}
	if errors.Is(err, io.EOF) { // the agent may have died
		return advise(err, h.Addr+" closed the connection, or is not the HTTP API of an agent.", todo)
	}
	return advise(err, h.Addr+" is not the HTTP API of an agent.", todo)
}

// IsPrivate reports whether the client's requests are safe from eavesdroppers on the network: the client uses HTTPS and
// verifies the certificate, or it uses plain HTTP over loopback or a unix socket.
func (h *HTTPClient) IsPrivate() bool {
	scheme, addr, ok := strings.Cut(h.Addr, "://")
	if !ok {
		scheme, addr = "http", h.Addr
	}
	if h.Config.Scheme == "https" || scheme == "https" {
		return !h.Config.TLSConfig.InsecureSkipVerify
	}
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = addr
	}
	ip, err := netip.ParseAddr(host)
	isLoopback := err == nil && ip.IsLoopback()
	return scheme == "unix" || host == "localhost" || isLoopback
}
