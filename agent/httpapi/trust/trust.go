// Package trust has the HTTP handlers for whom a cluster trusts, and how it encrypts: its CA, join tokens, the roster, eviction, gossip
// keys, the steps of "lictor secure", and the certificates of services. The commands decode the answers into this package's types.
//
// Many of these routes give out secrets. The table of routes in package httpapi says who may call them.
package trust

import (
	"context"

	"lictor/agent/encryption/proof"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/trust/leaf"
	"lictor/rpc/wire"
)

// API has the handlers. Set its fields before the first request, and never change them.
type API struct {
	Agent    Agent
	Servers  *handler.Servers
	IsServer func() bool // reports whether this agent is a server
	Leaves   *leaf.Certs // the certificates of services
	// Proofs has the latest results of "encryption verify". The handlers add the results that they get from servers. It may be nil.
	Proofs *proof.Latest
}

// Agent is the part of the agent that the handlers need. Its methods may be called from any goroutine.
type Agent interface {
	Keyring(ctx context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error)
	// RotateKeys changes the gossip key of all datacenters, if the token permits that.
	RotateKeys(ctx context.Context, token string) (*wire.RotateKeysReply, error)
	// Encryption returns how the agents that req selects encrypt their traffic.
	Encryption(ctx context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error)
	// OwnEncryption is like Encryption, and describes only this agent.
	OwnEncryption() *wire.EncryptionStatus
	// VerifyEncryption probes what the ports of every live member of the LAN pool accept,
	// and of the WAN pool unless lanOnly is set. The error may be proof.ErrBusy.
	VerifyEncryption(ctx context.Context, lanOnly bool) (*proof.Report, error)
	// ImportCA lets the servers sign new certificates with the given CA. ca has its
	// certificate and private key in PEM. It returns an error on a client agent.
	ImportCA(ctx context.Context, ca []byte, caller wire.WriteRequest) error
}
