package httpapi

import (
	"net/http"
	"strings"
	"time"

	"github.com/hashicorp/go-metrics"
)

// counted has the routes whose requests are also counted by themselves, with the ends of the names
// that Consul documents.
var counted = map[string]string{
	"/v1/catalog/register":    "catalog_register",
	"/v1/catalog/deregister":  "catalog_deregister",
	"/v1/catalog/datacenters": "catalog_datacenters",
	"/v1/catalog/nodes":       "catalog_nodes",
	"/v1/catalog/services":    "catalog_services",
	catalogServicePath:        "catalog_service_nodes",
	catalogNodePath:           "catalog_node_services",
	catalogNodeServicesPath:   "catalog_node_service_list",
}

// labels returns the labels of a route's metrics, by method. The path has no names of keys or
// services: "/v1/kv/" becomes v1_kv_.
func (r route) labels() map[string][]metrics.Label {
	all := map[string][]metrics.Label{}
	for _, m := range r.methods {
		all[m] = []metrics.Label{{Name: "method", Value: m}, {Name: "path", Value: strings.ReplaceAll(r.path[1:], "/", "_")}}
	}
	return all
}

// measure reports a request that began at a time and has been answered. err is the error that it was
// answered with, or nil.
func (a *API) measure(row *compiled, method string, begun time.Time, err error) {
	metrics.MeasureSinceWithLabels([]string{"api", "http"}, begun, row.measured[method])
	name := counted[row.path]
	if name == "" {
		return
	}
	node := []metrics.Label{{Name: "node", Value: a.cfg.Data.Node}}
	metrics.IncrCounterWithLabels([]string{"client", "api", name}, 1, node)
	switch {
	case err == nil:
		metrics.IncrCounterWithLabels([]string{"client", "api", "success", name}, 1, node)
	case statusOf(err) >= http.StatusInternalServerError:
		metrics.IncrCounterWithLabels([]string{"client", "rpc", "error", name}, 1, node)
	}
}
