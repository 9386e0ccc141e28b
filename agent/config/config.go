// Package config reads the agent's configuration files and flags into one validated Config. The agent and the validate command
// use the same loader. Nothing changes a Config after Load has returned it. The keys, and the rules for merging several files,
// are those of Consul.
//
// Load parses each source (a file, or flags) into a tree, checks the tree against the schema, merges the trees, and builds the
// Config from the result. A mistake is an error if it prevents the start. It is a "fault" if the agent can start without the
// setting: the agent logs it, and the validate command fails. A "protecting key" is a security setting. A "member" is an agent
// that has got its certificate and some settings from its cluster.
//
// Every error and warning names the file, the line and the key. None contains the value of a
// secret, even if the file is so broken that the loader cannot tell which part is secret.
//
// The package does not protect against the people who may write the configuration files: they
// decide what the agent does.
package config

import (
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"lictor/agent/config/discover"
	"lictor/agent/dns"
	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/agent/services/watches"
	"lictor/agent/telemetry/audit"
	"lictor/tlsutil"
)

// Config is the whole configuration. It is validated, address templates are expanded, and
// defaults are filled in. Each part of the agent gets only the fields that it needs.
//
// A field with the tag "key" has the value of that key. If the key is a stanza, the fields of the struct are
// named like its keys. The methods of builder compute the other fields.
type Config struct {
	Node        Node
	Network     Network
	Ports       Ports
	Listeners   Listeners
	Join        Join
	Member      Member
	Gossip      Gossip
	TLS         TLS
	AutoEncrypt AutoEncrypt
	AutoConfig  AutoConfig
	ACL         ACL `key:"acl"`
	Limits      Limits
	Server      ServerOptions
	HTTP        HTTP
	DNS         dns.Settings
	Log         Log
	Audit       []audit.Sink // nil if the audit log is off
	Telemetry   Telemetry    `key:"telemetry"`
	RunTime     RunTime
	Health      Health

	// Services, Checks and Watches are the definitions in the files, in order. Each is
	// validated. A service or check replaces an earlier one with the same id.
	Services []*registry.Service
	Checks   []*checks.Definition
	Watches  []*watches.Definition

	// Faults are invalid settings and definitions that the agent runs without. Each names the file and the key, and
	// says what the agent does instead.
	Faults []string
	// Warnings are other problems that did not make Load fail. Each names the file and the key.
	// None contains the value of a secret.
	Warnings []string
	// Missing lists what else an agent would need to start on this machine. Only LoadPaths and its variants set it; Load returns these
	// problems as errors.
	Missing []string
	// Unprotected has those of the Warnings that are about a protection that has no effect until another key is set.
	Unprotected []string
	// Outdated lists the lines in the user's files that are weaker than the cluster's decision (lictor secure), each
	// with the suggested change. These lines have no effect.
	Outdated []string

	faults   mistakes         // the faults whose texts are in Faults
	settings map[string]value // by key, for Diff and DebugMap
	builder  *builder         // built this Config; Reloaded uses it again
}

// Node identifies this agent.
type Node struct {
	Name              string
	ID                string // "" means the id in DataDir/node-id, which is created if it is missing
	DisableHostNodeID bool   `key:"disable_host_node_id"`
	Meta              map[string]string
	Datacenter        string // lower case
	PrimaryDatacenter string
	Domain            string // without the final dot: "consul"
	AltDomain         string
	DataDir           string `key:"data_dir"` // "" only in dev mode
	Server            bool   `key:"server"`
	PidFile           string `key:"pid_file"`
	Dev               bool   // -dev: keep everything in memory and write nothing
	DevKeys           bool   // -dev: create the gossip key and the certificate for RPC, if the configuration lacks them
	DevHTTPS          bool   // -dev: create the certificate for HTTPS, if the configuration lacks it. DevKeys implies it
}

// StateDir returns the folder for everything that must survive a restart. It returns ""
// with -dev, because the agent then writes nothing.
func (n Node) StateDir() string {
	if n.Dev {
		return ""
	}
	return n.DataDir
}

// Network has the addresses that the agent listens on and those that it advertises to others.
type Network struct {
	Bind           netip.Addr
	AdvertiseLAN   netip.Addr
	AdvertiseWAN   netip.Addr
	Client         []netip.Addr
	SerfLAN        netip.Addr // bind address of the LAN pool
	SerfWAN        netip.Addr
	SerfLANAllowed []netip.Prefix // empty: every address is allowed
	SerfWANAllowed []netip.Prefix
	TaggedAddrs    map[string]string
	UnixSockets    UnixSockets `key:"unix_sockets"`
}

// Source returns the address that outgoing RPC connections come from. It is the bound
// address, because servers look up callers without a certificate by their address in
// gossip. It is the zero address, which means any, if the agent is bound to all
// addresses.
func (n Network) Source() netip.Addr {
	if n.Bind.IsUnspecified() {
		return netip.Addr{}
	}
	return n.Bind
}

// UnixSockets has the owner and the mode of the unix sockets that the agent creates.
type UnixSockets struct {
	User, Group string
	Mode        string // octal, "" means 0600
}

// Ports are the configured ports. -1 turns a port off.
type Ports struct {
	DNS, HTTP, HTTPS, SerfLAN, SerfWAN, Server, RPC int
}

// Listeners are the addresses that the agent listens on for clients, as "ip:port" or
// "unix:///path". If a list is empty, the interface is off.
type Listeners struct {
	HTTP, HTTPS, DNS, RPC []string
	// OptionalHTTPS and OptionalRPC report that the interface has a default port that Consul does not open. Other programs may use
	// that port, so the agent goes without the interface if the port is taken.
	OptionalHTTPS, OptionalRPC bool
}

// Join has the settings for joining and leaving a cluster.
type Join struct {
	RetryLAN, RetryWAN        []string
	CloudLAN, CloudWAN        []*discover.Query // find more addresses at cloud providers
	RetryIntervalLAN          time.Duration     `key:"retry_interval"`
	RetryIntervalWAN          time.Duration     `key:"retry_interval_wan"`
	RetryMaxLAN, RetryMaxWAN  int               // attempts; 0 = no limit
	RejoinAfterLeave          bool              `key:"rejoin_after_leave"`
	LeaveOnTerminate          bool
	SkipLeaveOnInterrupt      bool
	ReconnectTimeoutLAN       time.Duration `key:"reconnect_timeout"`
	ReconnectTimeoutWAN       time.Duration `key:"reconnect_timeout_wan"`
	AdvertiseReconnectTimeout time.Duration `key:"advertise_reconnect_timeout"`
	LeaveDrainTime            time.Duration `key:"performance.leave_drain_time"`
	ServerRejoinAgeMax        time.Duration `key:"server_rejoin_age_max"`
}

// Member says how this agent becomes a member of a cluster that issues the certificates of
// its agents. An agent that is a member already needs none of it.
type Member struct {
	File           string // the file with the settings from the cluster; "" if the agent is not a member
	Step           string // the encryption step that the cluster decided with lictor secure; "" for none
	API            string // the cluster's decision for the HTTP API: https, only-https, or "" for none
	CreatesCluster bool   // authority.enabled: create a new cluster
	UsesAutoConfig bool   // auto_config.enabled: join with the token in Config.AutoConfig
	Token          Secret // the join token, if it was given as a flag or in the environment
	TokenFile      string // has the join token; "-" means standard input
	// Node, Datacenter and Domain are "" unless a file or a flag sets them.
	Node, Datacenter, Domain string
	// Unreadable is why LoadPathsAsMember could not read the membership file, or nil. For an agent, that is an error of Load.
	Unreadable error
}

// Wanted reports whether the agent has to become a member before it starts.
func (m Member) Wanted() bool {
	if m.File != "" {
		return false
	}
	return m.CreatesCluster || m.HasToken() || m.UsesAutoConfig
}

// HasToken reports whether a join token was given.
func (m Member) HasToken() bool { return !m.Token.Empty() || m.TokenFile != "" }

// Gossip has the encryption and the timers of the LAN and the WAN pool.
type Gossip struct {
	Encrypt            Secret // the decoded key; empty if none is configured
	VerifyIncoming     bool   `key:"encrypt_verify_incoming"`
	VerifyOutgoing     bool   `key:"encrypt_verify_outgoing"`
	DisableKeyringFile bool   `key:"disable_keyring_file"`
	// AllowPlaintext lets the agent start without a key although it had one before. No other setting implies it.
	AllowPlaintext bool `key:"encrypt_allow_plaintext"`
	// RotateInterval is the age at which the servers change the key. 0 means never.
	RotateInterval time.Duration `key:"encrypt_rotate_interval"`
	LAN            GossipTimers  `key:"gossip_lan"`
	WAN            GossipTimers  `key:"gossip_wan"`
}

// GossipTimers has the settings of gossip_lan or gossip_wan.
type GossipTimers struct {
	GossipNodes    int
	GossipInterval time.Duration
	ProbeInterval  time.Duration
	ProbeTimeout   time.Duration
	SuspicionMult  int
	RetransmitMult int
}

// TLS has the TLS settings of internal_rpc and https. Values from tls.defaults are filled in. If
// VerifyServerHostname is true, then VerifyOutgoing is true too: checking only the name would not be secure
// (CVE-2018-19653).
type TLS struct {
	InternalRPC tlsutil.Stanza
	HTTPS       tlsutil.Stanza
	Thresholds  tlsutil.Thresholds // telemetry.certificate
}

// Limits has the limits on connections, rates, sizes and times.
type Limits struct {
	HTTPMaxConnsPerClient int
	FilesForConns         int           // how many connections of all ports the limit on open files has room for
	HTTPSHandshakeTimeout time.Duration `key:"limits.https_handshake_timeout"`
	RPCHandshakeTimeout   time.Duration `key:"limits.rpc_handshake_timeout"`
	RPCClientTimeout      time.Duration `key:"limits.rpc_client_timeout"`
	RPCHoldTimeout        time.Duration `key:"performance.rpc_hold_timeout"`
	RPCMaxConnsPerClient  int
	RPCMaxHeaderBytes     int
	RPCRate               float64 `key:"limits.rpc_rate"` // per second; 0 = unlimited
	RPCMaxBurst           int
	Requests              RequestLimits `key:"limits.request_limits"`
	HTTPMaxBodySize       int           // bytes, of requests other than those for keys and transactions
	KVMaxValueSize        int           // bytes
	TxnMaxReqLen          int           // bytes, never less than KVMaxValueSize
	MaxResponseSize       int           // bytes; 0 = derived from the memory
	DefaultQueryTime      time.Duration `key:"default_query_time"` // for a blocking query that does not say how long to wait
	MaxQueryTime          time.Duration `key:"max_query_time"`     // for any blocking query, before jitter is added
}

// RequestLimits is limits.request_limits: how many requests per second a server answers.
type RequestLimits struct {
	Mode                string  // RequestsDisabled, RequestsPermissive or RequestsEnforcing
	ReadRate, WriteRate float64 // 0 = unlimited
}

// The values of limits.request_limits.mode.
const (
	RequestsDisabled   = "disabled"
	RequestsPermissive = "permissive" // requests above the rates are answered, counted and logged
	RequestsEnforcing  = "enforcing"  // they are refused
)

// ServerOptions has the settings that only servers use.
type ServerOptions struct {
	Bootstrap       bool `key:"bootstrap"`
	BootstrapExpect int  `key:"bootstrap_expect"`
	Protocol        int  `key:"protocol"`
	RaftProtocol    int  `key:"raft_protocol"`
	Raft            Raft
	Autopilot       Autopilot `key:"autopilot"`
	Authority       Authority
	Backup          Backup
	SessionTTLMin   time.Duration
	IntentionPolicy string `key:"default_intention_policy"` // "allow", "deny", or "" for the default policy of the ACLs
	Streaming       bool   // rpc.enable_streaming: client agents may get changes of services as a stream
}

// Authority has the settings of the cluster's CA, which are in the stanzas "authority"
// and "connect".
type Authority struct {
	Off             bool          // connect.enabled = false: the cluster gets no CA
	CertificateTTL  time.Duration `key:"authority.certificate_ttl"` // lifetime of all new certificates; 0 if it is not set
	LeafCertTTL     time.Duration // connect.ca_config.leaf_cert_ttl; 0 if it is not set
	RenewExpiredFor time.Duration `key:"authority.renew_expired_for"` // how long a member can stay away

	// The fields below are from connect.ca_config, for a new CA: see authority.Options.
	ClusterID  string
	Own        *OwnCA // nil without root_cert and private_key
	KeyType    string
	KeyBits    int
	CALifetime time.Duration
}

// OwnCA is a CA that the operator provides, in PEM. Cert is a secret too, because some operators put the private key
// into both fields.
type OwnCA struct{ Cert, Key Secret }

// Raft has the settings raft_* and performance.raft_multiplier.
type Raft struct {
	Multiplier        int           // 1 to 10, or 0 if it is not set; multiplies the election, heartbeat and lease timeouts
	SnapshotThreshold int           // log entries
	SnapshotInterval  time.Duration `key:"raft_snapshot_interval"`
	TrailingLogs      int
	MinFreeDiskMB     int  // servers refuse writes if less is free; 0 = never, -1 = not set
	PrevoteDisabled   bool `key:"raft_prevote_disabled"`
	DisableLogCache   bool `key:"raft_logstore.disable_log_cache"`
	SegmentSizeMB     int  `key:"raft_logstore.wal.segment_size_mb"` // size of one file of the log
	NoFreelistSync    bool `key:"raft_logstore.boltdb.no_freelist_sync"`
	KeepBoltDB        bool // raft_logstore.backend is "boltdb": a raft.db stays in use after the takeover from Consul

	Verify         bool          `key:"raft_logstore.verification.enabled"` // servers compare their data
	VerifyInterval time.Duration `key:"raft_logstore.verification.interval"`
}

// Autopilot has the settings of the autopilot stanza. They are used when a new cluster starts. After that, the
// configuration in Raft applies.
type Autopilot struct {
	CleanupDeadServers      bool
	LastContactThreshold    time.Duration
	MaxTrailingLogs         int
	MinQuorum               int
	ServerStabilizationTime time.Duration
}

// Health has the settings for health checks.
type Health struct {
	EnableScripts      bool          `key:"enable_script_checks"`       // checks may run programs, even those registered through the API
	EnableLocalScripts bool          `key:"enable_local_script_checks"` // checks in files may run programs; the default is EnableScripts
	AgentTLS           bool          `key:"enable_agent_tls_for_checks"`
	UpdateInterval     time.Duration `key:"check_update_interval"` // delay before a change of only the output is synced; 0 = none
	OutputMaxSize      int           `key:"check_output_max_size"` // bytes
	DiscardOutput      bool          `key:"discard_check_output"`
}

// HTTP has the settings of http_config, and others that concern the API.
type HTTP struct {
	BlockEndpoints     []string `key:"http_config.block_endpoints"`
	ResponseHeaders    map[string]string
	AllowWriteHTTPFrom []netip.Prefix
	AllowedHosts       []string      // names such as "ui.example.com" or "*.example.com", in lower case
	MaxHeaderBytes     int           // 0 = the API's default
	ReadHeaderTimeout  time.Duration `key:"http_config.read_header_timeout"` // 0 = the API's default
	IdleTimeout        time.Duration `key:"http_config.idle_timeout"`        // between two requests; 0 = the API's default
	DisablePathFilter  bool          `key:"disable_http_unprintable_char_filter"`
	CheckKeys          bool          // validate the names of KV keys; only with an explicit disable_kv_key_validation = false
	UseCache           bool          // requests may use ?cached
	CacheFetchRate     float64       `key:"cache.entry_fetch_rate"` // fetches per second for one cache entry; 0 = no limit
	CacheFetchBurst    int
	Streaming          bool          // use_streaming_backend: a client agent gets changes of services as a stream
	DisableCoordinates bool          `key:"disable_coordinates"`
	CoordinateInterval time.Duration `key:"sync_coordinate_interval_min"` // minimum time between two reports of this agent's coordinate
	CoordinateRate     float64       `key:"sync_coordinate_rate_target"`  // maximum number of reports per second in the whole cluster
	TranslateWAN       bool          `key:"translate_wan_addrs"`          // return WAN addresses for nodes in other datacenters
	DiscoveryMaxStale  time.Duration `key:"discovery_max_stale"`          // maximum age of an answer from a follower; 0 = ask the leader
	EnableDebug        bool          `key:"enable_debug"`
	UIPath             string        // path of the web pages, such as /ui/; "" turns them off
	// RPCAuthKey is the key of the local RPC. It is required if the local RPC
	// listens on anything but loopback and unix sockets.
	RPCAuthKey Secret `key:"rpc_auth_key"`
}

// Log has the settings for logging.
type Log struct {
	Level          string        // TRACE, DEBUG, INFO, WARN, ERROR
	JSON           bool          `key:"log_json"`
	File           string        `key:"log_file"`
	RotateDuration time.Duration `key:"log_rotate_duration"`
	RotateBytes    int
	RotateMaxFiles int
	Syslog         bool `key:"enable_syslog"`
	SyslogFacility string
}

// Telemetry has the settings of the telemetry stanza.
type Telemetry struct {
	Prefix                   string `json:"metrics_prefix"`
	DisableHostname          bool
	StatsdAddr               string `json:"statsd_address"`
	StatsiteAddr             string `json:"statsite_address"`
	DogstatsdAddr            string
	DogstatsdTags            []string
	PrometheusRetention      time.Duration `json:"prometheus_retention_time"` // 0 = off
	FilterDefault            bool
	AllowedPrefixes          []string // from prefix_filter
	BlockedPrefixes          []string
	RetryFailedConfiguration bool `json:"retry_failed_connection"`
}

// RunTime has the settings for reloads.
type RunTime struct {
	AutoReload bool `key:"auto_reload_config"` // reload when a configuration or certificate file changes
	// AllowLowerSecurity lets a reload turn off encryption, verification and other protections.
	AllowLowerSecurity bool `key:"reload_allow_lower_security"`
	// Files are the configuration files that were read, in order. Dirs are the folders
	// that were given in place of files.
	Files, Dirs []string
}

// Paths returns the folders that were read, and the files outside of them.
func (c *Config) Paths() []string {
	paths := slices.Clone(c.RunTime.Dirs)
	for _, file := range c.RunTime.Files {
		if !slices.ContainsFunc(c.RunTime.Dirs, func(dir string) bool { return filepath.Clean(dir) == filepath.Dir(file) }) {
			paths = append(paths, file)
		}
	}
	return paths
}

// IsWritten reports whether a file or a flag sets a key. It returns false if the key only has its default.
func (c *Config) IsWritten(key string) bool { return c.builder.configured(key) }
