package ui

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// This file tells where a request comes from. What its visitor may do is up to the HTTP API alone.
//
// Any program can send the headers of a proxy, so these headers never give a right. They only affect the sender's own login, and the
// text of a page.

// source is where a request comes from.
type source struct {
	addr    netip.Addr // of the connection; the zero Addr for a unix socket
	proxied bool       // the request has one of proxyHeaders
}

// proxyHeaders are the headers that proxies add to a request.
var proxyHeaders = []string{"Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-Ip"}

func sourceOf(r *http.Request) source {
	hasHeader := func(name string) bool { return len(r.Header[name]) > 0 }
	return source{addr: addrOf(r.RemoteAddr), proxied: slices.ContainsFunc(proxyHeaders, hasHeader)}
}

func addrOf(hostport string) netip.Addr {
	a, _ := netip.ParseAddrPort(hostport)
	return a.Addr().Unmap().WithZone("")
}

// binding returns what must stay the same between the requests of one visitor: the address of a direct visitor, or a constant for all
// proxies. The address of a proxy says nothing about the visitor, and a load balancer may have several.
func (s source) binding() string {
	if s.proxied {
		return "proxy"
	}
	return s.addr.String()
}

// standing describes what, besides a token, the API may base the visitor's rights on. The pages never decide by it: see browserFormToken.
func (v *visit) standing() string {
	hasClientCertificate := v.r.TLS != nil && len(v.r.TLS.PeerCertificates) > 0
	isListed := slices.ContainsFunc(v.u.cfg.AllowWriteFrom, func(p netip.Prefix) bool { return p.Contains(v.from.addr) })
	return fmt.Sprint(v.connectsLocally(), hasClientCertificate, isListed)
}

// connectsLocally reports whether the connection comes from a browser or a proxy on the agent's machine.
func (v *visit) connectsLocally() bool {
	_, isUnixSocket := v.r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
	return isUnixSocket || v.isLocal(v.from.addr)
}

// isLocal reports whether addr is a loopback address, or the address at which the request has reached the agent.
func (v *visit) isLocal(addr netip.Addr) bool {
	local, known := v.r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	isListener := known && addr.IsValid() && addr == addrOf(local.String())
	return addr.IsLoopback() || isListener
}

// browserIsLocal reports whether the visitor's browser runs on the agent's machine. The source address is not enough, because a
// local proxy may forward a remote request. Such a request has a proxy header, or a Host that is neither localhost nor a
// local IP address.
func (v *visit) browserIsLocal() bool {
	host := (&url.URL{Host: v.r.Host}).Hostname()
	hostAddr, _ := netip.ParseAddr(host)
	hostIsLocal := host == "localhost" || v.isLocal(hostAddr.Unmap())
	return !v.from.proxied && v.isLocal(v.from.addr) && hostIsLocal
}

// SendsPlaintext reports whether the visitor's requests cross the network in plaintext, before a proxy or after it.
func (v *visit) SendsPlaintext() bool {
	leavesBrowserPlain := v.scheme() == "http" && !v.browserIsLocal()
	reachesAgentPlain := v.r.TLS == nil && !v.connectsLocally()
	return leavesBrowserPlain || reachesAgentPlain
}

// scheme returns the scheme that the browser uses: "http" or "https".
func (v *visit) scheme() string {
	if scheme := forwardedScheme(v.r.Header); scheme == "http" || scheme == "https" {
		return scheme
	}
	if v.r.TLS != nil {
		return "https"
	}
	return "http"
}

// forwardedScheme returns the scheme that the proxy next to the browser has reported in X-Forwarded-Proto or in Forwarded (RFC 7239), or
// "" if there is none.
func forwardedScheme(h http.Header) string {
	firstEntry := func(name string) string {
		first, _, _ := strings.Cut(h.Get(name), ",")
		return strings.ToLower(strings.TrimSpace(first))
	}
	if scheme := firstEntry("X-Forwarded-Proto"); scheme != "" {
		return scheme
	}
	for pair := range strings.SplitSeq(firstEntry("Forwarded"), ";") {
		if scheme, ok := strings.CutPrefix(strings.TrimSpace(pair), "proto="); ok {
			return strings.Trim(scheme, `"`)
		}
	}
	return ""
}
