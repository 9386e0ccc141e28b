// Package reports finds out how the agents encrypt, which CAs they trust, and which servers have a CA's key. The other parts of package trust
// ask it before a change, and wait with it afterwards (ask.go). It also answers "lictor encryption" (status.go).
package reports

import (
	"context"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/encryption"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// Config configures a Poller. All fields are required. Only tests leave out LAN and Sources.
type Config struct {
	call.Server
	LAN    *gossip.Pool
	Access *access.ACLSystem
	Plan   *secureplan.Store // has the reports that the agents have sent
	// AutoEncrypt is auto_encrypt.allow_tls, which this server tells the leader during an eviction.
	AutoEncrypt bool

	Sources
}

// Sources are the functions with which this server's agent finds out how the agents encrypt.
type Sources struct {
	// Encryption reports how the agents of this datacenter encrypt. It may take some seconds.
	Encryption func(context.Context) ([]wire.EncryptionRow, error)
	// EncryptionOf is like Encryption, but asks only the agents for which wanted is true. The rows of the other agents are from their
	// gossip tags.
	EncryptionOf func(ctx context.Context, wanted func(*wire.EncryptionRow) bool) ([]wire.EncryptionRow, error)
	// LocalEncryption reports how this agent encrypts. It is required with Encryption.
	LocalEncryption func() wire.EncryptionRow
	// VerifyEncryption tests the ports of all agents of this datacenter, and returns a proof.Report as JSON. It takes some seconds.
	VerifyEncryption func(context.Context) ([]byte, error)
}

// Poller asks the agents how they encrypt, and waits for them. It is safe for concurrent use.
type Poller struct {
	cfg       Config
	log       hclog.Logger
	calls     *call.Methods
	collector *encryption.Collector // collects the self-reports of client agents, for a verification
}

// New returns a Poller, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Poller {
	p := &Poller{cfg: cfg, log: cfg.Log, calls: calls, collector: encryption.NewCollector(cfg.LAN, cfg.NodeID, cfg.Log)}
	calls.Add(p.methods()...)
	return p
}
