package server

import (
	"net/netip"
	"time"

	"lictor/agent/acl/introtoken"
	"lictor/agent/members"
	"lictor/agent/server/access"
	"lictor/agent/server/call"
	"lictor/agent/server/cluster/verification"
	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/snapshots/backup"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// These aliases let package agent fill in the settings of the server's parts, although it imports no package below this one.
type (
	RaftConfig           = consensus.Config
	RaftSettings         = consensus.Settings
	BoltSettings         = storage.BoltSettings
	ACLSettings          = access.Settings
	CertificateSettings  = certificates.Settings
	BackupSettings       = backup.Settings
	RequestLimits        = call.RequestLimits
	VerificationSettings = verification.Settings
)

// Settings is what a server needs from the agent's configuration. The settings of the parts hold only plain values here.
// OpenLog and Configure add the functions, and the references to other parts.
type Settings struct {
	Node, Datacenter string
	DataDir          string     // "" if the server keeps nothing on disk
	Source           netip.Addr // the source address of outgoing connections; the zero address means any

	Bootstrap       bool // this server may create a cluster alone
	BootstrapExpect int
	HasRetryJoin    bool
	PlaintextDev    bool // -dev without keys

	Raft         RaftConfig // without the fields NodeID, DataDir, Bootstrap and Settings
	Autopilot    wire.AutopilotConfig
	Verification VerificationSettings
	ACL          ACLSettings
	Certificates CertificateSettings
	CA           *authority.Options // nil if the cluster gets no CA
	IntroTokens  *introtoken.Config // auto_config.authorization; nil if this server accepts no intro tokens

	ReconnectTimeoutLAN, ReconnectTimeoutWAN time.Duration
	RPCHoldTimeout, LeaveDrainTime           time.Duration
	DefaultQueryTime, MaxQueryTime           time.Duration
	SessionTTLMin                            time.Duration
	IntentionPolicy                          string // see Config
	Streaming                                bool   // rpc.enable_streaming: client agents may get changes of services as a stream

	// WrittenProtections has the settings of access control that the configuration sets explicitly, to any value.
	WrittenProtections members.Protections
	// TakeoverBlockers describes each setting that a release of Consul interprets differently from Lictor (see LogSettings).
	TakeoverBlockers func(release string) []string

	Reloadable Reloadable
}

// Reloadable holds the settings that Server.Reload can change.
type Reloadable struct {
	Raft        RaftSettings
	Protections members.Protections // the settings of access control that guard the server's data
	Backup      BackupSettings
	Port        PortLimits
	Requests    RequestLimits
}

// PortLimits holds the configured limits of the RPC port.
type PortLimits struct {
	LargestValue      int // bytes of the largest value, transaction or HTTP body that the configuration permits
	MaxConnsPerClient int
	MaxHeaderBytes    int
	MaxResponse       int // bytes
	HandshakeTimeout  time.Duration
}

// Sizes for the limit of a request's body. The limit is at least minBody. If larger
// values or transactions are allowed, it is their size plus bodyOverhead for the rest of the
// request.
const (
	minBody      = 1 << 20
	bodyOverhead = 256 << 10
)

// rpcLimits combines the configured limits with those that follow from the machine's memory.
func rpcLimits(l PortLimits) rpcserver.Limits {
	bodyBytes := max(minBody, l.LargestValue+bodyOverhead)
	return rpcserver.Limits{
		HandshakeTimeout: l.HandshakeTimeout, MaxConnsPerClient: l.MaxConnsPerClient, HeaderBytes: l.MaxHeaderBytes,
		BodyBytes: bodyBytes, ReplyBytes: l.MaxResponse,
	}
}

// DiskAsNeeded is the default of RaftSettings.MinFreeDisk.
const DiskAsNeeded = storage.AsMuchAsNeeded
