package localrpc

import (
	"cmp"
	"context"
)

// access says who may use a command.
type access uint8

const (
	_         access = iota // zero: a row that does not set it is a bug
	open                    // anybody, even before authentication
	anyone                  // every caller, but only with the auth key if there is one
	read                    // also other users of this machine, over TCP, if their token permits it; if there is an auth key, only callers that have it
	readAgent               // like read, for what is about this agent and not about the members
	change                  // trusted callers only: the agent's own user, root, or a caller with the auth key
)

// row is a command. Use newRow to make one.
type row struct {
	access access
	// body returns the value to decode the request's body into, or nil if the request has
	// no body.
	body func(*requestHeader) any
	run  func(ctx context.Context, c *session, head *requestHeader, body any) (any, error)
	// empty is the answer's body if the command returns none. It is nil if the answer is
	// only a header. Clients of the other commands expect a body even with an error.
	empty any
}

// none stands for a request without a body.
type none struct{}

// nothing encodes as an empty map, for an answer without content.
type nothing struct{}

// newRow makes a row for a command. If run returns nil, the answer is only a header; see
// answering.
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
	// This only returns what members announce to each other anyway, and counters.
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
	cmdStream:    newRow(change, stream), // event payloads may be confidential

	cmdMonitor: newRow(change, monitor),                      // the log file has mode 0640 as well
	cmdVerify:  newRow(change, verifyEncryption).answering(), // it makes the agent probe all members

	cmdInstallKey: newRow(change, key).answering(),
	cmdUseKey:     newRow(change, key).answering(),
	cmdRemoveKey:  newRow(change, key).answering(),
	cmdListKeys:   newRow(change, key).answering().consulBody(),
	cmdKeyring:    newRow(change, keyring).answering(),
}
