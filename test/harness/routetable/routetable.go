// Package routetable has the one table in which each route of the HTTP API needs a row: rows.go. The tests of agent/httpapi and
// test/access read it. The rows are written by hand and take nothing from the product, so that nobody opens a route by mistake.
package routetable

import (
	"slices"
	"strings"
)

// Route is what the tests expect of a route. Each row has the first four columns, which repeat those of agent/httpapi/routes.go.
type Route struct {
	Path    string
	Methods string // separated by spaces
	Access  Access
	Right   Right

	// SocketGroup marks a route for operators that the group of a unix socket may use, too, because it gives out or changes no key
	// and no token.
	SocketGroup bool
	// UnlockedBy is the ACL resource whose permission lets a token pass although Access refuses the caller. Empty means "operator".
	UnlockedBy string
	// OnlyServers is set if a client agent refuses the route. It completes the message "only the servers of a datacenter ...".
	OnlyServers string

	// NotCompared says why test/consul/routes/testdata has no requests for the route.
	NotCompared NotCompared

	// Audit has a request for each method that changes something. If the path names the object, none is needed.
	Audit []Audited
	// NoObject marks a route that changes the agent, the cluster or the caller's token as a whole, or nothing. It needs no Audit.
	NoObject bool

	// JSON has the methods that take a JSON body.
	JSON string
	// Suffix is what follows the path in a valid request, if that is more than a name. {} stands for the name.
	Suffix string
	// Actions has what else may follow the name in a GET request, such as "execute".
	Actions []string
	// NoBadInput says why TestEveryRouteWithBadInput leaves the route out.
	NoBadInput NoBadInput

	// Samples is for TestRightsAsStated, which tries the permissions that the manual names. A method needs an entry if the body {}
	// is refused before the token is checked, or if the request fails although its token permits it.
	Samples Samples
}

// Access says who may use a route without a token.
type Access string

// Values of Access. The comment on API.table in agent/httpapi explains them, and those of Right.
const (
	Anyone         Access = "anyone"
	Local          Access = "local"
	Operators      Access = "operators"
	OperatorWrites Access = "operatorWrites"
	Secrets        Access = "secrets"
	Authority      Access = "authority"
)

// Right says who checks the ACL token of a request.
type Right string

// Values of Right.
const (
	NoRightNeeded  Right = "noRightNeeded"
	ByServers      Right = "byServers"
	ByHandler      Right = "byHandler"
	AgentRights    Right = "agentRights"
	NodeRights     Right = "nodeRights"
	OperatorRights Right = "operatorRights"
	ACLRights      Right = "aclRights"
)

// NotCompared is a reason for which a route cannot be compared with Consul's.
type NotCompared string

// Values of NotCompared.
const (
	OnlyLictor     NotCompared = "only Lictor has it"
	OnlyEnterprise NotCompared = "only Consul Enterprise has it"
	NotSupported   NotCompared = "it only says that Lictor lacks the feature"
	OnlyReads      NotCompared = "its writes only say that Lictor lacks the feature; GET is compared"
)

// NoBadInput is a reason for which a route gets no bad input on a running server.
type NoBadInput string

// Values of NoBadInput.
const (
	NeedsACLs       NoBadInput = "the server of the test has no ACLs"
	NeedsConsulData NoBadInput = "it shows data that only Consul can write"
	Disturbs        NoBadInput = "a request that succeeds would disturb the rest of the test"
	NeverEnds       NoBadInput = "its response does not end"
)

// Audited is a request that succeeds, and the strings that its last line in the audit log must contain, separated by spaces. $ID stands
// for the ID of an object, and $FINGERPRINT for the fingerprint of that ID.
type Audited struct{ Request, Body, Want string }

// Samples has requests by their method.
type Samples map[string]Sample

// Sample is a request of TestRightsAsStated.
type Sample struct {
	Query, Body string // the query begins with "&"
	// Fails is the status with which the request fails although its token permits it, and Says is a part of that response.
	// A status alone would not do: as in Consul, most mistakes in a request get 500, and so does a fault of the server.
	Fails int
	Says  string
}

// Request is one method of a route.
type Request struct {
	Method string
	Path   string // {} stands for a name
	JSON   bool   // it takes a JSON body
}

// Requests returns a request for each method and each action of the route.
func (r Route) Requests() (all []Request) {
	path := r.Path + r.Suffix
	if strings.HasSuffix(path, "/") {
		path += "{}"
	}
	for method := range strings.FieldsSeq(r.Methods) {
		all = append(all, Request{method, path, slices.Contains(strings.Fields(r.JSON), method)})
	}
	for _, action := range r.Actions {
		all = append(all, Request{Method: "GET", Path: path + "/" + action})
	}
	return all
}

// Find returns the row with a path, or the zero Route.
func Find(path string) Route {
	if i := slices.IndexFunc(Rows, func(r Route) bool { return r.Path == path }); i >= 0 {
		return Rows[i]
	}
	return Route{}
}
