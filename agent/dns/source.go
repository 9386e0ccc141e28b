package dns

import (
	"context"
	"net/netip"
	"time"

	"lictor/rpc/wire"
)

// Source gives access to the catalog.
type Source interface {
	// RPC calls a method on a server of this agent's datacenter. That server forwards
	// requests for other datacenters. The reply may refer to shared values, which the
	// caller must not change.
	RPC(ctx context.Context, method string, args, reply any) error
	// State returns the state of this server, or nil on a client agent.
	State() State
}

// State is the catalog of a server's datacenter, as far as this server knows it. Its
// methods do not block. Results may be shared and must not be changed. One of the
// channels returned with a result is closed when the result may have changed.
type State interface {
	// Rights identifies the current read permissions of this agent. Results that were read under a different value must
	// not be reused. Rights returns 0 if other servers must be asked; the other methods must not be called then.
	Rights() uint64
	// LastContact returns how long ago this server was last up to date: 0 on the leader,
	// and more than a century if it never was.
	LastContact() time.Duration
	// ReadyForConsistentReads reports whether this server is the leader and has applied
	// all changes that earlier leaders acknowledged.
	ReadyForConsistentReads() bool
	// Service returns the instances of a service that have the tag, healthy or not. An
	// empty tag selects all instances.
	Service(name, tag string) ([]wire.CheckServiceNode, []<-chan struct{}, error)
	// Node returns a node, or nil if there is none with this name.
	Node(name string) (*wire.Node, []<-chan struct{}, error)
	// HasNodesBelow reports whether there is a node whose name ends in "." + name.
	HasNodesBelow(name string) bool
	// Owners returns the name of the node that has the address. If there is none, node is
	// "" and services has the names of the services with that address.
	Owners(addr netip.Addr) (node string, services []string, err error)
}
