package localrpc

import (
	"cmp"
	"context"
	"net/http"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// access is the kind of a command. Trusted callers (see the package comment) may use all kinds, and so may the users in the unix
// socket's group, except for the commands about gossip keys. mayRun decides about other callers.
type access uint8

const (
	// The zero value is not valid: every row must set an access level.
	_ access = iota
	// accessBeforeAuth is for commands that may be used before authentication.
	accessBeforeAuth
	// accessAnyone permits every caller. If the agent has an auth key, the caller must have presented it, as for all levels below.
	accessAnyone
	// accessRead is for commands that change nothing and reveal no secret. The row's route decides about them.
	accessRead
	// accessPrivileged is for all other commands. The row's route decides about them, and each use is logged.
	accessPrivileged
)

// These are the permissions that commands need. They match those of the routes in the HTTP API, except that operator:read is also
// enough for this agent's own encryption status.
var (
	// ignoresToken is for commands for which no permission matters: those open to every caller, and those that only Serf has.
	ignoresToken = acl.Permission{}

	nodeRead      = acl.Permission{Resource: acl.Node, Level: acl.Read} // for any node
	agentRead     = acl.Permission{Resource: acl.Agent, Level: acl.Read}
	agentWrite    = acl.Permission{Resource: acl.Agent, Level: acl.Write}
	operatorRead  = acl.Permission{Resource: acl.Operator, Level: acl.Read}
	operatorWrite = acl.Permission{Resource: acl.Operator, Level: acl.Write}
	eventWrite    = acl.Permission{Resource: acl.Event, Level: acl.Write}
	keyringRead   = acl.Permission{Resource: acl.Keyring, Level: acl.Read}
	keyringWrite  = acl.Permission{Resource: acl.Keyring, Level: acl.Write}
)

// route is a request of the HTTP API that does the same as a command.
type route struct{ method, path string }

// row is a command. Use newRow to make one.
type row struct {
	access access
	right  acl.Permission // what the token of an untrusted caller needs; see rightFor
	route  route          // the zero route if the HTTP API has no such operation; see routeFor
	// body returns the value to decode the request's body into, or nil if the request has
	// no body.
	body func(*requestHeader) any
	run  func(ctx context.Context, c *session, head *requestHeader, body any) (any, error)
	// emptyBody is the answer's body if the command returns none. It is nil for commands whose answer is only a header. For
	// all other commands, clients expect a body even with an error.
	emptyBody any
}

// noRequestBody stands for a request without a body.
type noRequestBody struct{}

// emptyMap encodes as an empty map, for an answer without content.
type emptyMap struct{}

// newRow makes a row for a command whose request body has the type Req. Req is noRequestBody if the request has no body. If run returns
// nil, the answer is only a header, unless the row is changed with withAnswerBody.
func newRow[Req any](a access, right acl.Permission, run func(context.Context, *session, *requestHeader, *Req) (any, error)) row {
	r := row{access: a, right: right, run: func(ctx context.Context, c *session, h *requestHeader, body any) (any, error) {
		req, _ := body.(*Req)
		return run(ctx, c, h, cmp.Or(req, new(Req))) // empty if the request has no body
	}}
	r.body = func(*requestHeader) any {
		if _, hasNoBody := any(new(Req)).(*noRequestBody); hasNoBody {
			return nil
		}
		return new(Req)
	}
	return r
}

// like returns a copy of r that the same callers may use as a route of the HTTP API.
func (r row) like(route route) row {
	r.route = route
	return r
}

// withAnswerBody returns a copy of r in which every answer has a body.
func (r row) withAnswerBody() row {
	r.emptyBody = emptyMap{}
	return r
}

// withRequestBodyOnlyForConsul returns a copy of r in which only requests in Consul's dialect have a body.
func (r row) withRequestBodyOnlyForConsul() row {
	body := r.body
	r.body = func(h *requestHeader) any {
		if isSerfDialect := h.Token == nil; isSerfDialect {
			return nil
		}
		return body(h)
	}
	return r
}

// rightFor returns the permission that a request with this body needs.
func (r row) rightFor(body any) acl.Permission {
	right := r.right
	switch req := body.(type) {
	case *wire.KeyringRequest:
		if req.Operation == wire.KeyringList {
			right = keyringRead
		}
	case *eventFireRequest:
		right.Name = req.Event.Name
	case *coordinateRequest:
		right.Name = req.Node
	}
	return right
}

// routeFor returns the request of the HTTP API that does the same as a request with this body. ok is false if there is none.
func (r row) routeFor(head *requestHeader, body any) (_ route, ok bool) {
	route := r.route
	if r.right.Resource == acl.Keyring && head.Command != cmdKeyring && head.Token == nil {
		return route, false // in Serf's dialect, a key command goes to the pool without the checks of the servers
	}
	switch req := body.(type) {
	case *wire.KeyringRequest:
		if req.Operation == wire.KeyringList {
			route = listKeysRoute
		}
	case *encryptionRequest:
		if req.Self {
			route = ownEncryptionRoute
		}
	case *eventFireRequest:
		route.path += req.Event.Name
	case *forceLeaveRequest:
		route.path += req.Node
	case *coordinateRequest:
		route.path += req.Node
	}
	return route, route.path != ""
}

// The routes that decide about commands.
var (
	membersRoute       = route{http.MethodGet, "/v1/agent/members"}
	coordinateRoute    = route{http.MethodGet, "/v1/coordinate/node/"}
	selfRoute          = route{http.MethodGet, "/v1/agent/self"}
	ownEncryptionRoute = route{http.MethodGet, "/v1/agent/encryption"}
	encryptionRoute    = route{http.MethodGet, "/v1/operator/encryption"}
	joinRoute          = route{http.MethodPut, "/v1/agent/join/"}
	leaveRoute         = route{http.MethodPut, "/v1/agent/leave"}
	forceLeaveRoute    = route{http.MethodPut, "/v1/agent/force-leave/"}
	reloadRoute        = route{http.MethodPut, "/v1/agent/reload"}
	eventRoute         = route{http.MethodPut, "/v1/event/fire/"}
	monitorRoute       = route{http.MethodGet, "/v1/agent/monitor"}
	verifyRoute        = route{http.MethodPut, "/v1/operator/encryption/verify"}
	listKeysRoute      = route{http.MethodGet, "/v1/operator/keyring"}
	changeKeysRoute    = route{http.MethodPut, "/v1/operator/keyring"}
)

// table has a row for each command.
var table = map[string]row{
	cmdHandshake: newRow(accessBeforeAuth, ignoresToken, handshake),
	cmdAuth:      newRow(accessBeforeAuth, ignoresToken, auth),
	cmdStop:      newRow(accessAnyone, ignoresToken, stopStream), // it ends only the caller's own streams

	cmdMembers:         newRow(accessRead, nodeRead, listMembers).like(membersRoute).withAnswerBody(),
	cmdMembersFiltered: newRow(accessRead, nodeRead, membersFiltered).like(membersRoute).withAnswerBody(),
	cmdMembersLAN:      newRow(accessRead, nodeRead, listMembers).like(membersRoute).withAnswerBody(),
	cmdMembersWAN:      newRow(accessRead, nodeRead, listMembers).like(membersRoute).withAnswerBody(),
	cmdGetCoordinate:   newRow(accessRead, nodeRead, getCoordinate).like(coordinateRoute).withAnswerBody(),
	cmdStats:           newRow(accessRead, agentRead, stats).like(selfRoute).withAnswerBody(),
	cmdEncryption:      newRow(accessRead, operatorRead, encryption).like(encryptionRoute).withAnswerBody(),

	cmdAgent: newRow(accessAnyone, ignoresToken, describeAgent).withAnswerBody(),

	cmdJoin:       newRow(accessPrivileged, agentWrite, join).like(joinRoute).withAnswerBody(),
	cmdLeave:      newRow(accessPrivileged, agentWrite, leave).like(leaveRoute),
	cmdForceLeave: newRow(accessPrivileged, operatorWrite, forceLeave).like(forceLeaveRoute),
	cmdReload:     newRow(accessPrivileged, agentWrite, reload).like(reloadRoute),
	cmdReloadRun:  newRow(accessPrivileged, agentWrite, reloadWithReport).like(reloadRoute).withAnswerBody(),
	cmdTags:       newRow(accessPrivileged, ignoresToken, setTags),

	cmdEvent:     newRow(accessPrivileged, ignoresToken, fireSerfEvent),
	cmdEventFire: newRow(accessPrivileged, eventWrite, fireEvent).like(eventRoute).withAnswerBody(),
	cmdQuery:     newRow(accessPrivileged, ignoresToken, query),
	cmdRespond:   newRow(accessPrivileged, ignoresToken, respond),
	// stream changes nothing, but the payloads of events may be confidential.
	cmdStream: newRow(accessPrivileged, ignoresToken, stream),

	// monitor changes nothing, but other users may not read the log file either (mode 0640).
	cmdMonitor: newRow(accessPrivileged, agentRead, monitor).like(monitorRoute),
	// This command changes nothing, but it makes the agent probe all members.
	cmdVerify: newRow(accessPrivileged, operatorWrite, verifyEncryption).like(verifyRoute).withAnswerBody(),

	cmdInstallKey: newRow(accessPrivileged, keyringWrite, keyCommand).like(changeKeysRoute).withAnswerBody(),
	cmdUseKey:     newRow(accessPrivileged, keyringWrite, keyCommand).like(changeKeysRoute).withAnswerBody(),
	cmdRemoveKey:  newRow(accessPrivileged, keyringWrite, keyCommand).like(changeKeysRoute).withAnswerBody(),
	cmdListKeys:   newRow(accessPrivileged, keyringRead, keyCommand).like(listKeysRoute).withAnswerBody().withRequestBodyOnlyForConsul(),
	cmdKeyring:    newRow(accessPrivileged, keyringWrite, keyring).like(changeKeysRoute).withAnswerBody(),
}
