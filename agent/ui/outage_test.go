package ui

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// catalogPages has each live page that shows the catalog.
var catalogPages = []string{"", "services", "services/web", "nodes", "nodes/c1", "cluster"}

const (
	holdTimeout   = 7 * time.Second // how long a read waits for a leader
	diagnosisTime = 2 * time.Second
)

// leaderless is the API of an agent whose servers have no leader.
type leaderless struct {
	*api
	hasServer   bool // a server answers stale reads
	checksToken bool // the agent can check the visitor's token
}

func (l leaderless) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path == failingPath:
		time.Sleep(diagnosisTime)
	case r.URL.Path == "/v1/catalog/datacenters", r.URL.Path == membersPath && l.checksToken:
	case r.URL.Query().Has("stale") && l.hasServer:
		w.Header().Set("X-Consul-LastContact", "300000")
	default:
		select {
		case <-r.Context().Done():
		case <-time.After(holdTimeout):
		}
		http.Error(w, "No cluster leader", http.StatusInternalServerError)
		return
	}
	if r.URL.Path == failingPath && l.hasServer {
		w.Header().Set("X-Consul-LastContact", "300000")
	}
	l.api.ServeHTTP(w, r)
}

func TestPagesDuringAnOutage(t *testing.T) {
	const problems = `"Unanswered":true,"Problems":[{"Kind":"no-leader","Text":"Two servers are down.","StopsWrites":true}]`
	const stale, onlyGossip, unknown = "5 min ago", "only what gossip knows", "is unknown."
	for name, c := range map[string]struct {
		api             leaderless
		diagnosis       string
		services, nodes string // what the pages of each say
		limit           time.Duration
	}{
		"a server answers":   {leaderless{nil, true, true}, problems, stale, stale, 0},
		"no server answers":  {leaderless{nil, false, true}, problems + `,"CatalogNotRead":true`, unknown, onlyGossip, 0},
		"the last one hangs": {leaderless{nil, false, true}, problems, unknown, onlyGossip, staleReadTimeout},
		"unknown token":      {leaderless{nil, false, false}, problems + `,"CatalogNotRead":true`, unknown, unknown, membersTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u, a := pagesOf(t, twoDatacenters())
				c.api.api, u.cfg.API = a, &c.api
				a.answers["GET "+failingPath] = "{" + c.diagnosis + "}"
				a.answers["GET "+membersPath] = `[{"Name":"c1","Addr":"192.0.2.2","Status":4}]`
				for _, page := range catalogPages {
					start := time.Now()
					w := ask(u, near, "GET", page, nil, nil)
					if took := time.Since(start); took > diagnosisTime+c.limit {
						t.Errorf("/ui/%s takes %s", page, took)
					}
					wants(t, w, "Two servers are down.")
					lacks(t, w, "is healthy", "are healthy", "No services", "You do not have permission", "There is no")
					if !c.api.hasServer {
						lacks(t, w, "no sessions", "no services")
					}
					switch {
					case page == "" && c.api.hasServer:
						wants(t, w, stale)
					case strings.HasPrefix(page, "services"):
						wants(t, w, c.services)
					case page != "":
						wants(t, w, c.nodes)
					}
					if page != "" && w.Code == http.StatusOK {
						wants(t, w, `<a href="/ui/">See the diagnosis`)
					}
					if c.api.checksToken && !strings.HasPrefix(page, "services") {
						wants(t, w, "the agent is not responding")
					}
				}
				// An outdated catalog does not prove that something is missing.
				a.answers["GET /v1/health/service/new"] = "[]"
				wants(t, ask(u, near, "GET", "services/new", nil, nil), unknown)
				wants(t, ask(u, near, "GET", "nodes/new", nil, nil), unknown)
			})
		})
	}
}

// The leader may fail after the diagnosis.
func TestARenderWaitsForTheServersOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u, a := pagesOf(t, twoDatacenters())
		for _, page := range append(catalogPages, "?dc=dc2") {
			for answered := range 4 {
				left := answered
				u.cfg.API = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if left--; left >= 0 {
						a.ServeHTTP(w, r)
					} else if r.URL.Path == failingPath {
						time.Sleep(holdTimeout)
						http.Error(w, "No cluster leader", http.StatusInternalServerError)
					} else {
						leaderless{api: a, checksToken: true}.ServeHTTP(w, r)
					}
				})
				start := time.Now()
				ask(u, near, "GET", page, nil, nil)
				if took := time.Since(start); took >= 2*holdTimeout {
					t.Errorf("/ui/%s takes %s if the leader fails after %d requests", page, took, answered)
				}
			}
		}
	})
}

// Without permission, the answers of the API are empty. That must not look like an empty cluster.
func TestHiddenIsNotMissing(t *testing.T) {
	u, a := pagesOf(t, small())
	for path, text := range map[string]string{"internal/ui/services": "[]", "health/service/web": "[]", "internal/ui/nodes": "[]",
		"internal/ui/node/c1": `{"Node":"c1"}`, "session/node/c1": "[]", "operator/autopilot/health": "{}"} {
		a.answers["GET /v1/"+path] = text
	}
	for _, c := range []struct{ page, empty, hidden string }{
		{"services", "No services are registered yet.", "no services that you have permission to view"},
		{"services/web", "There is no service &#34;web&#34;.", "or you do not have permission to view it"},
		{"nodes", "There are no nodes.", "no nodes that you have permission to view"},
		{"nodes/none", "There is no node &#34;none&#34;.", "or you do not have permission to view it"},
		{"nodes/c1", "No services are registered on this node.", "no services that you have permission to view"},
		{"nodes/c1", "This node has no sessions.", "no sessions that you have permission to view"},
		{"cluster", "There are none.", "none that you have permission to view"},
	} {
		u.cfg.NoACLs, a.filtered = true, false
		wants(t, ask(u, near, "GET", c.page, nil, nil), c.empty)
		u.cfg.NoACLs = false
		for _, a.filtered = range []bool{true, false} { // Consul servers do not tell a caller without a token
			w := ask(u, near, "GET", c.page, nil, nil)
			wants(t, w, c.hidden)
			lacks(t, w, c.empty)
		}
	}
}
