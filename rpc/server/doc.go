// Package server serves the RPC port. Package rpc describes its protocols.
//
// A peer must send its first complete request header within one deadline, which starts when the connection is accepted. Until
// then the connection is pending, and the number of pending connections is limited. The size of a message is checked before memory
// is allocated for it. Every method has a row in a table that says who may call it. A method without a row cannot be called.
//
// Each method limits the size of its requests. The memory for requests and responses in progress is limited for each address
// and in total. A call that would exceed a limit is refused with an error that makes clients retry. The package limits the connections,
// streams and memory of a permitted caller, but not the rate of its calls.
//
// A connection passes through these files, in this order:
//   - server.go accepts it, and admit.go decides which connections stay at a limit.
//   - firstbyte.go finds its protocol, and handshake.go decides when its TLS handshake may compute. grpc.go hands over gRPC.
//   - conn.go and peer.go decide who the peer is.
//   - session.go serves its streams. streams.go limits them and their calls, and backpressure.go their unread bytes.
//   - conversation.go reads each request, and table.go says who may call its method. memory.go says how its memory is counted.
//   - call.go is what the handler sees, and reply.go sends the answer.
//   - recheck.go ends it if new TLS settings refuse it, and finish.go when the server stops.
//
// limits.go has the limits with their defaults. refusal.go logs what is refused, and traffic.go reports the counts.
package server
