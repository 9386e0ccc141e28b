package ui

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"lictor/agent/httpapi/inprocess"
	"lictor/rpc/wire"
)

// This file has the state of one request (visit), and the calls to the HTTP API on behalf of the visitor.

// visit is one request of a visitor.
type visit struct {
	u         *UI
	r         *http.Request
	w         http.ResponseWriter // only while a form is handled
	token     string              // "" if the visitor has not logged in
	sessionID string              // the ID of the login session; "" if there is none
	dc        string              // the datacenter that was asked for; "" is the agent's own

	browserID string // the value of browserCookie; "" if there is none

	// showOnce is the content that the response to a form shows in place of a redirect. It is for content that no URL may show
	// again, such as the secret of a new token.
	showOnce any

	// Filtered is true if ACLs have filtered any answer of the API during this visit.
	Filtered     bool
	index        string // the X-Consul-Index of the last answer, for the next blocking query
	lastFiltered bool   // ACLs have filtered the last answer
}

func (u *UI) visit(r *http.Request) *visit {
	v := &visit{u: u, r: r, dc: wire.Fold(r.URL.Query().Get("dc"))}
	if c, err := r.Cookie(v.cookieName()); err == nil {
		v.sessionID = c.Value
		// The live updates of an open page do not extend the session.
		extendsSession := !r.URL.Query().Has("live")
		v.token = u.sessions.token(v.sessionID, v.from(), extendsSession)
	}
	if c, err := r.Cookie(v.browserCookie()); err == nil {
		v.browserID = c.Value
	}
	return v
}

// Token returns the token of the visitor who has sent a request, or "" if the visitor has not logged in.
func (u *UI) Token(r *http.Request) string { return u.visit(r).token }

// logOut ends the session.
func (v *visit) logOut() {
	v.u.sessions.end(v.sessionID)
	v.token, v.sessionID = "", ""
}

// LoggedIn reports whether the visitor has given a token.
func (v *visit) LoggedIn() bool { return v.token != "" }

// maxAnswer limits what a page reads from the API.
const maxAnswer = 64 << 20

// exactPath escapes double slashes and dot segments in a path. Otherwise the API would redirect to a path without them.
var exactPath = strings.NewReplacer("//", "/%2F", "/.", "/%2E")

// call sends a request to this agent's API, on behalf of the visitor and with the visitor's token. into may be nil, a
// *[]byte for the raw answer, or a value into which the JSON is decoded.
func (v *visit) call(method, path string, query url.Values, body string, into any) error {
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
	for _, name := range proxyHeaders { // for the audit log
		req.Header[name] = v.r.Header[name]
	}
	if v.token != "" {
		req.Header.Set("X-Consul-Token", v.token)
	}
	resp, err := inprocess.RoundTripper(v.u.cfg.API).RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	v.index = resp.Header.Get("X-Consul-Index")
	v.lastFiltered = resp.Header.Get("X-Consul-Results-Filtered-By-ACLs") == "true" || resp.Header.Get("X-Lictor-Sees-Nothing") == "true"
	v.Filtered = v.Filtered || v.lastFiltered
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if err != nil {
		return err
	}
	unhealthy := resp.StatusCode == http.StatusTooManyRequests && path == healthPath // this 429 has the usual body
	if resp.StatusCode != http.StatusOK && !unhealthy {
		return failure{resp.StatusCode, strings.TrimSpace(string(b))}
	}
	switch to := into.(type) {
	case nil:
		return nil
	case *[]byte:
		*to = b
		return nil
	}
	return json.Unmarshal(b, into)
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

func (v *visit) get(path string, query url.Values, into any) error {
	return v.call(http.MethodGet, path, query, "", into)
}

// mayWrite returns an error unless the visitor has logged in or is on the agent's machine. Without access control, any program that can
// reach the API may change keys. An attacker must not be able to use a visitor's browser as such a program.
func (v *visit) mayWrite() error {
	if v.LoggedIn() || v.onMachine() {
		return nil
	}
	return failure{http.StatusForbidden, "To change something here, log in with a token, or open this page on the agent's own machine."}
}

// from returns the visitor's address, or the zero Addr for a unix socket.
func (v *visit) from() netip.Addr { return addrOf(v.r.RemoteAddr) }

func addrOf(hostport string) netip.Addr {
	a, _ := netip.ParseAddrPort(hostport)
	return a.Addr().Unmap()
}

// proxyHeaders are the headers that a proxy adds to a request.
var proxyHeaders = []string{"Forwarded", "X-Forwarded-For", "Via"}

// onMachine reports whether the visitor's browser runs on the agent's machine. The source address is not enough, because a
// local proxy may forward a remote request. Such a request has a proxy header, or a Host that is neither localhost nor a
// local IP address.
func (v *visit) onMachine() bool {
	for _, name := range proxyHeaders {
		if len(v.r.Header[name]) > 0 {
			return false
		}
	}
	var own netip.Addr
	if local, ok := v.r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		own = addrOf(local.String())
	}
	isOwn := func(a netip.Addr) bool { return a.IsValid() && a == own }
	isLocal := func(a netip.Addr) bool { return a.IsLoopback() || isOwn(a) }
	host := (&url.URL{Host: v.r.Host}).Hostname()
	asked, _ := netip.ParseAddr(host)
	hostIsLocal := host == "localhost" || isLocal(asked.Unmap())
	return isLocal(v.from()) && hostIsLocal
}

// SendsPlaintext reports whether the visitor's requests cross the network in plaintext.
func (v *visit) SendsPlaintext() bool { return v.r.TLS == nil && !v.onMachine() }
