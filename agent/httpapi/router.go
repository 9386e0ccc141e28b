package httpapi

import (
	"slices"
	"strings"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/httpapi/handler"
	"lictor/internal/limit"
)

// compiledRoute is a route with the settings that follow from it.
type compiledRoute struct {
	route
	forHandler   handler.Route
	allow        []string                   // value of the Allow header
	stream       bool                       // the answer is an endless stream
	metricLabels map[string][]metrics.Label // labels of its metrics, by method
}

func (a *API) compile(r route) *compiledRoute {
	c := &compiledRoute{
		route: r, allow: []string{allow(r)}, metricLabels: r.labels(),
		forHandler: handler.Route{Path: r.path, MaxBody: a.cfg.MaxBodyBytes, Setting: limit.BodySize},
	}
	h := &c.forHandler
	switch r.path {
	case kvPath:
		h.Body, h.MaxBody, h.Setting = handler.ValueBody, a.cfg.Data.KVMaxValueSize, limit.ValueSize
	case txnPath:
		h.MaxBody, h.Setting = a.cfg.Data.TxnMaxReqLen, limit.TxnSize
	case snapshotPath:
		h.MaxBody = -1 // the body is forwarded and not kept
	case monitorPath, metricsStreamPath:
		c.stream = true
	}
	switch r.path {
	case checkUpdatePath, catalogRegisterPath, txnPath: // the configured limit applies only after long outputs are shortened
		h.MaxAfterCut, h.MaxBody = h.MaxBody, max(h.MaxBody, maxReportBytes)
	}
	return c
}

const (
	unknownEndpoint = "Invalid URL path: not a recognized HTTP API endpoint\n"
	unknownPath     = "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n"
	rootText        = "This is a Lictor agent. Its HTTP API paths begin with /v1/.\n"
)

// meshPrefixes begin the paths of Consul's service mesh and cluster peering. Such a path gets noMeshEndpoint unless it has a route.
var meshPrefixes = []string{
	"/v1/agent/connect/", "/v1/connect/", "/v1/discovery-chain/", "/v1/peering/", "/v1/internal/federation-state",
	"/v1/internal/service-virtual-ip", "/v1/internal/ui/service-topology/", "/v1/internal/ui/exported-services",
	"/v1/internal/ui/metrics-proxy/",
}

const noMeshEndpoint = "Invalid URL path: Lictor has no service mesh and no cluster peering\n"

func isMeshPath(path string) bool {
	return slices.ContainsFunc(meshPrefixes, func(prefix string) bool { return strings.HasPrefix(path, prefix) })
}

// router finds the route for a decoded path. Unlike http.ServeMux, it does not clean the path: /v1/kv/a/../b names the key "a/../b".
// Paths with a doubled or a missing slash are redirected before they are routed (redirect.go).
type router struct {
	exact  map[string]*compiledRoute
	prefix map[string]*compiledRoute // by path; the longest match wins
	depth  int                       // number of slashes in the longest prefix
}

func (a *API) newRouter() *router {
	rt := &router{exact: map[string]*compiledRoute{}, prefix: map[string]*compiledRoute{}}
	for _, r := range a.table() {
		if strings.HasSuffix(r.path, "/") {
			rt.prefix[r.path] = a.compile(r)
			rt.depth = max(rt.depth, strings.Count(r.path, "/"))
		} else {
			rt.exact[r.path] = a.compile(r)
		}
	}
	return rt
}

// find returns the route with exactly this path, or else the route with the longest prefix of the path, or nil.
func (rt *router) find(path string) *compiledRoute {
	if row := rt.exact[path]; row != nil {
		return row
	}
	var found *compiledRoute
	end := 0
	for range rt.depth {
		i := strings.IndexByte(path[end:], '/')
		if i < 0 {
			break
		}
		end += i + 1
		if row := rt.prefix[path[:end]]; row != nil {
			found = row
		}
	}
	return found
}

const debugPath = "/debug/pprof/"

// isProfile reports whether a path belongs to /debug/pprof, and enable_debug is on.
func (a *API) isProfile(path string) bool {
	return a.debug.Load() && strings.HasPrefix(path, debugPath)
}
