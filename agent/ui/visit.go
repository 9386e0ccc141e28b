package ui

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"lictor/agent/httpapi/inprocess"
	"lictor/rpc/wire"
)

// This file has the state of one request (visit), and the calls to the HTTP API on behalf of the visitor.

// visit is one request of a visitor.
type visit struct {
	u    *UI
	r    *http.Request
	from source
	dc   string // the datacenter that was asked for; "" is the agent's own

	loginToken string // "" if the visitor has not logged in
	sessionID  string // the ID of the login session; "" if there is none
	browserID  string // the value of browserCookie; "" if there is none
	// LostLogin says why the visitor's login is not valid for this request: it has ended, or it was made from another address or at
	// another agent. Otherwise it is "".
	LostLogin  string
	loginEnded bool  // the browser has the cookie of a session that no longer exists
	loginErr   error // why the token that came with a refused form was not accepted

	pageID string // see PageID
	formEffects

	// ServersFailed is true if the API has answered a request of this visit with a server error. The front page then has the diagnosis.
	ServersFailed bool
	// Filtered is true if ACLs have filtered any answer of the API during this visit.
	Filtered     bool
	lastIndex    string        // the X-Consul-Index of the last answer, for the next blocking query
	lastFiltered bool          // ACLs have filtered the last answer
	lastAge      time.Duration // how far the server that gave the last answer may be behind the leader
}

func (u *UI) visit(r *http.Request) *visit {
	v := &visit{u: u, r: r, from: sourceOf(r), dc: wire.Fold(r.URL.Query().Get("dc"))}
	v.resumeSession()
	if c, err := r.Cookie(v.browserCookie()); err == nil {
		v.browserID = c.Value
	}
	return v
}

// tokenHeader has the token of a request to the API, and the token that a proxy has added to a request for a page.
const tokenHeader = "X-Consul-Token"

// Token returns the token with which the sender of a request has logged in, or "" if there is no login.
func (u *UI) Token(r *http.Request) string { return u.visit(r).loginToken }

// token returns the visitor's token, or "" if there is none. A login overrides the token of a proxy, because the visitor has chosen it.
func (v *visit) token() string { return cmp.Or(v.loginToken, v.r.Header.Get(tokenHeader)) }

// HasToken reports whether the API identifies the visitor by a token.
func (v *visit) HasToken() bool {
	token := v.token()
	return !v.u.cfg.NoACLs && token != "" && token != wire.ACLAnonymousSecret
}

// LoggedIn reports whether the visitor has given a token in the login form.
func (v *visit) LoggedIn() bool { return v.loginToken != "" }

// exactPath escapes double slashes and dot segments in a path. Otherwise the API would redirect to a path without them.
var exactPath = strings.NewReplacer("//", "/%2F", "/.", "/%2E")

// call sends a request to this agent's API, on behalf of the visitor and with the visitor's token. result may be nil, a
// *[]byte for the raw answer, or a value into which the JSON is decoded.
func (v *visit) call(method, path string, query url.Values, body string, result any) error {
	if v.loginErr != nil && method != http.MethodGet { // the visitor wanted to make the change with another token
		return v.loginErr
	}
	if query == nil {
		query = url.Values{}
	}
	if v.dc != "" {
		query.Set("dc", v.dc)
	}
	u := &url.URL{Scheme: "http", Host: "localhost", Path: path, RawQuery: query.Encode()}
	u.RawPath = exactPath.Replace(u.EscapedPath())
	// The context carries the connection, from which the API identifies the visitor.
	req, err := http.NewRequestWithContext(v.r.Context(), method, u.String(), strings.NewReader(body))
	if err != nil {
		return err
	}
	req.RemoteAddr, req.TLS = v.r.RemoteAddr, v.r.TLS
	for _, name := range proxyHeaders { // the audit log records some of them
		req.Header[name] = v.r.Header[name]
	}
	if token := v.token(); token != "" {
		req.Header.Set(tokenHeader, token)
	}
	resp, err := inprocess.RoundTripper(v.u.cfg.API).RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	v.lastIndex = resp.Header.Get("X-Consul-Index")
	milliseconds, _ := strconv.Atoi(resp.Header.Get("X-Consul-LastContact"))
	v.lastAge = time.Duration(milliseconds) * time.Millisecond
	v.lastFiltered = resp.Header.Get("X-Consul-Results-Filtered-By-ACLs") == "true" || resp.Header.Get("X-Lictor-Sees-Nothing") == "true"
	v.Filtered = v.Filtered || v.lastFiltered
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	v.ServersFailed = v.ServersFailed || resp.StatusCode >= http.StatusInternalServerError
	unhealthy := resp.StatusCode == http.StatusTooManyRequests && path == healthPath // this 429 has the usual body
	if resp.StatusCode != http.StatusOK && !unhealthy {
		return failure{resp.StatusCode, strings.TrimSpace(string(b))}
	}
	switch raw := result.(type) {
	case nil:
		return nil
	case *[]byte:
		*raw = b
		return nil
	}
	return json.Unmarshal(b, result)
}

// Errors of the API that have no status of their own. They reach the pages as text, and failure.Is finds them.
const (
	// errNoSuchToken means that the token that was asked for does not exist. Its status is 403, as if the visitor were refused.
	errNoSuchToken wire.Error = "token does not exist"
	// errAccessorInUse means that a new token has the accessor ID of an existing one.
	errAccessorInUse wire.Error = "AccessorID is already in use"
)

// Is lets errors.Is find a wire.Error in a failure that call has returned. The API sends its errors as text.
func (f failure) Is(target error) bool { return wire.Error(f.text).Is(target) }

func (v *visit) get(path string, query url.Values, result any) error {
	return v.call(http.MethodGet, path, query, "", result)
}

// getWithin is get with a time limit.
func (v *visit) getWithin(timeout time.Duration, path string, query url.Values, result any) error {
	r := v.r
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer func() { v.r = r; cancel() }()
	v.r = r.WithContext(ctx)
	return v.get(path, query, result)
}
