package access

import (
	"bytes"
	"fmt"
	"slices"

	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// kind says how the ACL objects of one kind, such as tokens or policies, are found in the state. A link is a reference from a
// token or a role to a policy or a role.
type kind[T any] struct {
	name         string // for errors
	readMethod   string // the RPC method that reads an object; only for objects that can be linked to
	byID, byName func(*state.Store, state.WatchSet, string) (uint64, *T)
	withNames    func(*state.Store, *T) *T                     // fills in the names of an object's links; nil if the objects have no links
	linksIndex   func(*state.Store, state.WatchSet, *T) uint64 // see watchLinks; nil if the objects have no links
	link         func(*T) wire.ACLLink                         // returns a link to an object; nil if nothing links to the objects
}

var (
	tokenKind = kind[wire.ACLToken]{
		name: "token", byID: (*state.Store).ACLToken, withNames: (*state.Store).ACLTokenWithNames,
		linksIndex: func(s *state.Store, ws state.WatchSet, t *wire.ACLToken) uint64 {
			return watchLinks(s, ws, t.Policies, t.Roles)
		},
	}
	policyKind = kind[wire.ACLPolicy]{
		name: "policy", readMethod: wire.MethodACLPolicyRead, byID: (*state.Store).ACLPolicy, byName: (*state.Store).ACLPolicyByName,
		link: func(p *wire.ACLPolicy) wire.ACLLink { return wire.ACLLink{ID: p.ID, Name: p.Name} },
	}
	roleKind = kind[wire.ACLRole]{
		name: "role", readMethod: wire.MethodACLRoleRead, byID: (*state.Store).ACLRole, byName: (*state.Store).ACLRoleByName,
		withNames: (*state.Store).ACLRoleWithNames,
		linksIndex: func(s *state.Store, ws state.WatchSet, r *wire.ACLRole) uint64 {
			return watchLinks(s, ws, r.Policies, nil)
		},
		link: func(r *wire.ACLRole) wire.ACLLink { return wire.ACLLink{ID: r.ID, Name: r.Name} },
	}
	authMethodKind = kind[wire.ACLAuthMethod]{
		name: "auth method", byID: (*state.Store).ACLAuthMethod, byName: (*state.Store).ACLAuthMethod,
	}
	bindingRuleKind = kind[wire.ACLBindingRule]{name: "binding rule", byID: (*state.Store).ACLBindingRule}
)

// find returns an object with the names of its links filled in, or nil. It looks up the name if id is "".
func (k kind[T]) find(s *state.Store, ws state.WatchSet, id, name string) (uint64, *T) {
	lookUp := k.byID
	if id == "" && k.byName != nil {
		lookUp, id = k.byName, name
	}
	idx, object := lookUp(s, ws, id)
	if object != nil && k.withNames != nil {
		idx = max(idx, k.linksIndex(s, ws, object))
		object = k.withNames(s, object)
	}
	return idx, object
}

// watchLinks adds the linked policies and roles to ws, and returns their highest index. An answer shows their names, so it changes
// with them. The answer must be read after this call, so that it is not older than the index.
func watchLinks(s *state.Store, ws state.WatchSet, policies, roles []wire.ACLLink) (highestIndex uint64) {
	for _, l := range policies {
		idx, _ := s.ACLPolicy(ws, l.ID)
		highestIndex = max(highestIndex, idx)
	}
	for _, l := range roles {
		idx, _ := s.ACLRole(ws, l.ID)
		highestIndex = max(highestIndex, idx)
	}
	return highestIndex
}

func (k kind[T]) read(s *state.Store, ws state.WatchSet, req *wire.ACLReadRequest[T], reply *wire.ACLReadReply[T]) (idx uint64, _ error) {
	idx, reply.Object = k.find(s, ws, req.ID, req.Name)
	if reply.Object == nil {
		return idx, call.ErrNothing
	}
	return idx, nil
}

func (k kind[T]) batchRead(s *state.Store, ws state.WatchSet, req *wire.ACLBatchReadRequest[T],
	reply *wire.ACLListReply[T]) (highestIndex uint64, _ error) {
	for _, id := range req.IDs {
		idx, object := k.find(s, ws, id, "")
		highestIndex = max(highestIndex, idx)
		if object != nil {
			reply.Objects = append(reply.Objects, object)
		}
	}
	return highestIndex, nil
}

// errChanged means that another request deleted or changed the object during this request.
var errChanged error = wire.ErrACLChanged

// hasChanged reports whether req is meant for another version of the object than the stored one. The caller must be serialized.
func hasChanged[T any](req *wire.ACLSetRequest[T], storedHash []byte) bool {
	return len(req.IfHash) > 0 && !bytes.Equal(req.IfHash, storedHash)
}

// readBack sets reply to an object that was just written.
func (k kind[T]) readBack(s *state.Store, id string, reply *T) error {
	_, object := k.find(s, nil, id, "")
	if object == nil {
		return errChanged
	}
	*reply = *object
	return nil
}

// errNotFound returns the error for an object that a request names, and that does not exist.
func (k kind[T]) errNotFound() error { return fmt.Errorf("%s %w", k.name, wire.ErrNoACLObject) }

// resolveLinks returns links to existing objects, each once. A request names them by ID or by name.
func (k kind[T]) resolveLinks(s *state.Store, links []wire.ACLLink) (found []wire.ACLLink, _ error) {
	seen := map[string]bool{}
	for _, l := range links {
		_, object := k.find(s, nil, l.ID, l.Name)
		switch {
		case object == nil && l.ID != "":
			return nil, fmt.Errorf("No such ACL %s with ID %.64q", k.name, l.ID)
		case object == nil:
			return nil, fmt.Errorf("No such ACL %s with name %.256q", k.name, l.Name)
		}
		l = k.link(object)
		if !seen[l.ID] {
			seen[l.ID] = true
			found = append(found, l)
		}
	}
	return found, nil
}

// allExist reports whether all links lead to objects.
func (k kind[T]) allExist(s *state.Store, ws state.WatchSet, links []wire.ACLLink) bool {
	return !slices.ContainsFunc(links, func(l wire.ACLLink) bool {
		_, object := k.byID(s, ws, l.ID)
		return object == nil
	})
}
