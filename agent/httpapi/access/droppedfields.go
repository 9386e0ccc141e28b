package access

import (
	"net/http"
	"slices"
	"strings"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
	"lictor/rpc/wire/releases"
)

// A Consul server silently drops the fields of a request that its release does not know. This agent cannot tell beforehand,
// because a server of another datacenter may answer. So it compares the stored object with the request.

// checkStored returns an error if the servers have dropped fields of the request when they stored the object. If the object is new,
// checkStored also deletes it.
func (o *Objects[T]) checkStored(r *handler.Request, req *wire.ACLSetRequest[T], stored *T) error {
	kept := releases.NewerFeatures(stored)
	dropped := slices.DeleteFunc(releases.NewerFeatures(&req.Object), func(f releases.NewerFeature) bool { return slices.Contains(kept, f) })
	if len(dropped) == 0 {
		return nil
	}
	id := *o.id(stored)
	result := id + " was stored without them"
	undo := &wire.ACLDeleteRequest[T]{ID: id, Datacenter: req.Datacenter, WriteRequest: req.WriteRequest}
	if req.Create && o.servers.Call(r, o.rpc.delete, undo, nil) == nil {
		result = "nothing was stored"
	}
	return handler.Errorf(http.StatusBadRequest, "The servers run a release of Consul that does not support these fields: %s; %s. "+
		"Leave them out, or upgrade the servers",
		strings.Join(handler.Convert(dropped, func(f releases.NewerFeature) string { return f.Name }), ", "), result)
}

var errNotExpanded = handler.Errorf(http.StatusBadRequest,
	"The servers run a release of Consul that cannot expand tokens. Leave out ?expanded, or upgrade the servers")
