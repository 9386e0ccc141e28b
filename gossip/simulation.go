package gossip

import "github.com/hashicorp/memberlist"

// Simulation sits between a pool and the other members, so that a test can run thousands of agents in one process. It
// may hide members from the pool. Otherwise the work of the process would grow with the square of the number of agents.
type Simulation interface {
	// Transport returns the transport that memberlist uses in place of link. Both carry plaintext: link encrypts and decrypts.
	Transport(link memberlist.NodeAwareTransport) memberlist.NodeAwareTransport
	// NumAlive returns how many members are alive, including those that the pool has not heard of.
	NumAlive() int
}
