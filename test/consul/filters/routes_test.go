package filters_test

import (
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"lictor/test/consul"
	"lictor/test/harness"
)

// route is a route of the HTTP API that answers with a list or a map.
type route struct {
	path       string
	within     string   // the field of the answer that has the elements; "" for the answer itself
	id         string   // the selectors that identify an element of a list
	documented []string // the selectors in Consul's documentation

	summarizes string // the route with the elements that the filter sees, if the answer has only the names of their services
	guard      string // an expression that goes before each filter, to keep elements from it
	since      string // the first release of Consul that filters here
	cached     bool   // an agent can answer from its cache or from a stream
	empty      bool   // there is nothing to filter
}

// The selectors in the documentation of Consul 1.22. The keys "v" and "wan" stand for any key.
var (
	ofNodes  = strings.Fields("Address Datacenter ID Node TaggedAddresses TaggedAddresses.wan")
	ofMeta   = strings.Fields("Meta Meta.v")
	ofChecks = strings.Fields("CheckID Name Node Notes Output ServiceID ServiceName ServiceTags Status")

	ofServices = slices.Concat(ofMeta,
		strings.Fields("Address Connect.Native EnableTagOverride ID Kind Port Tags Weights.Passing Weights.Warning"),
		strings.Fields("TaggedAddresses TaggedAddresses.wan.Address TaggedAddresses.wan.Port"),
		prefixed("Proxy.", strings.Fields(`DestinationServiceID DestinationServiceName LocalServiceAddress LocalServicePort Mode
			TransparentProxy.OutboundListenerPort MeshGateway.Mode Upstreams`)),
		prefixed("Proxy.Upstreams.", strings.Fields(`Datacenter DestinationName DestinationNamespace DestinationType LocalBindAddress
			LocalBindPort MeshGateway.Mode`)))

	ofNodeServices = slices.Concat(ofServices, []string{"Service"})
	ofCatalog      = slices.Concat(ofNodes, prefixed("Node", ofMeta), prefixed("Service", ofServices), []string{"ServiceName"})
	ofInstances    = slices.Concat(prefixed("Node.", ofNodes, ofMeta), prefixed("Service.", ofNodeServices),
		prefixed("Checks.", ofChecks), []string{"Checks"})
	ofIntentions = slices.Concat(ofMeta,
		strings.Fields("Action Description DestinationNS DestinationName ID Precedence SourceNS SourceName SourceType"))
)

func prefixed(prefix string, lists ...[]string) []string {
	out := slices.Concat(lists...)
	for i := range out {
		out[i] = prefix + out[i]
	}
	return out
}

var routes = []route{
	{path: "agent/services", documented: ofNodeServices},
	// Consul does not answer if a filter reaches a block that a service lacks.
	{path: "agent/services", documented: ofNodeServices, guard: `ID == proxy and `},
	{path: "agent/services", documented: ofNodeServices, guard: `ID == full and `},
	{path: "agent/checks", documented: ofChecks},
	{path: "agent/members", id: "Name", since: "1.17"},

	{path: "catalog/nodes", id: "Node", documented: slices.Concat(ofNodes, ofMeta)},
	{path: "catalog/services", documented: ofCatalog, summarizes: "catalog/service/web", since: "1.14", cached: true},
	{path: "catalog/service/web", id: "Node ServiceID", documented: ofCatalog, cached: true},
	{path: "catalog/node/rich", within: "Services", documented: ofNodeServices},
	{path: "catalog/node-services/rich", within: "Services", id: "ID", documented: ofNodeServices},

	{path: "health/node/rich", id: "CheckID", documented: ofChecks},
	{path: "health/checks/web", id: "Node CheckID", documented: ofChecks},
	{path: "health/state/any", id: "Node CheckID", documented: ofChecks},
	{path: "health/service/web", id: "Node.Node Service.ID", documented: ofInstances, cached: true},
	{path: "health/service/web?passing&tag=eu", id: "Node.Node Service.ID", cached: true},

	{path: "internal/ui/nodes", id: "Node"},
	{path: "internal/ui/services", id: "Name", summarizes: "health/service/web"},
	{path: "connect/intentions", id: "SourceName DestinationName", documented: ofIntentions, since: "1.8"},
	{path: "config/service-defaults", id: "Name", documented: []string{"MutualTLSMode"}, since: "1.16"},

	{path: "catalog/nodes?node-meta=no:ne", empty: true},
	{path: "catalog/services?node-meta=no:ne", empty: true, since: "1.14", cached: true},
	{path: "catalog/service/none", empty: true, cached: true},
	{path: "catalog/node/none", within: "Services", empty: true},
	{path: "catalog/node/idle", within: "Services", empty: true},
	{path: "catalog/node-services/none", within: "Services", empty: true},
	{path: "catalog/node-services/idle", within: "Services", empty: true},
	{path: "health/node/none", empty: true},
	{path: "health/checks/none", empty: true},
	{path: "health/state/none", empty: true},
	{path: "health/service/none", empty: true, cached: true},
}

// withoutFilters are routes on which Consul ignores ?filter. Client libraries send it wherever a program uses the same options.
var withoutFilters = strings.Fields(`acl/tokens acl/policies acl/roles acl/auth-methods acl/binding-rules agent/service/bare
	catalog/datacenters config/service-defaults/a connect/ca/roots connect/intentions/match?by=source&name=web
	coordinate/datacenters coordinate/nodes coordinate/node/rich event/list internal/ui/node/rich kv/?keys query session/list session/node/rich`)

// isLocal reports whether each agent answers with its own data.
func (r route) isLocal() bool { return strings.HasPrefix(r.path, "agent/") }

// source returns the route whose answer shows what a filter of r sees.
func (r route) source() route {
	if i := slices.IndexFunc(routes, func(o route) bool { return o.path == r.summarizes }); i >= 0 {
		return routes[i]
	}
	return r
}

// caller is one way to ask.
type caller struct {
	agent *harness.Agent
	query string // further parameters
	token string
}

// incidental matches the parts of a refusal that depend on who has made it: its prefixes, and the words that the parser knows.
var incidental = regexp.MustCompile(`rpc error making call: |Failed to create boolean expression evaluator: |, expected: .*`)

// list returns the elements that a filter keeps, by their IDs. For a refusal, the error has the status and the text.
func (c caller) list(r route, filter string) (object, error) {
	path, query, _ := strings.Cut(r.path, "?")
	if filter != "" {
		query += "&filter=" + url.QueryEscape(r.guard+filter)
	}
	answer, err := consul.Ask(c.agent, consul.Request{Method: http.MethodGet, Path: "/v1/" + path + "?" + query + "&" + c.query, Token: c.token})
	if err != nil {
		return nil, fmt.Errorf("no answer: %w", err)
	}
	if answer.Status != http.StatusOK {
		return nil, fmt.Errorf("%d %s", answer.Status, incidental.ReplaceAllString(fmt.Sprint(answer.Body), ""))
	}
	elements := r.elementsOf(answer.Body)
	if !r.isLocal() { // what agents register about themselves depends on their program
		maps.DeleteFunc(elements, func(id string, _ any) bool { return id == "consul" || strings.HasPrefix(id, agentPrefix) })
	}
	return elements, nil
}

func (r route) elementsOf(body any) object {
	if r.within != "" {
		outer, _ := body.(object)
		body = outer[r.within]
	}
	if byID, ok := body.(object); ok {
		return byID
	}
	byID := object{}
	list, _ := body.([]any)
	for _, element := range list {
		var id []string
		for selector := range strings.FieldsSeq(r.id) {
			id = append(id, fmt.Sprint(valuesAt(element, selector)...))
		}
		byID[strings.Join(id, "/")] = element
	}
	return byID
}

// outcome returns the result of list as one line.
func outcome(elements object, err error) string {
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint("200 ", slices.Sorted(maps.Keys(elements)))
}
