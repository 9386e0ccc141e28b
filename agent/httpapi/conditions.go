package httpapi

import (
	"net/http"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// This file has the conditions that the table of routes wraps around handlers.

// named wraps the handler of a route whose path is followed by a name, such as a service ID (see Request.Name). If the request has no
// name, the answer is "Missing" followed by description. Otherwise h answers.
func named(description string, h handler.Func) handler.Func {
	return func(w http.ResponseWriter, r *handler.Request) error {
		if r.Name() == "" {
			return handler.Errorf(http.StatusBadRequest, "Missing %s", description)
		}
		return h(w, r)
	}
}

// namedOrNew is like named, but gives a PUT without a name to create: the path that creates an object may end in a slash.
func namedOrNew(description string, h, create handler.Func) handler.Func {
	h = named(description, h)
	return func(w http.ResponseWriter, r *handler.Request) error {
		if r.Method == http.MethodPut && r.Name() == "" {
			return create(w, r)
		}
		return h(w, r)
	}
}

// withAccessControl returns a handler that calls h if access control is on. Otherwise it answers with wire.ErrACLDisabled, which
// clients check for.
func (a *API) withAccessControl(h handler.Func) handler.Func {
	return func(w http.ResponseWriter, r *handler.Request) error {
		if !a.cfg.Backend.AccessControl().Enabled {
			return handler.Errorf(http.StatusUnauthorized, string(wire.ErrACLDisabled))
		}
		return h(w, r)
	}
}

// withCoordinates returns a handler that calls h unless disable_coordinates is set.
func (a *API) withCoordinates(h handler.Func) handler.Func {
	return func(w http.ResponseWriter, r *handler.Request) error {
		if a.cfg.Data.NoCoordinates {
			return handler.Errorf(http.StatusUnauthorized, "Coordinate support disabled")
		}
		return h(w, r)
	}
}

var errNoMesh = handler.Errorf(http.StatusBadRequest, "%s", wire.ErrNoMesh)

// refuseMeshWrites returns a handler that calls read for GET, and answers all other methods with errNoMesh.
func refuseMeshWrites(read handler.Func) handler.Func {
	return func(w http.ResponseWriter, r *handler.Request) error {
		if r.Method != http.MethodGet {
			return errNoMesh
		}
		return read(w, r)
	}
}
