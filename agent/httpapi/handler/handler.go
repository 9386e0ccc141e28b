// Package handler says what a handler of the HTTP API is (Func), and what it may use: its Request, and the Servers. It knows no route and
// no subject. Package httpapi creates the request, and has checked the caller before the handler runs.
//
// A handler decodes its body with Request.DecodeBody, calls the servers, and writes the response. If it returns an error, the API responds
// with that error; Errorf creates one with a status. The RPC method decides which method of Servers calls it:
//   - Call is for a method that changes data, or that takes no options such as ?stale. Put Request.WithToken into its request.
//   - Read is for a read. It adds the token and options such as ?stale and ?index, and sets headers such as X-Consul-Index.
//   - ReadWithoutIndex is for a read whose reply has no wire.QueryMeta.
//   - Answer replaces Read if the method has a row in apijson.Forms. The server then encodes the JSON. Answer also writes the response, so
//     that requests can share one, or get it from the cache (read.go).
//
// After the first three, the handler responds with Request.WriteJSON, with Request.WriteBool for true or false, or with WriteEmpty. If a
// type of Consul's client module encodes to the JSON of an answer, handlers use that type.
//
// ParseOptions, Send, NewRead and Serve are the steps of Read and Answer. Only routes with unusual needs call them.
package handler

import (
	"net/http"
	"time"

	"lictor/internal/limit"
	"lictor/rpc"
)

// Func answers one request, or returns the error to answer with.
type Func func(w http.ResponseWriter, r *Request) error

// Route is what a request must know of its route.
type Route struct {
	Path string // a path that ends in "/" is followed by a name

	Body    BodyKind
	MaxBody int64      // in bytes; negative for no limit
	Setting limit.Name // the name of that limit, which is also its key in the block "limits" of the configuration
	// MaxAfterCut is set for routes whose body may have the outputs of checks, and is 0 for all others. Such a body may be as
	// large as MaxBody when it arrives, and must fit into MaxAfterCut after the outputs have been shortened.
	MaxAfterCut int64
}

// BodyKind says how a body is processed, and so how much memory it needs.
type BodyKind uint8

// The values of BodyKind.
const (
	JSONBody  BodyKind = iota
	ValueBody          // the value of a key, which is passed on as it is
	FormBody           // a form of the web pages
)

// Env is what all requests of one API share. Set the exported fields before the first request, and never change them.
type Env struct {
	Node    string // this agent's name
	Tokens  Tokens
	Servers *Servers

	Memory           *rpc.Budget   // for bodies, answers and waits
	StallTimeout     time.Duration // how long a request waits for memory
	DefaultQueryTime time.Duration // default_query_time
	MaxQueryTime     time.Duration // max_query_time
	Pretty           bool          // indent every JSON answer

	compressor   compressor
	defaultToken defaultToken
}

// NewRequest returns a request for a handler. If the request reads a body or is answered, the caller must call its Release method.
func (e *Env) NewRequest(r *http.Request, route *Route, params Params, token Credential) *Request {
	return &Request{Request: r, Credential: token, Params: params, env: e, route: route, memory: e.newRequestMemory(route.Body)}
}
