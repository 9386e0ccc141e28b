package wire

import "time"

// This file has the types with which the leader checks that all servers have the same data. Each server computes hashes of its state
// at the same log index, and the leader compares them.

// VerificationStart is the reply of Verification.Begin. From Index on, the server keeps its state after each log entry.
type VerificationStart struct {
	Index uint64
	Build string // see version.Tag. The digests of different releases cannot be compared
}

// DigestsRequest is the request of Verification.Digests.
type DigestsRequest struct {
	Index uint64 // of the log entry after which the state is wanted
	// Applied is Raft's applied index on the leader. The called server first waits until it has applied that index too. Until
	// then, it may lack a snapshot that the leader has restored, and so have other data at Index.
	Applied uint64
}

// Digests is the reply of Verification.Digests.
type Digests struct {
	Tables map[string][]byte // a hash of each table of the state, by its name
	Took   time.Duration     // to compute them
}
