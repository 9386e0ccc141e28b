// Package certificates decides who gets a certificate from the cluster's CA: agents that join with a join token, with
// auto_encrypt or with auto_config, agents that renew theirs, services, and servers of Consul. It also gives the private
// key of the CA to the other servers. Package authority makes the certificates.
package certificates

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/acl/introtoken"
	"lictor/agent/server/call"
	"lictor/agent/server/security/authority"
	"lictor/gossip"
	"lictor/loglimit"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Config configures an Issuer. All fields are required. Only tests leave out LAN and Members.
type Config struct {
	call.Server
	LAN *gossip.Pool
	// RaftServers returns the servers in the Raft configuration.
	RaftServers func(context.Context) ([]*wire.RaftServer, error)

	Settings
}

// Settings has what this server is told about certificates. Domain and TLS are required.
type Settings struct {
	// Domain and TLS are those of this agent. New members get certificates for them.
	Domain string
	TLS    *tlsutil.Configurator
	// Authority has the private key of the cluster's CA. It is nil if the cluster has no CA
	// (connect.enabled = false).
	Authority *authority.Authority
	// ManualCAs returns the CAs in this server's own configuration, in PEM. It returns nil if
	// they come from the cluster. The default is TLS.Roots.
	ManualCAs func() []byte
	// CertificateTTL is how long an issued certificate is valid; the default is 72h. An agent
	// can renew it for RenewExpiredFor after that; the default is 720h.
	CertificateTTL, RenewExpiredFor time.Duration
	// AutoEncrypt is auto_encrypt.allow_tls: every client agent that asks gets a certificate.
	AutoEncrypt bool
	// AutoConfig verifies the tokens of client agents with auto_config. It is nil if this server
	// gives them no configuration.
	AutoConfig *introtoken.Verifier
}

// Defaults of Settings.
const (
	certificateTTL  = 72 * time.Hour
	renewExpiredFor = 720 * time.Hour
)

// Issuer gives out certificates. It is safe for concurrent use.
type Issuer struct {
	cfg        Config
	log        hclog.Logger
	logLimit   loglimit.Limiter // limits log lines that callers can cause
	refusals   *call.Refusals
	calls      *call.Methods
	lastSigner atomic.Pointer[hashedCA] // what SignerHash has found
	// Guard says who can get a certificate while a server is shut out.
	Guard Guard
}

// New returns an Issuer, and adds its methods to calls. It starts no goroutines.
func New(cfg Config, calls *call.Methods) *Issuer {
	cfg.CertificateTTL = cmp.Or(cfg.CertificateTTL, certificateTTL)
	cfg.RenewExpiredFor = cmp.Or(cfg.RenewExpiredFor, renewExpiredFor)
	if cfg.ManualCAs == nil && cfg.TLS != nil {
		cfg.ManualCAs = cfg.TLS.Roots
	}
	iss := &Issuer{cfg: cfg, log: cfg.Log, refusals: call.NewRefusals(cfg.Log), calls: calls}
	calls.Add(
		call.Read(calls, wire.MethodConnectCARoots, call.Free, iss.checkAuthority, caRoots),
		iss.signMethod(),
		// The callers of these prove in the request who they are, and have no token yet.
		call.Raw(wire.MethodAutoEncryptSign, call.Free, calls.AfterLog(call.WithPeer(iss.autoEncrypt))),
		call.Raw(wire.MethodAutoConfigInitialConfiguration, call.Free, calls.AfterLog(call.WithPeer(iss.initialConfiguration))),
		call.Raw(wire.MethodAuthorityJoin, call.Free, call.WithPeer(iss.join)),
		call.Raw(wire.MethodAuthorityRenew, call.Free, call.WithPeer(iss.renew)),
		call.Raw(wire.MethodAuthorityKey, call.Free, calls.AfterLog(call.WithPeer(iss.giveCAKey))), // only for servers
		call.WithCertificate(call.Routed(calls, wire.MethodAuthorityCreateToken, call.Needs(mayCreateJoinToken), iss.checkCreateToken, iss.createToken)),
		call.WithCertificate(call.Routed(calls, wire.MethodAuthorityRevokeToken, call.To(acl.Operator, acl.Write), checkRevokeToken, iss.revokeToken)),
		call.Read(calls, wire.MethodAuthorityListTokens, call.To(acl.Operator, acl.Read), nil, listTokens),
	)
	return iss
}
