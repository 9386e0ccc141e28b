package httpapi

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// This file protects against DNS rebinding. A browser loads a web page from evil.example,
// and then the address of evil.example changes to that of this agent. The browser takes
// both for one site, so the page may send any request to this agent and read the answers.
// Only the name in the Host header shows the attack. Other programs may use names that
// the agent does not know. So only browsers are checked, and no page can make a browser
// look like another program (see fromBrowser).

// Hosts has the names that browsers may use for this agent. They may always use
// addresses, names without a dot, names under reserved domains, and the names in the
// agent's certificate. "*.example.com" stands for every name below example.com. All names
// are in lower case and have no final dot.
type Hosts struct {
	Own     []string // names of the agent and the machine
	Allowed []string // http_config.allowed_hosts; may include the names of proxies in front of the agent
}

// reserved has the domains in which nobody can register a name: those of RFC 6761, 6762
// and 8375, and .internal, which ICANN has reserved. It does not have domains that merely
// do not exist today, such as .svc and .lan.
var reserved = []string{"*.localhost", "*.local", "*.internal", "*.home.arpa", "*.test"}

// checkHost returns an error if a browser uses an unknown name for this agent.
func (a *API) checkHost(r *http.Request) error {
	if !fromBrowser(r.Header) || a.knownHost(r.Host) || a.namedSite(r) {
		return nil
	}
	return failure(http.StatusForbidden,
		"A browser asked for %.100q, which is not known as a name of this agent. If it is one, add it to http_config.allowed_hosts in the agent's configuration; the agent's address works without", r.Host)
}

// fromBrowser returns whether a browser may have sent these headers. Over plain HTTP,
// browsers send no Sec-Fetch-Site header to a name other than localhost, and a page can
// set or remove most other headers. But it cannot remove Accept-Language. Node.js sends
// that header too. It is recognized by a Sec-Fetch-Mode header without Sec-Fetch-Site,
// which no page can send.
func fromBrowser(h http.Header) bool {
	_, language := h["Accept-Language"]
	return language && (len(h["Sec-Fetch-Mode"]) == 0 || len(h["Sec-Fetch-Site"]) > 0)
}

func (a *API) knownHost(hostport string) bool {
	name, ok := hostName(hostport)
	if !ok {
		return false
	}
	if _, err := netip.ParseAddr(name); err == nil || !strings.Contains(name, ".") {
		return true
	}
	return matchHost(reserved, name) || matchHost(a.cfg.Hosts.Own, name) || matchHost(a.cfg.Hosts.Allowed, name) ||
		a.cfg.TLS != nil && a.cfg.TLS.HasName(name)
}

// hostName returns the name in a Host header, in lower case and without a final dot.
func hostName(hostport string) (name string, ok bool) {
	u, err := url.Parse("http://" + hostport)
	if err != nil || u.Host != hostport || hostport == "" {
		return "", false
	}
	return strings.ToLower(strings.TrimSuffix(u.Hostname(), ".")), true
}

func matchHost(patterns []string, name string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool {
		parent, below := strings.CutPrefix(p, "*")
		return p == name || below && strings.HasSuffix(name, parent)
	})
}

var errOtherSite = failure(http.StatusForbidden, "Request was made by another web site")

// otherSite returns whether a browser sent the request for a web page of another site.
// Without this check, any page that an operator opens could make the agent on the same
// machine leave the cluster.
func (a *API) otherSite(r *http.Request) bool {
	if site := r.Header.Get("Sec-Fetch-Site"); site == "cross-site" || site == "same-site" {
		return true
	}
	origin := r.Header.Get("Origin")
	if origin == "" {
		return false
	}
	u, err := url.Parse(origin)
	if err != nil || u.Host == "" {
		return true // this includes "null"
	}
	if u.Host == r.Host {
		return false
	}
	// A proxy may have replaced the original name in Host by the agent's address.
	name, ok := hostName(u.Host)
	return !ok || !matchHost(a.cfg.Hosts.Allowed, name)
}

// responseHeader returns a value of http_config.response_headers, or "".
func (a *API) responseHeader(name string) string {
	for k, v := range a.cfg.ResponseHeaders {
		if strings.EqualFold(k, name) {
			return strings.TrimSpace(v)
		}
	}
	return ""
}

// namedSite returns whether a request to the API is from a page of the site that response_headers allows by its
// name (CORS). No page can choose its Origin, but each can have "null".
func (a *API) namedSite(r *http.Request) bool {
	origin := r.Header.Get("Origin")
	return strings.Contains(origin, "://") && strings.EqualFold(origin, a.responseHeader("Access-Control-Allow-Origin")) && forAPI(r)
}

// siteMayWrite returns whether response_headers tells a page of another site that it may send this write to the API.
// Browsers send POST without asking, so it needs no mention for a named site. "*" alone is no permission to write.
func (a *API) siteMayWrite(r *http.Request) bool {
	listed := slices.ContainsFunc(strings.Split(a.responseHeader("Access-Control-Allow-Methods"), ","), func(method string) bool {
		method = strings.TrimSpace(method)
		return method == r.Method || method == "*"
	})
	if a.namedSite(r) {
		return listed || r.Method == http.MethodPost
	}
	return listed && a.responseHeader("Access-Control-Allow-Origin") == "*" && forAPI(r)
}

// forAPI returns whether a request is for the API, and not for the web pages, which act for whoever is logged in.
func forAPI(r *http.Request) bool { return strings.HasPrefix(strings.TrimLeft(r.URL.Path, "/"), "v1/") }
