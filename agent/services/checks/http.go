package checks

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"lictor/agent/services/script"
	"lictor/rpc/wire"
)

const (
	// maxBody is how many bytes of a page are read; only the last ones are kept. A page is read to its end, because
	// closing the connection earlier resets it, and many programs log that as an error.
	maxBody = 1 << 30
	// largePage tells a large page from a target that hangs. If the timeout expires after this many bytes were read,
	// the status code decides the result. If it expires earlier, the check is critical.
	largePage    = 1 << 20
	maxHeader    = 10 << 20
	maxRedirects = 10
	userAgent    = "Consul Health Check"
)

// Mark is a header that every request of a check has, whatever its definition says. It
// tells the HTTP API of an agent that the request comes from a check and not from an
// operator, although both may come from the same machine.
const Mark = "X-Lictor-Health-Check"

// runHTTP passes for a 2xx status, warns for 429, and is critical
// for all others.
func (c *periodic) runHTTP(ctx context.Context) (status, output string) {
	method := cmp.Or(strings.ToUpper(c.def.Method), http.MethodGet)
	action := "HTTP " + method + " " + c.def.HTTP
	req, err := c.def.request(ctx, method)
	if err != nil {
		return wire.HealthCritical, action + ": cannot create the request"
	}
	tr := &http.Transport{
		Proxy:                  http.ProxyFromEnvironment,
		DialContext:            dialer.DialContext,
		DisableKeepAlives:      true, // the check includes opening a connection
		TLSClientConfig:        c.tlsConfig(),
		ForceAttemptHTTP2:      fitsHTTP2(req.Header),
		MaxResponseHeaderBytes: maxHeader,
	}
	defer tr.CloseIdleConnections()
	// redirectedTo is "" while the requests go to the target. Once a redirect has led away, it is the latest host and port.
	redirectedTo := ""
	client := &http.Client{Transport: tr, CheckRedirect: func(req *http.Request, via []*http.Request) error {
		if c.def.DisableRedirects || len(via) >= maxRedirects {
			return http.ErrUseLastResponse
		}
		if redirectedTo != "" || !sameTarget(via[len(via)-1].URL, req.URL) {
			redirectedTo = net.JoinHostPort(req.URL.Hostname(), portOf(req.URL))
			stripRequest(req)
		}
		return nil
	}}
	resp, err := client.Do(req)
	if err != nil {
		err = unwrapURL(err)
		if redirectedTo != "" && mayQuoteAnswer(err) {
			err = fmt.Errorf("no valid answer from %s after a redirect", redirectedTo)
		}
		return c.failure(ctx, action, err)
	}
	defer resp.Body.Close()
	statusLine := c.filter.shorten(resp.Status)
	text := fmt.Sprintf("%s: %s Output: ", action, statusLine)
	out := script.NewOutput(c.opts.MaxOutput)
	size, err := out.ReadFrom(io.LimitReader(resp.Body, maxBody))
	// A timeout while the body is read makes the check critical, unless the page is large. After any other error in the body,
	// the status code decides.
	hangs := err != nil && ctx.Err() != nil && size < largePage
	if hangs {
		return wire.HealthCritical, fmt.Sprintf("%s: %s: the status was %s, but the page did not end", action, c.timedOut(), statusLine)
	}
	// Do not show the body after a redirect away from the target: the target has chosen the new address, and perhaps only the
	// agent can reach that address.
	if redirectedTo != "" {
		text += fmt.Sprintf("(not shown after a redirect to another host or port; the answer is from %s)", c.filter.shorten(redirectedTo))
	} else {
		text += out.String()
	}
	switch {
	case resp.StatusCode >= 200 && resp.StatusCode <= 299:
		return wire.HealthPassing, text
	case resp.StatusCode == http.StatusTooManyRequests:
		return wire.HealthWarning, text
	}
	return wire.HealthCritical, text
}

func (d *Definition) request(ctx context.Context, method string) (*http.Request, error) {
	var body io.Reader
	if d.Body != "" {
		body = strings.NewReader(d.Body)
	}
	req, err := http.NewRequestWithContext(ctx, method, d.HTTP, body)
	if err != nil {
		return nil, err
	}
	for name, values := range d.Header {
		for _, v := range values {
			req.Header.Add(name, v)
		}
	}
	if host := req.Header.Get("Host"); host != "" {
		req.Host = host
		req.Header.Del("Host")
	}
	if req.Header.Get("User-Agent") == "" {
		req.Header.Set("User-Agent", userAgent)
	}
	if req.Header.Get("Accept") == "" {
		req.Header.Set("Accept", "text/plain, text/*, */*")
	}
	req.Header.Set(Mark, "1")
	return req, nil
}

// fitsHTTP2 reports whether a request with these headers can be sent over HTTP/2, which has no upgrades and no connection options.
func fitsHTTP2(h http.Header) bool {
	connection := strings.ToLower(strings.Join(h["Connection"], ","))
	return h.Get("Upgrade") == "" && slices.Contains([]string{"", "close", "keep-alive"}, connection)
}

// publicHeaders are the only headers that a check sends after a redirect has led away from its target.
var publicHeaders = []string{"Accept", "Accept-Encoding", "Accept-Language", "User-Agent", Mark}

// stripRequest removes everything that is meant for the target of the check alone.
func stripRequest(req *http.Request) {
	maps.DeleteFunc(req.Header, func(name string, _ []string) bool { return !slices.Contains(publicHeaders, name) })
	req.Host, req.URL.User = "", nil
	req.Body, req.GetBody, req.ContentLength = nil, nil, 0
}

// sameTarget reports whether a redirect stays on the same target. That is the case if host, scheme and port are the
// same, or if it upgrades from http to https on the same host, either on the same port or from port 80 to 443.
func sameTarget(target, redirect *url.URL) bool {
	if !strings.EqualFold(target.Hostname(), redirect.Hostname()) {
		return false
	}
	targetPort, redirectPort := portOf(target), portOf(redirect)
	if target.Scheme == redirect.Scheme {
		return targetPort == redirectPort
	}
	if target.Scheme != "http" || redirect.Scheme != "https" {
		return false
	}
	defaultPorts := targetPort == "80" && redirectPort == "443"
	return targetPort == redirectPort || defaultPorts
}

func portOf(u *url.URL) string {
	if p := u.Port(); p != "" {
		return p
	}
	if u.Scheme == "https" {
		return "443"
	}
	return "80"
}

// mayQuoteAnswer reports whether the error of a request may quote a part of the response, as an error about a malformed
// response does.
func mayQuoteAnswer(err error) bool {
	_, isNetErr := errors.AsType[net.Error](err)
	_, isCertErr := errors.AsType[*tls.CertificateVerificationError](err)
	return !isNetErr && !isCertErr
}

// unwrapURL removes the URL from an error. The output already names the target, and the
// URL may contain a password.
func unwrapURL(err error) error {
	if ue, ok := errors.AsType[*url.Error](err); ok {
		return ue.Err
	}
	return err
}
