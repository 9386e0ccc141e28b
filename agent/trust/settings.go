package trust

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config/discover"
	"lictor/agent/config/discover/clouds"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Settings is what this package needs from the configuration of a running agent. Nothing changes a Settings after it is built.
type Settings struct {
	Self enroll.Agent // describes this agent to package enroll, which reads and writes the files of its membership
	Dev  bool         // the agent keeps nothing on disk

	// Enrolled reports whether the agent has member.json, the file with settings from its cluster.
	Enrolled bool
	// Step is the step of "lictor secure" that is in force on this agent, and API is the cluster's decision about the HTTP API. Each
	// is "" if the cluster has decided nothing.
	Step, API string
	// Outdated lists the lines in the operator's files that these decisions override.
	Outdated []string
	// CertFile and CAFile are the files that RPC uses. They may be the cluster's or the operator's.
	CertFile, CAFile string
	// CertificateTTL is the lifetime of a certificate that a server issues to itself.
	CertificateTTL time.Duration

	Source  netip.Addr // the source address of outgoing connections; the zero address means any
	RPCPort int        // ports.server

	RetryJoin     Addresses
	RetryInterval time.Duration
	RetryMax      int // 0 means no limit
	// AutoConfigServers are further servers. A port in them is an RPC port, unlike a port in RetryJoin.
	AutoConfigServers Addresses

	AutoEncryptNames ExtraNames
	// AutoEncryptFallback means that auto_encrypt replaces CertFile for RPC if servers would refuse that certificate.
	AutoEncryptFallback bool
}

// isMember reports whether the agent has enrolled, and uses the certificate from the cluster. It says nothing about gossip.
func (s *Settings) isMember() bool { return s.Enrolled && s.usesClusterCertificate() }

// stateDir returns data_dir, or "" if the agent keeps nothing on disk.
func (s *Settings) stateDir() string {
	if s.Dev {
		return ""
	}
	return s.Self.DataDir
}

// usesClusterCertificate reports whether RPC uses the certificate from the cluster, and not one from an operator.
func (s *Settings) usesClusterCertificate() bool { return s.CertFile == s.Self.CertFile() }

// Addresses says where other agents are.
type Addresses struct {
	Fixed  []string
	Clouds []*discover.Query // find more addresses at cloud providers
}

func (a Addresses) isEmpty() bool { return len(a.Fixed)+len(a.Clouds) == 0 }

// finder returns a function that lists the addresses. Even with an error, it returns the fixed ones.
func (a Addresses) finder() func(context.Context) ([]string, error) {
	findInClouds := clouds.Find(a.Clouds, hclog.NewNullLogger())
	return func(ctx context.Context) ([]string, error) {
		found, err := findInClouds(ctx)
		return slices.Concat(a.Fixed, found), err
	}
}

// ExtraNames are the additional SANs that an agent requests for its certificate.
type ExtraNames struct {
	DNS []string
	IPs []net.IP
}

// EnrollSettings is what Enroll needs from the configuration of an agent that is about to start.
type EnrollSettings struct {
	Settings

	// An agent that is not enrolled yet takes the first of these three ways that applies.
	HasJoinToken   bool
	UsesAutoConfig bool
	CreatesCluster bool // authority.enabled

	GossipKey    []byte // the key in the configuration, or nil
	KeepsKeyring bool   // disable_keyring_file is false

	// For joining with a join token.
	JoinTokenOnStdin               bool
	JoinTokenFile                  string // "" unless the token is read from a file
	ChosenDatacenter, ChosenDomain string // "" unless a file or a flag sets them
	HTTPPort                       int
	SetsACLEnabled                 bool // the configuration has the key acl.enabled, with any value

	// For joining with auto_config.
	HasIntroToken   bool
	AutoConfigNames ExtraNames
	TLS             tlsutil.Config

	// For creating a cluster.
	CAIsOff         bool // connect.enabled is false
	Bootstrap       bool
	BootstrapExpect int
	CA              authority.Options
}

// mayMissSteps reports whether the cluster can take steps of "lictor secure" without this agent, after which it would refuse the agent.
func (s *Settings) mayMissSteps() bool {
	return s.Enrolled && s.Step != "" && s.Step != wire.SecureStrict.String()
}

// wantsToEnroll reports whether the configuration names a way to become a member.
func (s *EnrollSettings) wantsToEnroll() bool {
	return s.HasJoinToken || s.UsesAutoConfig || s.CreatesCluster
}
