package httpapi

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"lictor/agent/httpapi/handler"
)

// This file protects against requests that a foreign web page makes a browser send: DNS rebinding and cross-site requests.
//
// In DNS rebinding, a browser loads a web page from evil.example, and then the address of evil.example changes to the address of
// this agent. The browser treats both as one site, so the page may send any request to this agent and read the answers. Only the
// name in the Host header reveals the attack. Other programs may use names that the agent does not know. So only browsers are
// checked, and no page can make a browser look like another program (see fromBrowser).

// Hosts has the names that browsers may use for this agent. Browsers may always use
// addresses, names without a dot, names under reserved domains, and the names in the
// agent's certificate. "*.example.com" stands for every name below example.com. All names
// are in lower case and have no final dot.
type Hosts struct {
	Own     []string // names of the agent and the machine
	Allowed []string // http_config.allowed_hosts; may include the names of proxies in front of the agent
}

// SetAllowedHosts replaces Hosts.Allowed for new requests.
func (a *API) SetAllowedHosts(names []string) { a.allowed.Store(&names) }

func (a *API) allowedHosts() []string { return *a.allowed.Load() }

// reservedDomains has the domains in which nobody can register a name: those of RFC 6761, 6762
// and 8375, and .internal, which ICANN has reserved. It does not have domains that merely
// do not exist today, such as .svc and .lan.
var reservedDomains = []string{"*.localhost", "*.local", "*.internal", "*.home.arpa", "*.test"}

// checkHost returns an error if a browser uses an unknown name for this agent.
func (a *API) checkHost(r *http.Request) error {
	if !fromBrowser(r.Header) || a.knownHost(r.Host) || a.isCORSOrigin(r) {
		return nil
	}
	return handler.Errorf(http.StatusForbidden,
		"A browser asked for %.100q, which is not a known name for this agent. "+
			"If the name is correct, add it to http_config.allowed_hosts and reload the agent; its IP address always works", r.Host)
}

// fromBrowser reports whether a browser may have sent these headers. The sign is Accept-Language, which a page cannot remove.
// Sec-Fetch-Site would not do: over plain HTTP, browsers send it only to localhost.
//
// Node.js sends Accept-Language too. It also sends Sec-Fetch-Mode without Sec-Fetch-Site, which no page can imitate.
func fromBrowser(h http.Header) bool {
	_, hasLanguage := h["Accept-Language"]
	looksLikeNodeJS := len(h["Sec-Fetch-Mode"]) > 0 && len(h["Sec-Fetch-Site"]) == 0
	return hasLanguage && !looksLikeNodeJS
}

// knownHost reports whether browsers may use a name for this agent: see Hosts.
func (a *API) knownHost(hostport string) bool {
	name, ok := hostName(hostport)
	if !ok {
		return false
	}
	if _, err := netip.ParseAddr(name); err == nil || !strings.Contains(name, ".") {
		return true
	}
	if matchHost(reservedDomains, name) || matchHost(a.cfg.Hosts.Own, name) || matchHost(a.allowedHosts(), name) {
		return true
	}
	return a.cfg.TLS != nil && a.cfg.TLS.HasName(name)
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
		parent, isWildcard := strings.CutPrefix(p, "*")
		matchesWildcard := isWildcard && strings.HasSuffix(name, parent)
		return p == name || matchesWildcard
	})
}

var errOtherSite = handler.Errorf(http.StatusForbidden, "Request was made by another web site")

// errFormOfOtherSite is errOtherSite for a visitor of the web pages.
var errFormOfOtherSite = handler.Errorf(http.StatusForbidden, "%s. If that site is a proxy in front of this agent, "+
	"make it forward the Host header, or add its name to http_config.allowed_hosts", errOtherSite)

// isCrossSite returns whether a browser may have sent the request for a web page of another site.
// Without this check, any page that an operator opens could make the agent on the same
// machine leave the cluster.
func (a *API) isCrossSite(r *http.Request) bool {
	site := r.Header.Get("Sec-Fetch-Site")
	if site == "cross-site" || site == "same-site" {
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
	return !a.originIsProxy(r, u)
}

// originIsProxy decides about a request whose Origin differs from its Host. It reports whether the origin counts as a proxy in front of
// this agent, and not as another site. A proxy may replace Host by the agent's address, or remove the port, but leaves Origin unchanged.
func (a *API) originIsProxy(r *http.Request, origin *url.URL) bool {
	originName, _ := hostName(origin.Host)
	switch {
	case !a.knownHost(origin.Host): // the site may use DNS rebinding, which checkHost cannot see if Host was replaced
		return false
	case r.Header.Get("Sec-Fetch-Site") == "same-origin": // the browser has sent the request to the origin itself
		return true
	case r.Method == http.MethodPost && a.isPage(r.URL.Path):
		// The pages also check the CSRF token of the form, so any sign of a proxy is enough.
		onlyPortRemoved := r.Host == strings.TrimSuffix(origin.Host, ":"+origin.Port())
		return onlyPortRemoved || r.Header.Get("X-Forwarded-Host") == origin.Host || matchHost(a.allowedHosts(), originName)
	}
	return a.isListedProxy(r, originName)
}

// isListedProxy reports whether allowed_hosts identifies origin, the name in the Origin header, as a proxy in front of this agent. It is
// needed over plain HTTP, where browsers send no Sec-Fetch-Site. The list must have the exact name, because "*.example.com" matches
// other sites too. The site in Access-Control-Allow-Origin never counts as a proxy.
func (a *API) isListedProxy(r *http.Request, origin string) bool {
	if !slices.Contains(a.allowedHosts(), origin) || a.isCORSOrigin(r) {
		return false
	}
	requestedHost, _ := hostName(r.Host)
	onlyPortRemoved := r.Host == origin
	// If Host is another name in allowed_hosts, the browser has used that name, and origin is the name of another site.
	return onlyPortRemoved || !slices.Contains(a.allowedHosts(), requestedHost)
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

// isCORSOrigin reports whether a request to the API comes from the site that Access-Control-Allow-Origin in response_headers
// names. A page cannot choose its Origin, but any page can have the Origin "null".
func (a *API) isCORSOrigin(r *http.Request) bool {
	origin := r.Header.Get("Origin")
	return strings.Contains(origin, "://") && strings.EqualFold(origin, a.responseHeader("Access-Control-Allow-Origin")) && forAPI(r)
}

// siteMayWrite reports whether the CORS headers in response_headers allow a page of another site to send this write to the API.
// Browsers send POST without a preflight request, so only this check stops a POST from a site that may only read.
func (a *API) siteMayWrite(r *http.Request) bool {
	listed := slices.ContainsFunc(strings.Split(a.responseHeader("Access-Control-Allow-Methods"), ","), func(method string) bool {
		method = strings.TrimSpace(method)
		return method == r.Method || method == "*"
	})
	everySite := a.responseHeader("Access-Control-Allow-Origin") == "*" && forAPI(r)
	siteAllowed := everySite || a.isCORSOrigin(r)
	return listed && siteAllowed
}

// forAPI returns whether a request is for the API, and not for the web pages, which act for whoever is logged in.
func forAPI(r *http.Request) bool { return strings.HasPrefix(strings.TrimLeft(r.URL.Path, "/"), "v1/") }
