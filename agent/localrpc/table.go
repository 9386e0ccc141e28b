package localrpc

import (
	"cmp"
	"context"
)

// access says who may use a command. The group of a unix socket has its own rule: see mayRun.
type access uint8

const (
	// The zero value is not valid: every row must set an access level.
	_ access = iota
	// open commands may be used before authentication.
	open
	// anyone permits every caller. If the agent has an auth key, the caller must have presented it, as for all levels below.
	anyone
	// read permits trusted callers, and other local users whose token may read the members. A caller is trusted if it has
	// presented the auth key or, if there is no key, if it is an operator (see peercred.User).
	read
	// readAgent is like read, but the token must be allowed to read the information about this agent.
	readAgent
	// change permits trusted callers and, with access control, callers whose token has the permission that rightFor names.
	change
)

// row is a command. Use newRow to make one.
type row struct {
	access access
	// body returns the value to decode the request's body into, or nil if the request has
	// no body.
	body func(*requestHeader) any
	run  func(ctx context.Context, c *session, head *requestHeader, body any) (any, error)
	// empty is the answer's body if the command returns none. It is nil for commands whose answer is only a header. For
	// all other commands, clients expect a body even with an error.
	empty any
}

// none stands for a request without a body.
type none struct{}

// nothing encodes as an empty map, for an answer without content.
type nothing struct{}

// newRow makes a row for a command whose request body has the type Req. Req is none if the request has no body. If run returns
// nil, the answer is only a header, unless the row is changed with answering.
func newRow[Req any](a access, run func(context.Context, *session, *requestHeader, *Req) (any, error)) row {
	r := row{access: a, run: func(ctx context.Context, c *session, h *requestHeader, body any) (any, error) {
		req, _ := body.(*Req)
		return run(ctx, c, h, cmp.Or(req, new(Req))) // empty if the request has no body
	}}
	r.body = func(*requestHeader) any {
		if _, without := any(new(Req)).(*none); without {
			return nil
		}
		return new(Req)
	}
	return r
}

// answering returns r changed so that every answer has a body.
func (r row) answering() row {
	r.empty = nothing{}
	return r
}

// consulBody returns r changed so that only requests in Consul's dialect have a body.
func (r row) consulBody() row {
	body := r.body
	r.body = func(h *requestHeader) any {
		if h.Token == nil {
			return nil
		}
		return body(h)
	}
	return r
}

// table has a row for each command.
var table = map[string]row{
	cmdHandshake: newRow(open, handshake),
	cmdAuth:      newRow(open, auth),
	cmdStop:      newRow(read, stopStream),

	cmdMembers:         newRow(read, listMembers).answering(),
	cmdMembersFiltered: newRow(read, membersFiltered).answering(),
	cmdMembersLAN:      newRow(read, listMembers).answering(),
	cmdMembersWAN:      newRow(read, listMembers).answering(),
	cmdGetCoordinate:   newRow(read, getCoordinate).answering(),
	cmdStats:           newRow(readAgent, stats).answering(),
	// Untrusted callers may read the encryption status: it has only counters, and what members announce to each other anyway.
	cmdEncryption: newRow(readAgent, encryption).answering(),

	cmdAgent: newRow(anyone, describeAgent).answering(),

	cmdJoin:       newRow(change, join).answering(),
	cmdLeave:      newRow(change, leave),
	cmdForceLeave: newRow(change, forceLeave),
	cmdReload:     newRow(change, reload),
	cmdReloadRun:  newRow(change, reloadWith).answering(),
	cmdTags:       newRow(change, setTags),

	cmdEvent:     newRow(change, fireSerfEvent),
	cmdEventFire: newRow(change, fireEvent).answering(),
	cmdQuery:     newRow(change, query),
	cmdRespond:   newRow(change, respond),
	// stream changes nothing, but the payloads of events may be confidential.
	cmdStream: newRow(change, stream),

	// monitor changes nothing, but other users may not read the log file either (mode 0640).
	cmdMonitor: newRow(change, monitor),
	// This command changes nothing, but it makes the agent probe all members.
	cmdVerify: newRow(change, verifyEncryption).answering(),

	cmdInstallKey: newRow(change, key).answering(),
	cmdUseKey:     newRow(change, key).answering(),
	cmdRemoveKey:  newRow(change, key).answering(),
	cmdListKeys:   newRow(change, key).answering().consulBody(),
	cmdKeyring:    newRow(change, keyring).answering(),
}
