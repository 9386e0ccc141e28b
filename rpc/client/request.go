package client

import (
	"cmp"
	"context"
	"reflect"
	"time"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file says what follows from the method and the arguments of a call.

// Request is what all attempts of one call have in common.
type Request struct {
	Method      string
	Args, Reply any
	id          *rpc.WriteID // nil unless the call is a write with an ID
	Traits
}

// Traits say what may happen to a call whose connection fails.
type Traits struct {
	// Repeatable means that the call may be sent again although it may have run.
	Repeatable bool
	// CanFailOver means that the caller can go on with another server. If the connection is silent and another one works, such a call
	// is interrupted with ErrSilentServer, provided that it is unsent or repeatable.
	CanFailOver bool
	// TestsConn means that the call only tests the connection. The router does not search another server for it.
	TestsConn bool
}

// NewRequest begins a call. It is repeatable if its method is, or if ctx has a write ID for it. Only NewRequest decides that: the pool
// and the router read the result.
func NewRequest(ctx context.Context, method string, args, reply any) Request {
	req := Request{Method: method, Args: args, Reply: reply, id: rpc.WriteIDOf(ctx, method)}
	req.Repeatable = wire.Methods[method].Repeatable || req.id != nil
	return req
}

// newPing begins a call of Status.Ping.
func newPing(canFailOver bool) Request {
	req := NewRequest(context.Background(), wire.MethodStatusPing, struct{}{}, nil)
	req.CanFailOver = canFailOver
	return req
}

// IsBlocking reports whether the request is a query that waits for changes.
func (req Request) IsBlocking() bool {
	r, ok := req.Args.(wire.ReadRequest)
	return ok && r.Options().MinQueryIndex > 0
}

// LongestQuery is how long a blocking query may wait if it sets no time.
const LongestQuery = 10 * time.Minute

// LongestWait returns for how long a server may hold the request on purpose. That is 0 unless it is a blocking query.
func (req Request) LongestWait() time.Duration {
	if !req.IsBlocking() {
		return 0
	}
	wait := cmp.Or(req.Args.(wire.ReadRequest).Options().MaxQueryTime, LongestQuery)
	return wait + wait/16 // servers add up to a sixteenth
}

// argsFor returns the arguments of an attempt that is about to be sent to t. It does not change req.Args, which belong to the caller.
func (req Request) argsFor(t Target) any {
	return withDatacenter(req.Method, withRemainingWait(req.Args), t.Datacenter)
}

// withRemainingWait returns args, or a copy whose MaxQueryTime is the remaining wait time if args is a blocking query in progress.
func withRemainingWait(args any) any {
	req, ok := args.(wire.ReadRequest)
	if !ok || req.Options().WaitEnd.IsZero() {
		return args
	}
	req = wire.CopyRead(req)
	req.Options().MaxQueryTime = req.Options().RemainingWait()
	return req
}

// withDatacenter names the datacenter in a request that leaves it empty. Lictor's servers read "" as their own datacenter, but
// Consul's servers look for a datacenter named "", and find no path to it.
//
// It returns a copy of args with the field Datacenter set to dc. It returns args itself if that field is set or missing.
func withDatacenter(method string, args any, dc string) any {
	// Methods that only Lictor has are left alone. For some of them, "" means all datacenters.
	onlyLictorHasMethod := wire.Methods[method].Program >= wire.LictorMethod
	if dc == "" || onlyLictorHasMethod {
		return args
	}
	v := reflect.Indirect(reflect.ValueOf(args))
	if v.Kind() != reflect.Struct {
		return args
	}
	if f := v.FieldByName("Datacenter"); !f.IsValid() || f.Kind() != reflect.String || f.Len() > 0 {
		return args
	}
	argsCopy := reflect.New(v.Type()) // a copy, because other goroutines may use args
	argsCopy.Elem().Set(v)
	argsCopy.Elem().FieldByName("Datacenter").SetString(dc)
	return argsCopy.Interface()
}
