package localrpc

import (
	"cmp"
	"context"

	"lictor/agent/acl"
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
	// accessReadMembers permits callers whose token may read all nodes. Over TCP, the agent's default token counts too, and without ACLs
	// every caller is permitted. On a unix socket, ACLs must be on, and the caller must send the token.
	accessReadMembers
	// accessReadAgent has the same rules as accessReadMembers, for the permission agent:read.
	accessReadAgent
	// accessReadEncryption has the same rules, for operator:read or agent:read.
	accessReadEncryption
	// accessPrivileged permits, if ACLs are on, callers that send a token with the permission that rightFor names.
	accessPrivileged
)

// readResources has the argument of Server.mayRead for each level that only reads.
var readResources = map[access]acl.Resource{accessReadMembers: acl.Node, accessReadAgent: acl.Agent, accessReadEncryption: acl.Operator}

// row is a command. Use newRow to make one.
type row struct {
	access access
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
func newRow[Req any](a access, run func(context.Context, *session, *requestHeader, *Req) (any, error)) row {
	r := row{access: a, run: func(ctx context.Context, c *session, h *requestHeader, body any) (any, error) {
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

// table has a row for each command.
var table = map[string]row{
	cmdHandshake: newRow(accessBeforeAuth, handshake),
	cmdAuth:      newRow(accessBeforeAuth, auth),
	cmdStop:      newRow(accessReadMembers, stopStream), // mayRun does not check the rights of the token for this command

	cmdMembers:         newRow(accessReadMembers, listMembers).withAnswerBody(),
	cmdMembersFiltered: newRow(accessReadMembers, membersFiltered).withAnswerBody(),
	cmdMembersLAN:      newRow(accessReadMembers, listMembers).withAnswerBody(),
	cmdMembersWAN:      newRow(accessReadMembers, listMembers).withAnswerBody(),
	cmdGetCoordinate:   newRow(accessReadMembers, getCoordinate).withAnswerBody(),
	cmdStats:           newRow(accessReadAgent, stats).withAnswerBody(),
	// Untrusted callers may read the encryption status: it has only counters, and what members announce to each other anyway.
	cmdEncryption: newRow(accessReadEncryption, encryption).withAnswerBody(),

	cmdAgent: newRow(accessAnyone, describeAgent).withAnswerBody(),

	cmdJoin:       newRow(accessPrivileged, join).withAnswerBody(),
	cmdLeave:      newRow(accessPrivileged, leave),
	cmdForceLeave: newRow(accessPrivileged, forceLeave),
	cmdReload:     newRow(accessPrivileged, reload),
	cmdReloadRun:  newRow(accessPrivileged, reloadWithReport).withAnswerBody(),
	cmdTags:       newRow(accessPrivileged, setTags),

	cmdEvent:     newRow(accessPrivileged, fireSerfEvent),
	cmdEventFire: newRow(accessPrivileged, fireEvent).withAnswerBody(),
	cmdQuery:     newRow(accessPrivileged, query),
	cmdRespond:   newRow(accessPrivileged, respond),
	// stream changes nothing, but the payloads of events may be confidential.
	cmdStream: newRow(accessPrivileged, stream),

	// monitor changes nothing, but other users may not read the log file either (mode 0640).
	cmdMonitor: newRow(accessPrivileged, monitor),
	// This command changes nothing, but it makes the agent probe all members.
	cmdVerify: newRow(accessPrivileged, verifyEncryption).withAnswerBody(),

	cmdInstallKey: newRow(accessPrivileged, keyCommand).withAnswerBody(),
	cmdUseKey:     newRow(accessPrivileged, keyCommand).withAnswerBody(),
	cmdRemoveKey:  newRow(accessPrivileged, keyCommand).withAnswerBody(),
	cmdListKeys:   newRow(accessPrivileged, keyCommand).withAnswerBody().withRequestBodyOnlyForConsul(),
	cmdKeyring:    newRow(accessPrivileged, keyring).withAnswerBody(),
}
