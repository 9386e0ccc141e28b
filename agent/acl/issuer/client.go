package issuer

import (
	"context"
	"crypto/fips140"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"golang.org/x/oauth2"
	"golang.org/x/time/rate"

	"lictor/tlsutil"
)

// Limits for requests to the issuer.
const (
	askTimeout = 10 * time.Second
	askBytes   = 1 << 20
	askEvery   = time.Second
	askBurst   = 5
)

var (
	// errAskedOften means that the issuer was asked shortly before. The library asks again for
	// each token with an unknown key ID, and strangers can send such tokens.
	errAskedOften = errors.New("the issuer was asked a moment ago")
	errRedirected = errors.New("the answer is a redirect to another host")
	errPlaintext  = errors.New("the third party names an address without TLS, although its own has TLS")
)

// Transport returns a transport for requests to a third party at an address. The CA certificates
// are in PEM; "" means the CAs of the system. The names of the two settings are for errors.
//
// Requests have a timeout, answers a limited size, and redirects to other hosts fail. If the address
// has TLS, all requests must, also those to addresses that the third party names.
func Transport(urlName, address, caName, ca string) (http.RoundTripper, error) {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" || u.Scheme != "https" && u.Scheme != "http" {
		return nil, fmt.Errorf("%s is not an HTTP address", urlName)
	}
	var trust *tlsutil.Configurator // nil means the CAs of the system
	if ca != "" {
		if trust, err = tlsutil.New(tlsutil.Config{InternalRPC: tlsutil.Stanza{CAPEM: []byte(ca)}}, nil); err != nil {
			return nil, fmt.Errorf("%s is not a certificate in PEM", caName)
		}
	}
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.TLSClientConfig = tlsutil.CheckConfig(trust, "", false)
	return limited{transport, u.Scheme == "https"}, nil
}

// clientContext returns a context with the HTTP client that the library uses for keys.
func clientContext(urlName, address, caName, ca string) (context.Context, error) {
	transport, err := Transport(urlName, address, caName, ca)
	if err != nil {
		return nil, err
	}
	client := &http.Client{Transport: &seldom{transport, rate.NewLimiter(rate.Every(askEvery), askBurst)}}
	return context.WithValue(context.Background(), oauth2.HTTPClient, client), nil
}

// seldom limits how often requests are sent.
type seldom struct {
	http.RoundTripper
	limit *rate.Limiter
}

func (s *seldom) RoundTrip(r *http.Request) (*http.Response, error) {
	if !s.limit.Allow() {
		return nil, errAskedOften
	}
	return s.RoundTripper.RoundTrip(r)
}

// limited limits the time for a request, the size of its answer, and where redirects lead.
type limited struct {
	http.RoundTripper
	tls bool // required
}

func (l limited) RoundTrip(r *http.Request) (*http.Response, error) {
	if from := r.Response; from != nil && (from.Request.URL.Host != r.URL.Host || from.Request.URL.Scheme != r.URL.Scheme) {
		return nil, errRedirected
	}
	if l.tls && r.URL.Scheme != "https" {
		return nil, errPlaintext
	}
	ctx, cancel := context.WithTimeout(r.Context(), askTimeout)
	resp, err := l.RoundTripper.RoundTrip(r.WithContext(ctx))
	if err != nil {
		cancel()
		return nil, err
	}
	resp.Body = &answer{io.LimitReader(resp.Body, askBytes), resp.Body, cancel}
	if fips140.Enforced() {
		if err := dropCertificates(resp); err != nil {
			return nil, err
		}
	}
	return resp, nil
}

// answer is the limited body of an answer. The time for the request ends when it is closed.
type answer struct {
	io.Reader
	io.Closer
	cancel context.CancelFunc
}

func (a *answer) Close() error {
	defer a.cancel()
	return a.Closer.Close()
}

func encode(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
