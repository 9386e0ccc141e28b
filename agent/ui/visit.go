package ui

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"time"

	"lictor/agent/httpapi/inprocess"
	"lictor/rpc/wire"
)

// visit is one request of a visitor.
type visit struct {
	u     *UI
	r     *http.Request
	w     http.ResponseWriter // only while a form is handled
	token string              // "" if the visitor has not logged in
	login string              // ID of the session; "" if there is none
	dc    string              // the datacenter that was asked for; "" is the agent's own

	// once is what the answer to a form shows in place of a redirect, because no address may lead to it again.
	once any

	// Filtered is true if an answer of the API lacks something that the visitor may not see.
	Filtered bool
	index    string // of the last answer, for the next request that waits for news
}

func (u *UI) visit(r *http.Request) *visit {
	v := &visit{u: u, r: r, dc: wire.Fold(r.URL.Query().Get("dc"))}
	if c, err := r.Cookie(v.cookieName()); err == nil {
		v.login = c.Value
		// A page that is only open does not keep the session alive.
		v.token = u.sessions.token(v.login, v.from(), !r.URL.Query().Has("live"))
	}
	return v
}

// Token returns the token of the visitor who has sent a request, or "" if he has not logged in.
func (u *UI) Token(r *http.Request) string { return u.visit(r).token }

// logOut ends the session.
func (v *visit) logOut() {
	v.u.sessions.end(v.login)
	v.token, v.login = "", ""
}

// LoggedIn reports whether the visitor has given a token.
func (v *visit) LoggedIn() bool { return v.token != "" }

// maxAnswer limits what a page reads from the API.
const maxAnswer = 64 << 20

// exactPath escapes what the API would remove from a name in a path.
var exactPath = strings.NewReplacer("//", "/%2F", "/.", "/%2E")

// call asks the API of this agent, for the visitor and with his token. into may be nil, a *[]byte for the answer as it is,
// or what its JSON describes.
func (v *visit) call(method, path string, query url.Values, body string, into any) error {
	if query == nil {
		query = url.Values{}
	}
	if v.dc != "" {
		query.Set("dc", v.dc)
	}
	u := &url.URL{Scheme: "http", Host: "localhost", Path: path, RawQuery: query.Encode()}
	u.RawPath = exactPath.Replace(u.EscapedPath())
	// The context has the connection, from which the API sees who the visitor is.
	req, err := http.NewRequestWithContext(v.r.Context(), method, u.String(), strings.NewReader(body))
	if err != nil {
		return err
	}
	req.RemoteAddr, req.TLS = v.r.RemoteAddr, v.r.TLS
	if v.token != "" {
		req.Header.Set("X-Consul-Token", v.token)
	}
	resp, err := inprocess.RoundTripper(v.u.cfg.API).RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	v.index = resp.Header.Get("X-Consul-Index")
	v.Filtered = v.Filtered || resp.Header.Get("X-Consul-Results-Filtered-By-ACLs") == "true" || resp.Header.Get("X-Lictor-Sees-Nothing") == "true"
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if err != nil {
		return err
	}
	unhealthy := resp.StatusCode == http.StatusTooManyRequests && path == healthPath // with the usual answer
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

func (v *visit) get(path string, query url.Values, into any) error {
	return v.call(http.MethodGet, path, query, "", into)
}

// mayWrite returns an error if the visitor may not change anything. Without access control, everybody who can reach the
// API may change keys with a program. A browser must not become such a program for somebody else.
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

// onMachine reports whether the visitor's browser runs on the agent's machine. A proxy on this machine may have passed on
// a request of somebody else. Then the request has a header of the proxy, or asks for a name.
func (v *visit) onMachine() bool {
	for _, name := range []string{"Forwarded", "X-Forwarded-For", "Via"} {
		if len(v.r.Header[name]) > 0 {
			return false
		}
	}
	var own netip.Addr
	if local, ok := v.r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		own = addrOf(local.String())
	}
	here := func(a netip.Addr) bool { return a.IsLoopback() || a.IsValid() && a == own }
	host := (&url.URL{Host: v.r.Host}).Hostname()
	asked, _ := netip.ParseAddr(host)
	return here(v.from()) && (host == "localhost" || here(asked.Unmap()))
}

// Overheard reports whether others on the network can read what the visitor sends.
func (v *visit) Overheard() bool { return v.r.TLS == nil && !v.onMachine() }

const (
	sessionIdle = time.Hour
	maxSessions = 1000
	maxOfOne    = 50 // sessions of one address, so that nobody can end those of others
)

// sessions has the tokens of visitors who have logged in. They are only in memory: neither a file nor the browser has one.
type sessions struct {
	mu   sync.Mutex // guards list
	list map[string]*session
}

// session belongs to one address, because a browser also shows its cookie to other programs on the agent's machine.
type session struct {
	token string
	from  netip.Addr
	used  time.Time
}

// begin returns the ID of a new session.
func (s *sessions) begin(token string, from netip.Addr) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.list == nil {
		s.list = map[string]*session{}
	}
	var oldest, oldestOfOne string
	ofOne := 0
	older := func(id, than string) bool { return than == "" || s.list[id].used.Before(s.list[than].used) }
	for id, one := range s.list {
		if time.Since(one.used) > sessionIdle {
			delete(s.list, id)
			continue
		}
		if older(id, oldest) {
			oldest = id
		}
		if one.from == from {
			ofOne++
			if older(id, oldestOfOne) {
				oldestOfOne = id
			}
		}
	}
	if ofOne >= maxOfOne {
		delete(s.list, oldestOfOne)
	} else if len(s.list) >= maxSessions {
		delete(s.list, oldest)
	}
	id := rand.Text()
	s.list[id] = &session{token, from, time.Now()}
	return id
}

// token returns the token of a session, or "" if there is none. With use, the session lives on from now.
func (s *sessions) token(id string, from netip.Addr, use bool) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	one := s.list[id]
	switch {
	case one == nil || one.from != from:
		return ""
	case time.Since(one.used) > sessionIdle:
		delete(s.list, id)
		return ""
	case use:
		one.used = time.Now()
	}
	return one.token
}

func (s *sessions) end(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.list, id)
}

// scheme returns the scheme by which the request has reached the agent.
func (v *visit) scheme() string {
	if v.r.TLS != nil {
		return "https"
	}
	return "http"
}

// cookieName returns a name for this scheme, port and agent. A browser keeps one cookie of a name for all ports of a host,
// and does not let HTTP replace one that HTTPS has set. The agent is in the name because a proxy may hide the port.
func (v *visit) cookieName() string {
	port := (&url.URL{Host: v.r.Host}).Port()
	agent := crc32.ChecksumIEEE([]byte(v.u.cfg.Node + "." + v.u.cfg.Datacenter))
	return fmt.Sprintf("lictor_session_%s_%s_%08x", v.scheme(), port, agent)
}

// remember sets the cookie for a session. The browser forgets it when it is closed, and sends it only with requests from
// the agent's own pages.
func (v *visit) remember(id string) {
	c := &http.Cookie{Name: v.cookieName(), Value: id, Path: v.u.cfg.Path, HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: v.r.TLS != nil}
	if id == "" {
		c.MaxAge = -1
	}
	http.SetCookie(v.w, c)
}
