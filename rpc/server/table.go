package server

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// This file says who may call what. A Table gives each method the classes of callers that it permits (see wire.Access). peer.go
// finds the classes of a caller.

// Handler serves one call. It runs on the goroutine that has read the request. ctx ends when
// the server stops, or when the connection is lost or is no longer permitted. The text of a
// returned error is sent to the caller, so it must not contain secrets.
type Handler func(ctx context.Context, call *Call) error

// Row describes a method: its handler, who may call it, and how large a request may be.
// If Stream is set, the handler may send frames after its reply (see Call.Send).
type Row struct {
	Access wire.Access
	Handle Handler
	Stream bool
	// Body is the size limit of the request body in bytes. Zero means ShortBody.
	Body int
}

// Table maps "Service.Method" to its row. New refuses a row that permits no callers.
type Table map[string]Row

// check returns an error for the first invalid row of the table.
func (t Table) check() error {
	for _, name := range slices.Sorted(maps.Keys(t)) {
		row := t[name]
		service, method, ok := strings.Cut(name, ".")
		isValidName := ok && service != "" && method != "" && len(name) <= maxMethodName
		// AllowAll does not include the other two classes: a row has to name them.
		const knownClasses = wire.AllowAll | wire.AllowJoining | wire.AllowUnasked
		hasUnknownClass := row.Access&^knownClasses != 0
		switch {
		case !isValidName:
			return fmt.Errorf("rpc: method %q: want Service.Method", name)
		case row.Access == 0 || hasUnknownClass:
			return fmt.Errorf("rpc: method %s: its row does not say who may call it", name)
		case row.Handle == nil:
			return fmt.Errorf("rpc: method %s: no handler", name)
		}
	}
	return nil
}

// Size limits for request bodies, for Row.Body. Limits.BodyBytes applies to all methods.
const (
	// ShortBody is enough for names, options and a filter, which also fit into a URL.
	ShortBody = 80 << 10
	// AnyBody is for methods that take values, registrations or transactions.
	AnyBody = math.MaxInt
)
