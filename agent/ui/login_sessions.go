package ui

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"hash/crc32"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"lictor/internal/limit"
)

// This file has the login sessions of visitors, and their cookies.

const (
	maxSessions = 1000
	// abandonedAfter is how long a session must be unused before it is the first to make room for a new one.
	abandonedAfter = time.Hour
)

// sessions holds the tokens of visitors who have logged in. The tokens are only in memory, and never in a file or in the browser.
type sessions struct {
	onLimit limit.Reporter

	mu   sync.Mutex // guards byID
	byID map[string]*session
}

// session is the login of a visitor. It is bound to the address of the login (see acceptsSource), because a browser also sends the
// cookie to other programs on the agent's machine.
type session struct {
	token    string
	from     source
	lastUsed time.Time
}

// acceptsSource reports whether a request may use the session. The request must come from the address of the login, unless both have
// come through a proxy.
func (s *session) acceptsSource(from source) bool {
	return s.from.addr == from.addr || s.from.binding() == from.binding()
}

// owner tells the sessions of different visitors apart: by their address or, behind a proxy, by their token.
func (s *session) owner() string {
	if s.from.proxied {
		return s.token
	}
	return s.from.addr.String()
}

// begin creates a session and returns its ID. It keeps at most maxSessions.
func (s *sessions) begin(token string, from source) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byID == nil {
		s.byID = map[string]*session{}
	}
	if len(s.byID) >= maxSessions {
		s.evictLocked()
	}
	id := rand.Text()
	s.byID[id] = &session{strings.Clone(token), from, time.Now()} // token may be a part of a large form
	return id
}

// evictLocked removes the least recently used session if it is abandoned, and otherwise that of the owner who has the most. So a visitor
// who logs in again and again does not end the sessions that others use.
func (s *sessions) evictLocked() {
	byLastUse := func(a, b string) int { return s.byID[a].lastUsed.Compare(s.byID[b].lastUsed) }
	if oldest := slices.MinFunc(slices.Collect(maps.Keys(s.byID)), byLastUse); time.Since(s.byID[oldest].lastUsed) > abandonedAfter {
		delete(s.byID, oldest)
		return
	}
	s.onLimit.Refused(limit.UILogins, nil)
	byOwner := map[string][]string{}
	for id, login := range s.byID {
		owner := login.owner()
		byOwner[owner] = append(byOwner[owner], id)
	}
	largestGroup := slices.MaxFunc(slices.Collect(maps.Values(byOwner)), func(a, b []string) int { return cmp.Compare(len(a), len(b)) })
	delete(s.byID, slices.MinFunc(largestGroup, byLastUse))
}

// token returns the token of a session, or "" if the session is unknown, or is bound to another source.
func (s *sessions) token(id string, from source) (token string, otherSource bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	login := s.byID[id]
	switch {
	case login == nil:
		return "", false
	case !login.acceptsSource(from):
		return "", true
	}
	login.lastUsed = time.Now()
	return login.token, false
}

func (s *sessions) end(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byID, id)
}

// resumeSession finds the session of the visitor's cookie, or the reason why the visitor's login is not valid here.
func (v *visit) resumeSession() {
	otherSource := false
	if c, err := v.r.Cookie(v.cookieName()); err == nil {
		v.sessionID = c.Value
		v.loginToken, otherSource = v.u.sessions.token(v.sessionID, v.from)
	}
	switch {
	case v.LoggedIn():
	case otherSource:
		v.LostLogin = "You logged in from a different address, and a login is valid only from that address. " +
			"A load balancer with several addresses must add the X-Forwarded-For header."
	case v.sessionID != "":
		v.LostLogin, v.loginEnded = "You have been logged out.", true
	case slices.ContainsFunc(v.r.Cookies(), v.isLoginAtOtherAgent):
		v.LostLogin = "You logged in on a different agent, and a login is valid only on that agent. " +
			"If there is a load balancer, it must send each user to the same agent (sticky sessions)."
	}
}

// isLoginAtOtherAgent reports whether c is the session cookie of another agent that the browser has reached at the same scheme and port.
func (v *visit) isLoginAtOtherAgent(c *http.Cookie) bool {
	isSession := strings.HasPrefix(c.Name, v.cookiePrefix()) && !strings.HasSuffix(c.Name, browserCookieSuffix)
	return isSession && c.Name != v.cookieName()
}

// cookieName returns the name of the session cookie, which is unique to the scheme, the port and the agent. A browser
// shares a cookie between all ports of a host, and does not let HTTP replace a cookie that HTTPS has set. The agent is part
// of the name because a proxy may hide the port.
func (v *visit) cookieName() string {
	agent := crc32.ChecksumIEEE([]byte(v.u.cfg.Node + "." + v.u.cfg.Datacenter))
	return fmt.Sprintf("%s%08x", v.cookiePrefix(), agent)
}

// cookiePrefix returns the part of cookieName that is the same for all agents behind a load balancer.
func (v *visit) cookiePrefix() string {
	return fmt.Sprintf("lictor_session_%s_%s_", v.scheme(), (&url.URL{Host: v.r.Host}).Port())
}

// cookie returns a cookie for the pages. The browser forgets it when it is closed, and sends it only with requests from
// the same site.
func (v *visit) cookie(name, value string) *http.Cookie {
	return &http.Cookie{Name: name, Value: value, Path: v.u.cfg.Path,
		HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: v.scheme() == "https"}
}

// expiredCookie returns what makes the browser delete a cookie.
func (v *visit) expiredCookie(name string) *http.Cookie {
	c := v.cookie(name, "")
	c.MaxAge = -1
	return c
}
