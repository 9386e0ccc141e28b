package data

import (
	"net/http"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// This file has the routes under /v1/internal/ui, which sum up the catalog for web pages. The pages themselves are in package ui.

// UINodes serves GET /v1/internal/ui/nodes.
func (a *API) UINodes(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.PlainRead, wire.MethodInternalNodeDump, r.DatacenterRequest())
}

// UINode serves GET /v1/internal/ui/node/NODE.
func (a *API) UINode(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.PlainRead, wire.MethodInternalNodeInfo, nodeRequest(r))
}

// UIServices serves GET /v1/internal/ui/services.
func (a *API) UIServices(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.PlainRead, wire.MethodInternalServiceDump, &wire.ServiceDumpRequest{Datacenter: r.DC(), Source: r.Near()})
}

// UICatalogOverview serves GET /v1/internal/ui/catalog-overview.
func (a *API) UICatalogOverview(w http.ResponseWriter, r *handler.Request) error {
	return a.Servers.Answer(w, r, handler.PlainRead, wire.MethodInternalCatalogOverview, r.DatacenterRequest())
}
