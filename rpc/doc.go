// Package rpc is the transport of the server port. This package has what the callers and the handlers of a call share: the errors of a call
// (errors.go) and what they mean for another attempt (attempts.go), write IDs (writeid.go), and the budget of memory for requests and
// replies (budget.go). The rest is below it:
//   - server accepts connections, finds out who calls, and runs the handlers of a table of methods, within limits.
//   - client keeps the connections to servers, and finds out when a server is slow.
//   - client/route chooses the server for a call, retries, and moves calls away from a slow server.
//   - probe tests what a port accepts.
//   - subscribe has the streams of changes that run over gRPC.
//   - wire has the requests and responses, and the facts about each method.
//   - internal has the msgpack codec, yamux sessions, sockets and traffic counters, which both ends use.
//
// Code outside this folder, and tests, import the first four as rpcserver, rpcclient, rpcroute and rpcprobe.
//
// The first byte of a connection selects its protocol:
//   - 0 is one conversation.
//   - 1 is Raft.
//   - 3 is TLS, with another first byte inside.
//   - 4 is a yamux session, with a conversation on each stream.
//   - 5 is a snapshot.
//   - 6 is the gossip of a network area.
//   - 7 is TLS for joining agents, with one conversation inside.
//   - 8 is gRPC.
//
// A conversation is a sequence of requests, in which each request is answered before the next is read. Requests and responses
// have a header and a body, which are one msgpack object each. The encoding is the old form of msgpack, without the str8 and
// bin types.
//
// A session carries the calls of all users of an agent, so one bad message must not end the session. A request that is too
// large or nested too deeply is answered with an error. An answer that the caller cannot use, or malformed data, closes only
// one stream.
//
// A call is repeatable if it may run twice without harm.
package rpc

// First bytes of the RPC port.
const (
	ByteRPC      byte = 0
	ByteRaft     byte = 1
	ByteTLS      byte = 3
	ByteMux      byte = 4
	ByteSnapshot byte = 5
	ByteGossip   byte = 6
	ByteJoining  byte = 7
	ByteGRPC     byte = 8
)
