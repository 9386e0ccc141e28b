package data

import (
	"cmp"
	"context"
	"net/http"
	"strings"

	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/reads"
	"lictor/rpc/wire"
)

// These routes show the data of Consul's service mesh, which a cluster keeps when it moves from Consul to Lictor.
// Lictor has no service mesh, so the data is read-only, and there are no proxies, gateways or peerings.

// EmptyList returns the handler for a list of gateways or peerings, which responds with body. It asks the servers for the gateways of
// their own service, so that ?dc, tokens and blocking queries work as for any other list.
func (a *API) EmptyList(body string) handler.Func {
	fetch := func(ctx context.Context, req wire.ReadRequest) (*reads.Answer, error) {
		reply, err := a.Servers.Send[wire.IndexedCheckServiceNodes](ctx, wire.MethodHealthServiceNodes, req)
		if err != nil {
			return nil, err
		}
		return &reads.Answer{Meta: reply.QueryMeta, Body: []byte(body)}, nil
	}
	return func(w http.ResponseWriter, r *handler.Request) error {
		req := &wire.ServiceSpecificRequest{Datacenter: r.DC(), ServiceName: wire.ConsulService, Ingress: true}
		if err := a.Servers.ParseOptions(r, handler.CacheableRead, req.Options()); err != nil {
			return err
		}
		req.Filter = "" // it names the fields of another list
		return a.Servers.Serve(w, r, handler.CacheableRead, reads.Read{Name: "empty " + body, Req: req, Fetch: fetch})
	}
}

// ConfigEntries answers with the config entries of a kind, or with one of them.
func (a *API) ConfigEntries(w http.ResponseWriter, r *handler.Request) error {
	if r.Name() == "" {
		return handler.Errorf(http.StatusBadRequest, "Must provide a kind")
	}
	kind, name, _ := strings.Cut(r.Name(), "/")
	req := &wire.ConfigEntryQuery{Datacenter: r.DC(), Kind: kind, Name: name}
	if name == "" {
		reply, err := a.Servers.Read[wire.ConfigEntryList](w, r, handler.PlainRead, wire.MethodConfigEntryList, req)
		if err != nil {
			return err
		}
		return r.WriteJSON(w, handler.OrEmpty(reply.Entries))
	}
	reply, err := a.Servers.Read[wire.ConfigEntryReply](w, r, handler.PlainRead, wire.MethodConfigEntryGet, req)
	switch {
	case err != nil:
		return err
	case len(reply.Entries) == 0:
		return handler.Errorf(http.StatusNotFound, "Config entry not found for %.64q / %.200q", kind, name)
	}
	return r.WriteJSON(w, reply.Entries[0])
}

// Intentions serves /v1/connect/intentions.
func (a *API) Intentions(w http.ResponseWriter, r *handler.Request) error {
	reply, err := a.Servers.Read[wire.IndexedIntentions](w, r, handler.PlainRead, wire.MethodIntentionList, &wire.IntentionQuery{Datacenter: r.DC()})
	if err != nil {
		return err
	}
	return r.WriteJSON(w, handler.OrEmpty(reply.Intentions))
}

// Intention answers with the intention that has the ID in the path, or for /exact with the intention between two services.
func (a *API) Intention(w http.ResponseWriter, r *handler.Request) (err error) {
	req := &wire.IntentionQuery{Datacenter: r.DC()}
	if r.Name() != "exact" {
		req.IntentionID = r.Name()
	} else {
		req.Exact, err = intentionEnds(r)
		if err != nil {
			return err
		}
	}
	reply, err := a.Servers.Read[wire.IndexedIntentions](w, r, handler.PlainRead, wire.MethodIntentionGet, req)
	if err != nil || len(reply.Intentions) == 0 {
		return cmp.Or(err, handler.RPCError(wire.ErrNoIntention))
	}
	return r.WriteJSON(w, reply.Intentions[0])
}

// intentionService returns the service that a parameter names, with or without its namespace.
func intentionService(name string) string { return name[strings.LastIndexByte(name, '/')+1:] }

func intentionEnds(r *handler.Request) (*wire.IntentionEnds, error) {
	source, destination := r.Params.Get("source"), r.Params.Get("destination")
	if source == "" || destination == "" {
		return nil, handler.Errorf(http.StatusBadRequest, "The parameters 'source' and 'destination' are required")
	}
	ends := &wire.IntentionEnds{
		SourceNS: wire.DefaultNamespace, SourceName: intentionService(source), SourceType: cmp.Or(r.Params.Get("source-type"), "consul"),
		DestinationNS: wire.DefaultNamespace, DestinationName: intentionService(destination),
	}
	if rest, ok := strings.CutPrefix(source, "peer:"); ok {
		ends.SourcePeer, _, _ = strings.Cut(rest, "/")
	}
	return ends, nil
}

// IntentionMatch answers with the intentions from or to each of some services.
func (a *API) IntentionMatch(w http.ResponseWriter, r *handler.Request) error {
	match, names := &wire.IntentionMatch{Type: r.Params.Get("by")}, r.Params.All("name")
	isValidType := match.Type == wire.BySource || match.Type == wire.ByDestination
	if !isValidType || len(names) == 0 {
		return handler.Errorf(http.StatusBadRequest, "The parameters 'name' and 'by' are required, and 'by' must be 'source' or 'destination'")
	}
	for _, name := range names {
		match.Entries = append(match.Entries, wire.IntentionService{Namespace: wire.DefaultNamespace, Name: intentionService(name)})
	}
	req := &wire.IntentionQuery{Datacenter: r.DC(), Match: match}
	reply, err := a.Servers.Read[wire.IntentionMatches](w, r, handler.PlainRead, wire.MethodIntentionMatch, req)
	if err != nil {
		return err
	}
	byName := map[string][]*wire.Intention{}
	for i, list := range reply.Matches[:min(len(names), len(reply.Matches))] {
		byName[names[i]] = handler.OrEmpty(list)
	}
	return r.WriteJSON(w, byName)
}

// IntentionCheck serves GET /v1/connect/intentions/check.
func (a *API) IntentionCheck(w http.ResponseWriter, r *handler.Request) error {
	ends, err := intentionEnds(r)
	if err != nil {
		return err
	}
	var verdict wire.IntentionVerdict
	if err := a.Servers.ReadWithoutIndex(r, wire.MethodIntentionCheck, &wire.IntentionQuery{Datacenter: r.DC(), Check: ends}, &verdict); err != nil {
		return err
	}
	return r.WriteJSON(w, verdict)
}

// CAConfiguration serves /v1/connect/ca/configuration.
func (a *API) CAConfiguration(w http.ResponseWriter, r *handler.Request) error {
	if r.Method != http.MethodGet {
		return handler.Errorf(http.StatusBadRequest, `Lictor has no service mesh, so these settings can only be read. Change the CA with "lictor authority"`)
	}
	var c wire.CAConfiguration
	if err := a.Servers.ReadWithoutIndex(r, wire.MethodConnectCAConfigurationGet, &wire.DCSpecificRequest{Datacenter: r.DC()}, &c); err != nil {
		return err
	}
	return r.WriteJSON(w, c)
}
