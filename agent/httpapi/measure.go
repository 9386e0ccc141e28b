package httpapi

import (
	"net/http"
	"strings"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/httpapi/handler"
)

// counterNames maps the routes that have counters of their own to the last part of the metric names that Consul documents.
var counterNames = map[string]string{
	"/v1/catalog/register":    "catalog_register",
	"/v1/catalog/deregister":  "catalog_deregister",
	"/v1/catalog/datacenters": "catalog_datacenters",
	"/v1/catalog/nodes":       "catalog_nodes",
	"/v1/catalog/services":    "catalog_services",
	catalogServicePath:        "catalog_service_nodes",
	catalogConnectPath:        "catalog_service_nodes",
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

// measure records the metrics of a request that has been answered. err is the error of the answer, or nil.
func (a *API) measure(row *compiledRoute, method string, begun time.Time, err error) {
	metrics.MeasureSinceWithLabels([]string{"api", "http"}, begun, row.metricLabels[method])
	name := counterNames[row.path]
	if name == "" {
		return
	}
	node := []metrics.Label{{Name: "node", Value: a.cfg.Data.Node}}
	metrics.IncrCounterWithLabels([]string{"client", "api", name}, 1, node)
	switch {
	case err == nil:
		metrics.IncrCounterWithLabels([]string{"client", "api", "success", name}, 1, node)
	case handler.StatusOf(err) >= http.StatusInternalServerError:
		metrics.IncrCounterWithLabels([]string{"client", "rpc", "error", name}, 1, node)
	}
}
