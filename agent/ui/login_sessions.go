package ui

import (
	"crypto/rand"
	"fmt"
	"hash/crc32"
	"net/http"
	"net/netip"
	"net/url"
	"sync"
	"time"
)

// This file has the login sessions of visitors, and their cookies.

const (
	sessionIdle        = time.Hour
	maxSessions        = 1000
	maxSessionsPerAddr = 50 // sessions per address, so that one visitor cannot evict the sessions of others
)

// sessions holds the tokens of visitors who have logged in. The tokens are only in memory, and never in a file or in the browser.
type sessions struct {
	mu   sync.Mutex // guards list
	list map[string]*session
}

// session is the login of a visitor. It is bound to the visitor's IP address, because a browser also sends the cookie to
// other programs on the agent's machine.
type session struct {
	token string
	from  netip.Addr
	used  time.Time
}

// begin creates a session and returns its ID. It removes expired sessions and, if a limit is reached, the least recently used one.
func (s *sessions) begin(token string, from netip.Addr) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.list == nil {
		s.list = map[string]*session{}
	}
	var oldest, oldestFromAddr string
	fromAddr := 0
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
			fromAddr++
			if older(id, oldestFromAddr) {
				oldestFromAddr = id
			}
		}
	}
	if fromAddr >= maxSessionsPerAddr {
		delete(s.list, oldestFromAddr)
	} else if len(s.list) >= maxSessions {
		delete(s.list, oldest)
	}
	id := rand.Text()
	s.list[id] = &session{token, from, time.Now()}
	return id
}

// token returns the token of a session, or "" if the session is unknown, has expired, or belongs to another address. If extend
// is set, the session's idle time starts again.
func (s *sessions) token(id string, from netip.Addr, extend bool) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	one := s.list[id]
	switch {
	case one == nil || one.from != from:
		return ""
	case time.Since(one.used) > sessionIdle:
		delete(s.list, id)
		return ""
	case extend:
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

// cookieName returns the name of the session cookie, which is unique to the scheme, the port and the agent. A browser
// shares a cookie between all ports of a host, and does not let HTTP replace a cookie that HTTPS has set. The agent is part
// of the name because a proxy may hide the port.
func (v *visit) cookieName() string {
	port := (&url.URL{Host: v.r.Host}).Port()
	agent := crc32.ChecksumIEEE([]byte(v.u.cfg.Node + "." + v.u.cfg.Datacenter))
	return fmt.Sprintf("lictor_session_%s_%s_%08x", v.scheme(), port, agent)
}

// cookie returns a cookie for the pages. The browser forgets it when it is closed, and sends it only with requests from
// the same site.
func (v *visit) cookie(name, value string) *http.Cookie {
	return &http.Cookie{Name: name, Value: value, Path: v.u.cfg.Path,
		HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: v.r.TLS != nil}
}

// setSessionCookie sets the session cookie to id, or deletes the cookie if id is "".
func (v *visit) setSessionCookie(id string) {
	c := v.cookie(v.cookieName(), id)
	if id == "" {
		c.MaxAge = -1
	}
	http.SetCookie(v.w, c)
}
