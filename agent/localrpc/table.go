package localrpc

import (
	"cmp"
	"context"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// access says who may use a command. Two kinds of callers pass every level: trusted callers (see the package comment) and, except for
// the commands about gossip keys, users in the unix socket's group. The levels say who else is permitted.
// mayRun applies them.
type access uint8

const (
	// The zero value is not valid: every row must set an access level.
	_ access = iota
	// accessBeforeAuth is for commands that may be used before authentication.
	accessBeforeAuth
	// accessAnyone permits every caller. If the agent has an auth key, the caller must have presented it, as for all levels below.
	accessAnyone
	// accessRead permits callers whose token has the row's permission. Over TCP, the agent's default token counts too, and without ACLs
	// every caller is permitted. On a unix socket, ACLs must be on, and the caller must send the token.
	accessRead
	// accessPrivileged permits, if ACLs are on, callers that send a token with the row's permission.
	accessPrivileged
)

// These are the permissions that commands need. They match those of the routes in the HTTP API, except for two reads (see mayRead):
//   - The member list needs node:read on all nodes, because it is not filtered.
//   - This agent's own encryption status accepts operator:read as well as agent:read.
var (
	// ignoresToken is for commands for which no permission matters: those open to every caller, and those that only Serf has.
	ignoresToken = acl.Permission{}

	nodeRead      = acl.Permission{Resource: acl.Node, Level: acl.Read} // for all nodes
	agentRead     = acl.Permission{Resource: acl.Agent, Level: acl.Read}
	agentWrite    = acl.Permission{Resource: acl.Agent, Level: acl.Write}
	operatorRead  = acl.Permission{Resource: acl.Operator, Level: acl.Read}
	operatorWrite = acl.Permission{Resource: acl.Operator, Level: acl.Write}
	eventWrite    = acl.Permission{Resource: acl.Event, Level: acl.Write}
	keyringRead   = acl.Permission{Resource: acl.Keyring, Level: acl.Read}
	keyringWrite  = acl.Permission{Resource: acl.Keyring, Level: acl.Write}
)

// row is a command. Use newRow to make one.
type row struct {
	access access
	right  acl.Permission // what the token of an untrusted caller needs; see rightFor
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
	}
	return right
}

// table has a row for each command.
var table = map[string]row{
	cmdHandshake: newRow(accessBeforeAuth, ignoresToken, handshake),
	cmdAuth:      newRow(accessBeforeAuth, ignoresToken, auth),
	cmdStop:      newRow(accessRead, ignoresToken, stopStream), // mayRun has rules of its own for this command

	cmdMembers:         newRow(accessRead, nodeRead, listMembers).withAnswerBody(),
	cmdMembersFiltered: newRow(accessRead, nodeRead, membersFiltered).withAnswerBody(),
	cmdMembersLAN:      newRow(accessRead, nodeRead, listMembers).withAnswerBody(),
	cmdMembersWAN:      newRow(accessRead, nodeRead, listMembers).withAnswerBody(),
	cmdGetCoordinate:   newRow(accessRead, nodeRead, getCoordinate).withAnswerBody(),
	cmdStats:           newRow(accessRead, agentRead, stats).withAnswerBody(),
	// Untrusted callers may read the encryption status: it has only counters, and what members announce to each other anyway.
	cmdEncryption: newRow(accessRead, operatorRead, encryption).withAnswerBody(),

	cmdAgent: newRow(accessAnyone, ignoresToken, describeAgent).withAnswerBody(),

	cmdJoin:       newRow(accessPrivileged, agentWrite, join).withAnswerBody(),
	cmdLeave:      newRow(accessPrivileged, agentWrite, leave),
	cmdForceLeave: newRow(accessPrivileged, operatorWrite, forceLeave),
	cmdReload:     newRow(accessPrivileged, agentWrite, reload),
	cmdReloadRun:  newRow(accessPrivileged, agentWrite, reloadWithReport).withAnswerBody(),
	cmdTags:       newRow(accessPrivileged, ignoresToken, setTags),

	cmdEvent:     newRow(accessPrivileged, ignoresToken, fireSerfEvent),
	cmdEventFire: newRow(accessPrivileged, eventWrite, fireEvent).withAnswerBody(),
	cmdQuery:     newRow(accessPrivileged, ignoresToken, query),
	cmdRespond:   newRow(accessPrivileged, ignoresToken, respond),
	// stream changes nothing, but the payloads of events may be confidential.
	cmdStream: newRow(accessPrivileged, ignoresToken, stream),

	// monitor changes nothing, but other users may not read the log file either (mode 0640).
	cmdMonitor: newRow(accessPrivileged, agentRead, monitor),
	// This command changes nothing, but it makes the agent probe all members.
	cmdVerify: newRow(accessPrivileged, operatorWrite, verifyEncryption).withAnswerBody(),

	cmdInstallKey: newRow(accessPrivileged, keyringWrite, keyCommand).withAnswerBody(),
	cmdUseKey:     newRow(accessPrivileged, keyringWrite, keyCommand).withAnswerBody(),
	cmdRemoveKey:  newRow(accessPrivileged, keyringWrite, keyCommand).withAnswerBody(),
	cmdListKeys:   newRow(accessPrivileged, keyringRead, keyCommand).withAnswerBody().withRequestBodyOnlyForConsul(),
	cmdKeyring:    newRow(accessPrivileged, keyringWrite, keyring).withAnswerBody(),
}
