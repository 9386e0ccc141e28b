// Package inprocess calls an HTTP handler of this process without a connection.
package inprocess

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strconv"
)

// RoundTripper returns a RoundTripper that calls h directly. A request returns when h has finished. h sees a caller on
// this machine, unless the request has a RemoteAddr. If h panics, it has to log that itself.
func RoundTripper(h http.Handler) http.RoundTripper { return roundTripper{h} }

type roundTripper struct{ http.Handler }

func (p roundTripper) RoundTrip(req *http.Request) (resp *http.Response, err error) {
	serverReq := req.Clone(req.Context())
	serverReq.RequestURI, serverReq.Host = req.URL.RequestURI(), req.URL.Host
	if serverReq.RemoteAddr == "" {
		serverReq.RemoteAddr = "127.0.0.1:0"
	}
	if serverReq.Body == nil {
		serverReq.Body = http.NoBody
	}
	w := &recorder{header: http.Header{}}
	defer func() {
		if recover() != nil { // h has logged why
			resp, err = nil, fmt.Errorf("the HTTP API aborted the request")
		}
	}()
	p.ServeHTTP(w, serverReq)
	if err := req.Context().Err(); err != nil {
		return nil, err
	}
	if w.status == 0 {
		w.status = http.StatusOK
	}
	return &http.Response{
		Status: strconv.Itoa(w.status) + " " + http.StatusText(w.status), StatusCode: w.status,
		Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, Header: w.header,
		Body: io.NopCloser(&w.body), ContentLength: int64(w.body.Len()), Request: req,
	}, nil
}

// recorder is a ResponseWriter that stores the response.
type recorder struct {
	header http.Header
	status int
	body   bytes.Buffer
}

func (a *recorder) Header() http.Header { return a.header }
func (a *recorder) WriteHeader(status int) {
	if a.status == 0 {
		a.status = status
	}
}
func (a *recorder) Write(p []byte) (int, error) {
	a.WriteHeader(http.StatusOK)
	return a.body.Write(p)
}
