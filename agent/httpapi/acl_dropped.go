package httpapi

import (
	"net/http"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// Servers of an older Consul skip the fields of a request that they do not know, and say nothing. This agent cannot tell
// beforehand, because a server of another datacenter may answer. So it looks at the answer.

// checkStored returns an error if the servers have stored an object without fields of the request. It deletes such an object if
// it is new.
func (o *objects[T]) checkStored(r *request, req *wire.ACLSetRequest[T], stored *T) error {
	has := wire.NewerFeatures(stored)
	dropped := slices.DeleteFunc(wire.NewerFeatures(&req.Object), func(f wire.NewerFeature) bool { return slices.Contains(has, f) })
	if len(dropped) == 0 {
		return nil
	}
	id := *o.id(stored)
	result := id + " is stored without them"
	undo := &wire.ACLDeleteRequest[T]{ID: id, Datacenter: req.Datacenter, WriteRequest: req.WriteRequest}
	if req.Create && o.api.callServers(r, o.rpc.delete, undo, nil) == nil {
		result = "nothing is stored"
	}
	return failure(http.StatusBadRequest, "The servers run a release of Consul that does not know these fields: %s; %s. Leave them out, or upgrade the servers",
		strings.Join(convert(dropped, func(f wire.NewerFeature) string { return f.Name }), ", "), result)
}

// forService reports whether a token is one for a service. Older servers do not select tokens by that.
func forService(t *wire.ACLToken, name string) bool {
	return slices.ContainsFunc(t.ServiceIdentities, func(s *wire.ACLServiceIdentity) bool { return s != nil && wire.SameName(s.ServiceName, name) }) ||
		slices.ContainsFunc(t.TemplatedPolicies, func(p *wire.ACLTemplatedPolicy) bool {
			return p != nil && p.TemplateVariables != nil && wire.SameName(p.TemplateVariables.Name, name)
		})
}

var errNotExpanded = failure(http.StatusBadRequest, "The servers run a release of Consul that cannot expand tokens. Leave out ?expanded, or upgrade the servers")
