package issuer

import (
	"bytes"
	"context"
	"crypto/fips140"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"time"

	"golang.org/x/oauth2"
	"golang.org/x/time/rate"

	"lictor/tlsutil"
)

// Limits for requests to the issuer.
const (
	requestTimeout   = 10 * time.Second
	maxResponseBytes = 1 << 20
	requestInterval  = time.Second
	requestBurst     = 5
)

var (
	// errAskedOften means that the rate limit for requests to the issuer is reached. The JWT library sends a request for each
	// token with an unknown key ID, and unauthenticated callers can send such tokens.
	errAskedOften = errors.New("the issuer was asked a moment ago")
	errRedirected = errors.New("the answer is a redirect to another host")
	errPlaintext  = errors.New("the third party names an address without TLS, although its own has TLS")
)

// Transport returns a transport for requests to a third party at an address. ca has CA certificates in PEM; "" means the CAs of
// the system. urlName and caName are the names of the two settings, for errors.
//
// Requests have a timeout, responses have a size limit, and redirects to other hosts fail. If the address is HTTPS, all requests
// must use HTTPS, including requests to addresses that the third party names. Keys that cannot be parsed are removed from key
// sets.
func Transport(urlName, address, caName, ca string) (http.RoundTripper, error) {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" || !slices.Contains([]string{"https", "http"}, u.Scheme) {
		return nil, fmt.Errorf("%s is not an HTTP address", urlName)
	}
	var trust *tlsutil.Configurator // nil means the CAs of the system
	if ca != "" {
		trust, err = tlsutil.New(tlsutil.Config{InternalRPC: tlsutil.Stanza{CAPEM: []byte(ca)}}, nil)
		if err != nil {
			return nil, fmt.Errorf("%s is not a certificate in PEM", caName)
		}
	}
	transport := http.DefaultTransport.(*http.Transport).Clone()
	const serverName, skipVerify = "", false
	transport.TLSClientConfig = tlsutil.CheckConfig(trust, serverName, skipVerify)
	return restricted{transport, u.Scheme == "https"}, nil
}

// clientContext returns a context with the HTTP client with which the JWT library fetches the issuer's public keys.
func clientContext(urlName, address, caName, ca string) (context.Context, error) {
	transport, err := Transport(urlName, address, caName, ca)
	if err != nil {
		return nil, err
	}
	client := &http.Client{Transport: &rateLimited{transport, rate.NewLimiter(rate.Every(requestInterval), requestBurst)}}
	return context.WithValue(context.Background(), oauth2.HTTPClient, client), nil
}

// rateLimited is a transport that limits how often requests are sent.
type rateLimited struct {
	http.RoundTripper
	limit *rate.Limiter
}

func (s *rateLimited) RoundTrip(r *http.Request) (*http.Response, error) {
	if !s.limit.Allow() {
		return nil, errAskedOften
	}
	return s.RoundTripper.RoundTrip(r)
}

// restricted is a transport that limits the duration of a request, the size of its response, and where redirects may lead.
type restricted struct {
	http.RoundTripper
	httpsOnly bool
}

// RoundTrip reads the whole response, so that it can remove or refuse what the JWT library cannot handle: see keyset.go and
// fips.go.
func (l restricted) RoundTrip(r *http.Request) (*http.Response, error) {
	if redirect := r.Response; redirect != nil { // r follows a redirect
		sameOrigin := redirect.Request.URL.Host == r.URL.Host && redirect.Request.URL.Scheme == r.URL.Scheme
		if !sameOrigin {
			return nil, errRedirected
		}
	}
	if l.httpsOnly && r.URL.Scheme != "https" {
		return nil, errPlaintext
	}
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	resp, err := l.RoundTripper.RoundTrip(r.WithContext(ctx))
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	resp.Body.Close()
	if err == nil && fips140.Enforced() {
		err = checkIDToken(body)
	}
	if err != nil {
		return nil, err
	}
	if mayAskForKeys(r) {
		body = withReadableKeys(body)
	}
	resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	return resp, nil
}

func encode(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
