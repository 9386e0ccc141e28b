package httpapi

import (
	"net/http"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// Servers of an older Consul skip the fields of a request that they do not know, and say nothing. This agent cannot tell
// beforehand, because a server of another datacenter may answer. So it looks at the answer.

// newerFields returns the fields of an object that are set, and that some release of Consul does not know.
func newerFields(object any) []string {
	var set []string
	add := func(name string, has bool) {
		if has {
			set = append(set, name)
		}
	}
	identities := func(i *wire.ACLIdentities) {
		add("NodeIdentities", slices.ContainsFunc(i.NodeIdentities, notNil))
		add("TemplatedPolicies", slices.ContainsFunc(i.TemplatedPolicies, notNil))
	}
	switch o := object.(type) {
	case *wire.ACLToken:
		add("Name", o.Name != "")
		identities(&o.ACLIdentities)
	case *wire.ACLRole:
		identities(&o.ACLIdentities)
	case *wire.ACLAuthMethod:
		add("DisplayName", o.DisplayName != "")
		add("MaxTokenTTL", o.MaxTokenTTL != 0)
		add("TokenLocality", o.TokenLocality == "global")
		add("TokenNameFormat", o.TokenNameFormat != "")
	}
	return set
}

func notNil[T any](p *T) bool { return p != nil }

// checkStored returns an error if the servers have stored an object without fields of the request. It deletes such an object if
// it is new. kind is the beginning of the methods for it, such as "ACL.Token".
func checkStored[T any](a *API, r *request, kind string, req *wire.ACLSetRequest[T], stored *T, id string) error {
	kept := newerFields(stored)
	dropped := slices.DeleteFunc(newerFields(&req.Object), func(name string) bool { return slices.Contains(kept, name) })
	if len(dropped) == 0 {
		return nil
	}
	result := id + " is stored without them"
	undo := &wire.ACLDeleteRequest[T]{ID: id, Datacenter: req.Datacenter, WriteRequest: req.WriteRequest}
	if req.Create && a.write(r, kind+"Delete", undo, nil) == nil {
		result = "nothing is stored"
	}
	return failure(http.StatusBadRequest, "The servers run a release of Consul that does not know these fields: %s; %s. Leave them out, or upgrade the servers",
		strings.Join(dropped, ", "), result)
}

// forService reports whether a token is one for a service. Older servers do not select tokens by that.
func forService(t *wire.ACLToken, name string) bool {
	return slices.ContainsFunc(t.ServiceIdentities, func(s *wire.ACLServiceIdentity) bool { return s != nil && wire.SameName(s.ServiceName, name) }) ||
		slices.ContainsFunc(t.TemplatedPolicies, func(p *wire.ACLTemplatedPolicy) bool {
			return p != nil && p.TemplateVariables != nil && wire.SameName(p.TemplateVariables.Name, name)
		})
}

var errNotExpanded = failure(http.StatusBadRequest, "The servers run a release of Consul that cannot expand tokens. Leave out ?expanded, or upgrade the servers")
