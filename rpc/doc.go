// Package rpc is the transport of the server port. It has the server that accepts connections, the table of methods with their
// permitted callers, the pool of client connections, and the router that chooses a server for each call. The files server*.go
// have the side that accepts connections, and client*.go the side that dials. Both sides use the other files.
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
// A peer must send its first complete request header within one deadline, which starts when the connection is accepted. Until
// then the connection is pending, and the number of pending connections is limited (see server_admit.go). The size of a
// message is checked before memory is allocated for it. Every method has a row in a table that says who may call it. A method
// without a row cannot be called.
//
// Each method limits the size of its requests. The memory for requests and responses in progress is limited for each address
// and in total. A call that would exceed a limit is refused with an error that makes clients retry.
//
// A session carries the calls of all users of an agent, so one bad message must not end the session. A request that is too
// large or nested too deeply is answered with an error. An answer that the caller cannot use, or malformed data, closes only
// one stream.
//
// While calls wait on a quiet connection, the pool pings the server. A connection is silent if the ping is not answered in
// time. The router then moves repeatable calls to another server. It fails writes only when there is more evidence that the
// server is gone (see client_failover.go).
//
// A call is repeatable if it may run twice without harm. The hold timeout (performance.rpc_hold_timeout) is how long the
// router retries a call while there is no server or no leader. To demote a server is to make calls try it last.
//
// The router retries in one loop (client_retry.go), whose policy is a table (client_retry_policy.go). Whatever needs the first answer of
// several servers uses one race (client_race.go). A server is silent or not (client_health.go). A slow connection is kept until it
// breaks, or another server has proved better; client_largecluster.go keeps thousands of agents from looking for one at once.
//
// The package limits the connections, streams and memory of a permitted caller, but not the rate of its calls.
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
