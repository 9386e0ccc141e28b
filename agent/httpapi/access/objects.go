package access

import (
	"encoding/base64"
	"errors"
	"net/http"
	"net/url"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// This file has the handlers that all kinds of objects share: policies, roles, auth methods, binding rules and, in part, tokens.

// Objects has the handlers for one kind of object, and the facts in which the kinds differ.
// T is the type of the object in requests to the servers.
type Objects[T any] struct {
	servers  *handler.Servers
	rpc      objectMethods
	name     string // the name of the kind in error texts, such as "auth method"
	typeName string // the name of the kind in errors about the body, such as "AuthMethod"

	// id returns a pointer to the ID of an object. The ID of an auth method is its name.
	id func(*T) *string
	// errCreateID is the error for a new object whose ID the client has chosen. "" means that clients choose the ID, and that a
	// create request may replace an object.
	errCreateID string
	// asAnswer converts an object to the format of the API.
	asAnswer func(*T) any
}

// objectMethods has the names of the RPC methods for a kind of object.
type objectMethods struct{ list, read, set, delete string }

// List answers with all objects of the kind.
func (o *Objects[T]) List(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.ACLListRequest{Datacenter: r.DC(), Policy: r.Params.Get("policy"), AuthMethod: r.Params.Get("authmethod")}
	return o.servers.Answer(w, r, handler.PlainRead, o.rpc.list, req)
}

// Create stores the object in the body.
func (o *Objects[T]) Create(w http.ResponseWriter, r *handler.Request) error {
	object := new(T)
	if err := decodeObject(w, r, o.typeName, object); err != nil {
		return err
	}
	if *o.id(object) != "" && o.errCreateID != "" {
		return handler.Errorf(http.StatusBadRequest, "%s", o.errCreateID)
	}
	mustBeNew := o.errCreateID != ""
	return o.set(w, r, &wire.ACLSetRequest[T]{Object: *object, Create: mustBeNew})
}

// set completes req, sends its object to the servers, and answers with the stored object. If the servers have dropped fields of the object,
// set returns an error, and checkStored deletes the object again if it is new.
func (o *Objects[T]) set(w http.ResponseWriter, r *handler.Request, req *wire.ACLSetRequest[T]) error {
	ifHash, err := base64.StdEncoding.DecodeString(r.Params.Get("if-hash"))
	if err != nil {
		return handler.Errorf(http.StatusBadRequest, "?if-hash must be the Hash field of the object, URL-encoded")
	}
	req.IfHash, req.Datacenter, req.WriteRequest = ifHash, r.DC(), r.WithToken()
	stored := new(T)
	switch err := o.servers.Call(r, o.rpc.set, req, stored); {
	case len(ifHash) > 0 && errors.Is(err, wire.ErrACLChanged):
		return handler.Errorf(http.StatusConflict, "%s", wire.ErrACLChanged)
	case err != nil:
		return err
	}
	if err := o.checkStored(r, req, stored); err != nil {
		return err
	}
	return r.WriteJSON(w, o.asAnswer(stored))
}

// ByID reads, deletes or updates the object whose ID is in the path.
func (o *Objects[T]) ByID(w http.ResponseWriter, r *handler.Request) error {
	id := r.Name()
	switch r.Method {
	case http.MethodGet:
		return o.read(w, r, &wire.ACLReadRequest[T]{ID: id, Datacenter: r.DC()})
	case http.MethodDelete:
		return o.delete(w, r)
	}
	object := new(T)
	if err := decodeObject(w, r, o.typeName, object); err != nil {
		return err
	}
	if inBody := o.id(object); *inBody == "" {
		*inBody = id
	} else if *inBody != id {
		return handler.Errorf(http.StatusBadRequest, "%s", idMismatchText(o.typeName))
	}
	return o.set(w, r, &wire.ACLSetRequest[T]{Object: *object})
}

// idMismatchText returns the error text for a body whose ID differs from the ID in the path.
func idMismatchText(typeName string) string { return typeName + " ID in URL and payload do not match" }

// ByName reads the object whose name is in the path.
func (o *Objects[T]) ByName(w http.ResponseWriter, r *handler.Request) error {
	name := r.Name()
	if decoded, err := url.PathUnescape(name); err == nil { // some clients encode the slash in a name twice
		name = decoded
	}
	return o.read(w, r, &wire.ACLReadRequest[T]{Name: name, Datacenter: r.DC()})
}

func (o *Objects[T]) read(w http.ResponseWriter, r *handler.Request, req *wire.ACLReadRequest[T]) error {
	reply, err := o.servers.Read[wire.ACLReadReply[T]](w, r, handler.PlainRead, o.rpc.read, req)
	if err != nil {
		return err
	}
	if reply.Object == nil {
		return handler.Errorf(http.StatusNotFound, "Requested %s does not exist: %s", o.name, wire.ErrACLNotFound)
	}
	return r.WriteJSON(w, o.asAnswer(reply.Object))
}

// delete deletes the object whose ID is in the path.
func (o *Objects[T]) delete(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.ACLDeleteRequest[T]{ID: r.Name(), Datacenter: r.DC(), WriteRequest: r.WithToken()}
	err := o.servers.Call(r, o.rpc.delete, req, nil)
	if errors.Is(err, wire.ErrNoACLObject) {
		return handler.Errorf(http.StatusNotFound, "Cannot find %s to delete", o.name)
	}
	if err != nil {
		return err
	}
	return r.WriteBool(w, true)
}

// decodeObject decodes a body with an ACL object. typeName names the kind of object in errors.
func decodeObject(w http.ResponseWriter, r *handler.Request, typeName string, target any) error {
	return r.DecodeValue(w, typeName+" decoding failed", target)
}

// decodeACLRequest decodes the body of an ACL request that has no ACL object, such as a login.
func decodeACLRequest(w http.ResponseWriter, r *handler.Request, target any) error {
	return r.DecodeValue(w, "Failed to decode request body", target)
}
