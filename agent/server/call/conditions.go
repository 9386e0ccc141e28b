package call

import (
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

// FilterReply applies the filter expression of a request to a reply. The reply has only what the caller
// may see. A filter that sees more would tell the caller about the rest: by the metadata of the reply, by
// errors, and by the time that it takes.
func FilterReply(reply any, expr string) (err error) {
	if expr == "" {
		return nil
	}
	switch r := reply.(type) {
	case *wire.IndexedNodes:
		r.Nodes, err = filter.List(expr, r.Nodes)
	case *wire.IndexedServiceNodes:
		r.ServiceNodes, err = filter.List(expr, r.ServiceNodes)
	case *wire.IndexedNodeServices:
		if r.NodeServices == nil {
			return nil
		}
		kept := &wire.NodeServices{Node: r.NodeServices.Node}
		kept.Services, err = filter.Map(expr, r.NodeServices.Services)
		r.NodeServices = kept
	case *wire.IndexedHealthChecks:
		r.HealthChecks, err = filter.List(expr, r.HealthChecks)
	case *wire.IndexedCheckServiceNodes:
		r.Nodes, err = filter.List(expr, r.Nodes)
	case *wire.IndexedNodeDump:
		r.Dump, err = filter.List(expr, r.Dump)
	case *wire.IndexedCoordinates:
		r.Coordinates, err = filter.List(expr, r.Coordinates)
	case *wire.IndexedIntentions:
		r.Intentions, err = filter.List(expr, r.Intentions)
	case *wire.ConfigEntryList:
		r.Entries, err = filterEntries(expr, r.Entries)
	}
	return err
}

// entryFields are the fields of config entries that a filter can name.
type entryFields struct {
	Kind, Name, Protocol string
	Meta                 map[string]string
}

// filterEntries applies a filter to config entries of one kind.
func filterEntries(expr string, all []wire.ConfigEntry) (kept []wire.ConfigEntry, _ error) {
	byName := make(map[string]*entryFields, len(all))
	for _, e := range all {
		byName[e.Name] = &entryFields{}
		if err := e.Fields.Into(byName[e.Name]); err != nil {
			return nil, err
		}
	}
	byName, err := filter.Map(expr, byName)
	for _, e := range all {
		if byName[e.Name] != nil {
			kept = append(kept, e)
		}
	}
	return kept, err
}

// HasConditions reports whether a request is only for objects with some tags or metadata. A reply then
// does not say whether the caller may not see a part of it. Otherwise the caller could find out the tags
// and the metadata of the hidden objects.
func HasConditions(req any) bool {
	switch r := req.(type) {
	case *wire.DCSpecificRequest:
		return len(r.NodeMetaFilters) > 0
	case *wire.ServiceSpecificRequest:
		return len(r.NodeMetaFilters) > 0 || r.TagFilter
	case *wire.ChecksInStateRequest:
		return len(r.NodeMetaFilters) > 0
	case *wire.PreparedQueryExecuteRemoteRequest:
		return HasConditions(&r.Query)
	case *wire.PreparedQuery:
		return len(r.Service.Tags)+len(r.Service.NodeMeta)+len(r.Service.ServiceMeta) > 0
	}
	return false
}
