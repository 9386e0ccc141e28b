// Package rpc is the transport of the server port. It has the server that accepts
// connections, the table of methods with their permitted callers, the pool of client
// connections, and the router that chooses a server for each call.
//
// The first byte of a connection selects its protocol: 0 is one conversation, 1 is Raft, 3
// is TLS with another first byte inside, 4 is a yamux session with a conversation on each
// stream, 5 is a snapshot, 6 is the gossip of a network area, 8 is gRPC. 7 is TLS for
// agents that join, with one conversation inside. In a conversation, requests and responses take turns.
// Each has a header and a body, and each of these is one msgpack object. The encoding is
// the old form of msgpack, without the str8 and bin types.
//
// A peer must send its first complete request header within one deadline, which starts when
// the connection is accepted. Until then it holds one of a limited number of places. The
// size of a message is checked before memory is allocated for it. Every method has a row in
// a table that says who may call it. A method without a row cannot be called.
//
// Each method limits the size of its requests. The memory for requests and responses in
// progress is limited for each address and in total. A call that would exceed a limit is
// refused with an error after which clients try again.
//
// The package limits the connections, streams and memory of a permitted caller, but not how
// often it calls.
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
