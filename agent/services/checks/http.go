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
	"strings"

	"lictor/agent/services/script"
	"lictor/rpc/wire"
)

const (
	// maxBody is how many bytes of an answer are read. The status comes before them, and
	// only the last bytes are kept.
	maxBody      = 1 << 20
	maxRedirects = 10
	userAgent    = "Consul Health Check"
)

// Mark is a header that every request of a check has, whatever its definition says. It
// tells the HTTP API of an agent that the request comes from a check and not from an
// operator, although both may come from the same machine.
const Mark = "X-Lictor-Health-Check"

// probeHTTP passes for a 2xx status, warns for 429, and is critical
// for all others.
func (c *periodic) probeHTTP(ctx context.Context) (status, output string) {
	method := cmp.Or(strings.ToUpper(c.def.Method), http.MethodGet)
	what := "HTTP " + method + " " + c.def.HTTP
	tr := &http.Transport{
		Proxy:                  http.ProxyFromEnvironment,
		DisableKeepAlives:      true, // the check includes opening a connection
		TLSClientConfig:        c.tlsConfig(),
		MaxResponseHeaderBytes: maxBody,
	}
	defer tr.CloseIdleConnections()
	away := "" // the last host, if a redirect has led away from the target
	client := &http.Client{Transport: tr, CheckRedirect: func(req *http.Request, via []*http.Request) error {
		if c.def.DisableRedirects || len(via) >= maxRedirects {
			return http.ErrUseLastResponse
		}
		if away != "" || !sameTarget(via[0].URL, req.URL) {
			away = net.JoinHostPort(req.URL.Hostname(), portOf(req.URL))
			maps.DeleteFunc(req.Header, isSecretHeader)
		}
		return nil
	}}
	req, err := c.def.request(ctx, method)
	if err != nil {
		return wire.HealthCritical, what + ": cannot create the request"
	}
	resp, err := client.Do(req)
	if err != nil {
		if err = unwrapURL(err); away != "" && mayQuoteAnswer(err) {
			err = fmt.Errorf("no valid answer from %s after a redirect", away)
		}
		return c.failure(ctx, what, err)
	}
	defer resp.Body.Close()
	text := fmt.Sprintf("%s: %.256s Output: ", what, resp.Status)
	out := script.NewOutput(c.opts.MaxOutput)
	// A page that never ends comes from a program that hangs. After other errors, the status decides.
	if _, err := io.Copy(out, io.LimitReader(resp.Body, maxBody)); err != nil && ctx.Err() != nil {
		return wire.HealthCritical, fmt.Sprintf("%s: %s: the status was %.256s, but the page did not end", what, c.timedOut(), resp.Status)
	}
	if away != "" { // the target has chosen this address, which perhaps only the agent can reach
		text += fmt.Sprintf("(not shown after a redirect to another host or port; the answer is from %.256s)", away)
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

// sameTarget reports whether a redirect stays with the target: it has the same host and
// port, or it goes from http to https on the same host, with the same port or both on
// their default ports.
func sameTarget(target, to *url.URL) bool {
	if !strings.EqualFold(target.Hostname(), to.Hostname()) {
		return false
	}
	from, next := portOf(target), portOf(to)
	if target.Scheme == to.Scheme {
		return from == next
	}
	return target.Scheme == "http" && to.Scheme == "https" && (from == next || from == "80" && next == "443")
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

// mayQuoteAnswer reports whether the error of a request may have a part of the answer, as those about its form do.
func mayQuoteAnswer(err error) bool {
	return !errors.As(err, new(net.Error)) && !errors.As(err, new(*tls.CertificateVerificationError))
}

// unwrapURL removes the URL from an error. The output already names the target, and the
// URL may contain a password.
func unwrapURL(err error) error {
	if ue, ok := errors.AsType[*url.Error](err); ok {
		return ue.Err
	}
	return err
}
