package limit

// The limits that refuse ordinary work, because the agent is short of something or a setting says so.
var (
	RPCRate       = onLoad("rpc_rate", "is refusing requests", "Slow down the programs on NODE, or raise limits.rpc_rate.")
	RequestLimits = onLoad("request_limits", "is refusing requests",
		"Slow down the callers named in the log on NODE, or raise limits.request_limits.")

	HTTPConnsPerClient = onLoad("http_max_conns_per_client", "is refusing HTTP connections",
		"Make the caller open fewer connections, or raise limits.http_max_conns_per_client.")
	RPCConnsPerClient = onLoad("rpc_max_conns_per_client", "is refusing RPC connections",
		"If many agents call from the address named in the log on NODE, raise limits.rpc_max_conns_per_client.")
	RPCHandshakes = onLoad("rpc_handshakes", "is refusing RPC connections", "If this lasts, give NODE more processors.")
	Connections   = onLoad("connections", "is refusing or closing connections",
		"Raise the limit of open files on NODE (LimitNOFILE in the systemd unit, or ulimit -n), or give it more memory.")
	Calls = onLoad("calls", "is refusing calls, beginning with blocking queries", "Give NODE more memory, or make its callers watch less.")

	DNSPending = onLoad("dns_pending_queries", "is failing DNS queries",
		"The log on NODE says what the queries wait for. Repair that, or give NODE more memory.")
	DNSPublicBytes = onLoad("dns_public_bytes", "is sending empty DNS answers to public addresses",
		"Block the internet from the DNS port of NODE, or make the callers named in its log use TCP or DNS cookies.")

	LocalRPCConns = onLoad("local_rpc_conns", "is refusing connections to the local RPC",
		"Stop the programs on NODE that keep them open, or make them use the HTTP API.")
	TokenLookups = onLoad("token_lookups", "is refusing requests with tokens that are new to it",
		"Stop the programs that send expired or deleted tokens to the datacenter of NODE.")
	UILogins = onLoad("ui_logins", "is logging visitors out of the web UI", "Make the programs that log in there use the HTTP API.")

	Memory         = onLoad("memory", "is refusing requests", "Give NODE more memory, or make its callers send fewer large requests at once.")
	LargeResponses = onLoad("large_responses", "is refusing reads with very large responses",
		"Make the callers read less at once, or raise limits.max_response_size.")
)

// The limits on a single request or object.
var (
	RPCPendingConns       = onRequest("rpc_pending_connections")
	RPCHandshakeTimeout   = onRequest("rpc_handshake_timeout")
	RPCStall              = onRequest("rpc_stall")
	HTTPSHandshakeTimeout = onRequest("https_handshake_timeout")
	HTTPHeaderTimeout     = onRequest("read_header_timeout")
	HTTPStall             = onRequest("http_stall")
	GossipStreams         = onRequest("gossip_streams")
	GossipBytes           = onRequest("gossip_bytes")

	HeaderSize    = onRequest("max_header_bytes")
	URLParameters = onRequest("url_parameters")
	BodySize      = onRequest("http_max_request_body_size")
	CallSize      = onRequest("rpc_request_size")
	ResponseSize  = onRequest("max_response_size")

	ValueSize     = onRequest("kv_max_value_size")
	TxnSize       = onRequest("txn_max_req_len")
	TxnOperations = onRequest("txn_operations")
	SessionTTL    = onRequest("session_ttl")
	NameLength    = onRequest("name_length")
	Metadata      = onRequest("metadata")
	UserEvent     = onRequest("user_event")
	PreparedQuery = onRequest("prepared_query")

	Filter           = onRequest("filter")
	Regexps          = onRequest("regexps")
	LocalRPCRequests = onRequest("local_rpc_requests")
	Nesting          = onRequest("nesting")

	PolicySize    = onRequest("policy_size")
	LoginSize     = onRequest("login_size")
	JoinTokens    = onRequest("join_tokens")
	GossipKeys    = onRequest("gossip_keys")
	AreaAddresses = onRequest("area_addresses")
	SnapshotSaves = onRequest("snapshot_saves")
	RestoreSize   = onRequest("restore_size")

	DNSChain      = onRequest("dns_cname_chain")
	DNSRecords    = onRequest("dns_records")
	DNSTargetTime = onRequest("dns_srv_target_time")
)

// The limits whose cause "lictor health" reports as a problem of its own, for as long as it lasts.
var (
	FreeDisk = onRequest("raft_min_free_disk_mb")
	AuditLog = onRequest("audit_log")
)

// The memory of the caches that carry an agent through an outage.
var (
	DNSCache         = onCache("dns_cache", "DNS answers")
	HTTPCache        = onCache("http_cache", "API responses")
	CertificateCache = onCache("certificate_cache", "service certificates")
)
