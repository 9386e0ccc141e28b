package config

// schemaTable lists the keys of Consul and of Lictor, one per line. The tables below it have those that
// stand in several places, and the old ones.
//
//	path kind [=default] [range] [flags]
//		What the key means.
//		Default: in words, if the default is neither in the first line nor the zero value
//
// "make docs" copies the indented lines to the manual, where text in quotes becomes code. A line "# name" says to which table. A key
// whose line ends with & shares the description of the next key. Blocks, old keys and keys without effect need no description.
//
// Kinds: s string, x secret string, b boolean, i whole number, f number,
// d duration, l list of strings, sl one string or a list of them, m map of
// strings, o object, os list of objects, mo map of objects, any free form.
//
// Ranges: >0, or from one whole number to another (2..3), or from one upwards (1..). A value outside
// of its range is a fault. Unlike an error, a fault does not keep the agent from starting: it uses the default.
//
// Flags:
//   - R: a reload applies a change.
//   - later: the key and everything below it has no effect. Setting it gives a warning.
//   - quiet: the key has no effect, or only some values have. The schema gives no warning;
//     builder.checkUnsupported adds one if it is needed.
//   - V: the key and everything below it is vital: data or the agent's identity depend on it. A wrong
//     value is an error, not a fault.
//   - P: the key protects something. A wrong type is an error, and so is the key in a wrong place or
//     under a similar name. If it is an object, all keys in it are vital, and unknown ones are errors.
//   - keep: the default of this protecting key may protect less, so a reload without the key lowers
//     security (see Weakened). The other keys with P and R have a safe default, only limit the load, or
//     are judged by the part of the agent that uses them.
//   - own: only Lictor has the key and everything below it. Files written for Consul never have such a
//     key, so the rules can be stricter: an unknown key below it is an error, and so is a protecting
//     key that is null or empty.
const schemaTable = `
# node
node_name s V
	Unique in the datacenter. A renamed node keeps its services.
	Default: the host name
node_id s V
	The node's UUID.
	Default: generated
disable_host_node_id b =true
	If false, derive the generated ID from the machine's ID.
node_meta m R
	Key-value pairs that describe the node.
datacenter s =dc1 V
	The agent's datacenter.
primary_datacenter s V
	The datacenter that stores ACL policies and global tokens.
	Default: "datacenter"
data_dir s V
	The directory for the agent's state. Required without "-dev".
server b V
	Run as a server.
pid_file s
	Write the process ID here.
auto_reload_config b
	Reload when a configuration or certificate file changes.
reload_allow_lower_security b R
	Allow every reload to [lower security](#reload).

# network
bind_addr s =0.0.0.0 P
	The address for traffic between agents.
serf_lan s P &
serf_wan s P
	The addresses for gossip.
	Default: "bind_addr"
serf_lan_allowed_cidrs l P &
serf_wan_allowed_cidrs l P
	The networks that may gossip with this agent.
	Default: all
advertise_addr s V
	The address that other agents connect to.
	Default: "bind_addr", or a private address of the machine
advertise_addr_wan s V
	The address for other datacenters.
	Default: "advertise_addr"
advertise_addr_ipv4 s &
advertise_addr_ipv6 s &
advertise_addr_wan_ipv4 s &
advertise_addr_wan_ipv6 s &
tagged_addresses m
	Additional addresses to list in the catalog.
translate_wan_addrs b
	Return WAN addresses for nodes in other datacenters.
client_addr s =127.0.0.1 R P
	The addresses for the API and DNS. "0.0.0.0" and "::" both cover IPv4 and IPv6. Moving DNS needs a restart.
addresses o V
addresses.http s R P keep &
addresses.https s R P keep
	The API's addresses, or "unix:///PATH".
	Default: "client_addr"
addresses.dns s P
	The DNS addresses.
	Default: "client_addr"
addresses.rpc s P
	The addresses for [local RPC](cli.md#variables), or "unix:///PATH".
	Default: loopback
rpc_auth_key x P own
	The key for local RPC. Required beyond loopback.
ports o V
ports.server i =8300 &
ports.serf_lan i =8301 &
ports.serf_wan i =8302 P
	The server RPC and gossip ports.
ports.http i =8500 R P keep &
ports.https i =-1 R
	The API's ports. HTTPS needs a certificate, except with "-dev".
ports.dns i =8600 P
	The DNS port.
ports.rpc i =8400 P
	The local RPC port. If 8400 is taken, commands use the HTTP API.
unix_sockets o P
unix_sockets.user s P &
unix_sockets.group s P
	The sockets' owners. Without access control, they can operate the agent.
	Default: the agent's
unix_sockets.mode s P
	The sockets' permissions, in quotes.
	Default: "0600"

# joining
retry_join l &
retry_join_wan l
	The agents to join: "HOST", "HOST:PORT", a template or a [cloud query](#cloud-auto-join). Retried whenever servers, the leader or a
	datacenter are missing.
start_join l &
start_join_wan l
	Older names for the same lists.
retry_interval d =30s >0 &
retry_interval_wan d =30s >0
	The longest pause between attempts.
retry_max i &
retry_max_wan i
	Exit if the first join fails this many times.
	Default: no limit
join_token_file s P own
	A file containing a [join token](../guides/join-tokens.md), or "-" for standard input. A new agent waits for the file.
rejoin_after_leave b
	Rejoin known members at startup, even after leaving.
leave_on_terminate b
	Leave the cluster on SIGTERM.
	Default: true on clients
skip_leave_on_interrupt b
	Do not leave on Ctrl-C.
	Default: true on servers
reconnect_timeout d =72h &
reconnect_timeout_wan d =72h
	Remove a failed member after this long.
advertise_reconnect_timeout d
	Overrides other agents' "reconnect_timeout" for this client.
	Default: none

# gossip
encrypt x R P
	The [gossip key](../guides/key-rotation.md): 16, 24 or 32 bytes in base64.
encrypt_verify_incoming b =true R P &
encrypt_verify_outgoing b =true R P
	With a key, accept and send only encrypted gossip.
encrypt_rotate_interval d R P keep own
	How often servers rotate the gossip key, at least 1h.
	Default: never
encrypt_allow_plaintext b R V
	Let an agent that once had a key run without one.
disable_keyring_file b P
	Keep the keyring only in memory, so every start needs "encrypt".
gossip_lan o
gossip_wan o
gossip_lan.gossip_nodes i =3 1.. &
gossip_wan.gossip_nodes i =3 1..
	How many members receive each message.
gossip_lan.gossip_interval d =200ms >0 &
gossip_wan.gossip_interval d =500ms >0
	How often gossip is sent.
gossip_lan.probe_interval d =1s >0 &
gossip_wan.probe_interval d =5s >0
	How often the agent pings a member.
gossip_lan.probe_timeout d =500ms >0 &
gossip_wan.probe_timeout d =3s >0
	How long a ping may take.
gossip_lan.suspicion_mult i =4 1.. &
gossip_wan.suspicion_mult i =6 1..
	Scales the time until a silent member counts as failed.
gossip_lan.retransmit_mult i =4 1.. &
gossip_wan.retransmit_mult i =4 1..
	Scales how often a message is repeated.
protocol i =2 2..3
	The gossip protocol version: 2 or 3.
disable_coordinates b
	Report no network coordinates.
sync_coordinate_interval_min d =15s >0 &
sync_coordinate_rate_target f =64 >0
	The shortest pause between coordinate updates, and the cluster's updates per second.

# tls
tls o P
tls.defaults o P
tls.https o P
tls.internal_rpc o P
tls.internal_rpc.require_post_quantum b R P own
	Require the post-quantum key exchange, which Lictor always prefers. Needs "verify_outgoing", and "verify_incoming" on servers.

# certificates
authority o P own
authority.enabled b P
	A new server without a join token creates a cluster with its own CA and gossip key. If "retry_join" names other agents and
	"bootstrap_expect" is not 1, it waits for "lictor init".
authority.certificate_ttl d =720h P
	The lifetime of members' certificates, at least 1h. If you set it, it applies to all certificates. Agents renew their own halfway, or
	after 36 hours if that is sooner.
authority.renew_expired_for d =720h >0 P
	How long an agent can be down and still renew its certificate.
connect o
connect.enabled b P
	The first leader creates a CA for agents and services.
	Default: "true"
connect.ca_config any
	For a new CA: "root_cert" and "private_key" (your own, in PEM), "private_key_type" ("ec" or "rsa"), "private_key_bits" (256),
	"root_cert_ttl" (87600h), "cluster_id" (random). "leaf_cert_ttl" (72h) is the lifetime of certificates for services,
	"auto_encrypt" and "auto_config". After a takeover, another "LeafCertTTL" that Consul has stored takes precedence.
auto_encrypt o P
auto_encrypt.allow_tls b P
	Servers issue certificates to clients with "node:write". Without access control, anyone gets one.
auto_encrypt.tls b P
	A client without a valid "cert_file" gets its certificate from the servers. Needs "ca_file", and implies "verify_outgoing".
auto_config o P
auto_encrypt.dns_san l &
auto_encrypt.ip_san l &
auto_config.dns_sans l &
auto_config.ip_sans l
	Extra names and addresses for that certificate, until "lictor secure" replaces it. Servers omit, with a warning, any that could
	impersonate another agent or service.
auto_config.enabled b P
	The client gets its first configuration from the servers. Needs "ca_file", and implies "verify_outgoing".
auto_config.intro_token x &
auto_config.intro_token_file s
	The client's JWT. "CONSUL_INTRO_TOKEN" takes precedence.
auto_config.server_addresses l
	The servers to ask, and to join at each start.
	Default: "retry_join"
auto_config.authorization o P
auto_config.authorization.enabled b P
	Servers configure clients that have a valid JWT. Set it on all servers.

# jwt
auto_config.authorization.static o P
auto_config.authorization.static.jwt_validation_pub_keys l P &
auto_config.authorization.static.jwks_url s P &
auto_config.authorization.static.oidc_discovery_url s P
	The public keys in PEM, or their URL. Set exactly one.
auto_config.authorization.static.jwks_ca_cert s P &
auto_config.authorization.static.oidc_discovery_ca_cert s P
	The CA for that URL, in PEM.
	Default: the system's CAs
auto_config.authorization.static.jwt_supported_algs l P
	"EdDSA", or "RS", "ES" or "PS" followed by 256, 384 or 512.
	Default: all; with OIDC, "RS256"
auto_config.authorization.static.bound_issuer s P
	The required "iss".
	Default: "oidc_discovery_url"
auto_config.authorization.static.bound_audiences l P
	The permitted values of "aud".
auto_config.authorization.static.claim_mappings m &
auto_config.authorization.static.list_claim_mappings m
	Maps from claims, or JSON pointers, to names.
auto_config.authorization.static.claim_assertions l P
	[Filters](filters.md) on "value.NAME" and "list.NAME" that must all hold. "${node}" is the client's name.
auto_config.authorization.static.expiration_leeway s P &
auto_config.authorization.static.not_before_leeway s P &
auto_config.authorization.static.clock_skew_leeway s P
	The leeway without "exp", without "nbf", and for clocks. "-1ns" means none.
	Default: "150s", no limit, "60s"
auto_config.authorization.static.allow_reuse b P
	A JWT works until it expires. False is refused.
	Default: "true"

# acl
acl o P
acl.enabled b P
	Turn on [access control](access-control.md). Set it on every agent: a client without it leaves "/v1/agent/" open, unless it joined with a token or "auto_config".
acl.default_policy s P
	Applies if no rule matches: "deny" or "allow".
	Default: "deny"; clients follow their servers
acl.mode s =enforce R
	"enforce" or ["report"](access-control.md#report-mode).
acl.down_policy s =extend-cache P
	[What applies](access-control.md#down-policy) while tokens cannot be looked up.
acl.token_ttl d =30s P &
acl.policy_ttl d =30s P &
acl.role_ttl d =30s P
	How long permissions are cached.
acl.enable_key_list_policy b P
	Listing keys needs "list" or "write".
acl.enable_token_replication b
	A secondary datacenter replicates tokens, and allows local tokens.
acl.enable_token_persistence b P
	Store tokens from "lictor acl set-agent-token".
	Default: "true"
acl.msp_disable_bootstrap b P
	Refuse "lictor acl bootstrap".
acl.tokens o P
acl.tokens.initial_management x
	Servers create a management token with this UUID as its secret.
acl.tokens.default x R
	For requests without a token. The agent sends its tokens even without "acl.enabled".
	Default: anonymous
acl.tokens.agent x R &
acl.tokens.dns x R P keep &
acl.tokens.config_file_service_registration x R
	For [the agent's node](../guides/tokens.md#the-node-of-an-agent), DNS, and definitions in files.
	Default: "acl.tokens.default"
acl.tokens.replication x R
	For replicating from the primary datacenter. Needs "acl:read", or "acl:write" to replicate tokens.
acl.tokens.agent_recovery x R
	Any secret. It lets you operate this agent while the servers are down.

# servers
bootstrap_expect i V
	Create a cluster once this many servers have joined. Set it on all of them.
bootstrap b V
	The same as "bootstrap_expect = 1".
server_rejoin_age_max d =168h
	A server that was down for longer does not start, unless it is the only voter or has a "peers.json".
default_intention_policy s P
	The result of "/v1/connect/intentions/check" if no intention matches: "allow" or "deny".
	Default: "acl.default_policy", or "allow" without ACLs
session_ttl_min d =10s
	The shortest session TTL.
rpc o
rpc.enable_streaming b
	Stream service changes to clients. If false, Consul clients need "use_streaming_backend = false".
	Default: "true"
performance o
performance.raft_multiplier i 0..10
	The election timeout in seconds, up to 10.
	Default: 1; 5 while a voter runs Consul
performance.leave_drain_time d =5s
	How long a leaving server keeps responding.
autopilot o
autopilot.cleanup_dead_servers b =true &
autopilot.min_quorum i =0 0..
	Remove dead servers, but keep this many.
autopilot.last_contact_threshold d =200ms >0 &
autopilot.max_trailing_logs i =250 0..
	How far a healthy server may lag.
autopilot.server_stabilization_time d =10s
	How long a new server must be healthy before it votes.
raft_protocol i =3 3..3
	The only supported version.
raft_prevote_disabled b
	Skip the pre-vote in elections.
raft_snapshot_threshold i =16384 R &
raft_snapshot_interval d =30s >0 R &
raft_trailing_logs i =10240 R
	Take a snapshot after this many log entries, check this often, and keep this many entries.
raft_min_free_disk_mb i =-1 R
	Refuse writes below this much free space. 0 turns this off.
	Default: what the next snapshot and log files need
raft_logstore o
raft_logstore.backend s
	With "boltdb", a server keeps Consul's "raft.db" after the takeover.
	Default: "wal"
raft_logstore.boltdb o
raft_logstore.boltdb.no_freelist_sync b
	Faster writes to "raft.db", but slower crash recovery. Ignored while you can roll back to Consul before 1.11.
raft_logstore.wal o
raft_logstore.wal.segment_size_mb i =64 1..1024
	The size of a log file, at most 1/32 of the disk.
raft_logstore.disable_log_cache b
	Do not cache recent log entries.
raft_logstore.verification o
raft_logstore.verification.enabled b =true &
raft_logstore.verification.interval d =1m >0
	Take part when the leader compares the servers' data, this often.

# backup
backup o P keep own
backup.interval d R &
backup.keep i R
	How often the leader saves a backup, and how many it keeps.
	Default: "1h", "30"
backup.path s R
	The backup directory, as an absolute path.
backup.encrypt_to sl R P keep
	"age" public keys, any of whose private keys can decrypt. A later file replaces the list.
backup.s3 o P
backup.s3.bucket s R &
backup.s3.prefix s R &
backup.s3.region s R
	A bucket instead of "path".
backup.s3.endpoint s R P keep
	The store's URL.
	Default: Amazon's
backup.s3.addressing_style s R
	"path", or "virtual" to put the bucket in the host name.
	Default: automatic
backup.s3.server_side_encryption s R P keep &
backup.s3.kms_key_id s R P keep
	"AES256", "aws:kms" or "aws:kms:dsse". A key ID implies "aws:kms".
backup.s3.acl s R
	"private", "bucket-owner-read" or "bucket-owner-full-control".

# checks
service os R V &
services os R V &
check os R V &
checks os R V &
watches os R V
	[Definitions](definitions.md).
enable_script_checks b P
	Any check may run programs as the agent's user, including checks registered through the API.
enable_local_script_checks b P
	Checks in files may run programs.
	Default: "enable_script_checks"
enable_agent_tls_for_checks b P
	Checks use the RPC certificate and CAs.
check_update_interval d =5m
	How long to delay an update that changes only a check's output.
check_output_max_size i =4096 1..
	Keep this many bytes from the end of the output.
discard_check_output b R P keep
	Keep no output.

# dns
domain s =consul. V
	The domain in DNS names and certificates.
alt_domain s
	A second DNS domain.
recursors l R
	The DNS servers for other domains: "IP", "IP:PORT" or a template.
dns_config o
dns_config.recursor_strategy s =sequential R &
dns_config.recursor_timeout d =2s >0 R
	Their order ("sequential" or "random"), and the timeout for each.
dns_config.node_ttl d R
	The TTL for nodes, "addr" and NS.
dns_config.service_ttl m R
	TTLs by service name, "prefix*" or "*". The longest match wins.
	Default: "0s"
dns_config.soa o
dns_config.soa.refresh i =3600 0..2147483647 R &
dns_config.soa.retry i =600 0..2147483647 R &
dns_config.soa.expire i =86400 0..2147483647 R &
dns_config.soa.min_ttl i =0 0..2147483647 R
	The SOA record, in seconds. "min_ttl" applies to negative answers.
dns_config.only_passing b R
	Also omit instances with a warning.
dns_config.udp_answer_limit i =3 0.. R
	Records in a UDP answer of up to 512 bytes. 0 means the maximum, 8.
dns_config.a_record_limit i 0.. R
	A and AAAA records in an answer.
	Default: no limit
dns_config.enable_truncate b R
	Set the TC flag if instances were omitted.
dns_config.enable_additional_node_meta_txt b =true R
	Add node metadata as TXT records.
dns_config.disable_compression b R
	Write all names in full.
dns_config.allow_stale b =true R &
dns_config.max_stale d =87600h R
	Any server may answer, unless its data is older than this.
dns_config.use_cache b R &
dns_config.cache_max_age d R
	Clients answer from their cache, and ask the servers again once it is this old. If no server responds, they use the old data.
	Default: "false", no limit

# http
http_config o
http_config.block_endpoints l P
	Path prefixes, such as "/v1/kv", that return 403.
http_config.allow_write_http_from l P
	The networks that may write.
	Default: all
http_config.allowed_hosts l R
	More host names for [browsers](http-api.md#browsers), such as "*.example.com".
http_config.response_headers m P
	Headers for every response.
http_config.max_header_bytes i P
	The largest request header.
	Default: 1 MiB
http_config.read_header_timeout d =10s P &
http_config.idle_timeout d =15m
	How long to wait for a header, and for the next request.
http_config.use_cache b
	Honor "?cached".
	Default: "true"
cache o
cache.entry_fetch_rate f =-1 R P &
cache.entry_fetch_max_burst i =2 R P
	Refreshes per second of one cached response.
use_streaming_backend b
	Blocking queries for a service's health share one stream.
	Default: "true"
default_query_time d =300s >0 &
max_query_time d =600s >0
	The timeouts of blocking queries.
discovery_max_stale d
	If set, any server with data this recent answers catalog and health queries.
disable_kv_key_validation b P
	If false, refuse keys with a ".." segment, or with leading or trailing spaces.
	Default: "true"
disable_http_unprintable_char_filter b
	Allow control characters in paths and keys.
enable_debug b R
	Serve "/debug/pprof".
ui_config o
ui_config.enabled b P &
ui b V
	Serve the web UI.
	Default: "true"
ui_config.content_path s &
ui_content_path s
	Their URL path.
	Default: "/ui/"

# limits
limits o
limits.http_max_conns_per_client i =200 R P
	API connections from one address.
limits.rpc_max_conns_per_client i =100 R P
	RPC connections from one address.
limits.https_handshake_timeout d =5s >0 P &
limits.rpc_handshake_timeout d =5s >0 P
	The timeout for a whole handshake.
limits.rpc_max_header_bytes i =512 P
	The largest RPC header, at least 256.
limits.rpc_client_timeout d =60s >0 R
	The timeout for a call to a server, at most 1h.
performance.rpc_hold_timeout d =7s >0
	How long to retry a call without a leader or server.
limits.rpc_rate f =-1 R P &
limits.rpc_max_burst i =1000 R P
	Calls per second from this agent.
limits.request_limits o P
limits.request_limits.mode s =disabled R P &
limits.request_limits.read_rate f =-1 R P &
limits.request_limits.write_rate f =-1 R P
	A server's [rate limits](limits.md#requests-per-second).
limits.kv_max_value_size i =524288 P &
limits.txn_max_req_len i =524288 P &
limits.http_max_request_body_size i =524288 P
	Bytes in a value, a transaction, and other request bodies.
limits.max_response_size i own
	Bytes in a server's response, a transaction's results, or a service's instances.
	Default: 1/16 of the memory, from 64 to 256 MiB

# log
log_level s =INFO R
	"trace", "debug", "info", "warn" or "error".
log_json b
	Log as JSON.
log_file s
	Also log to this file, or to "lictor.log" if the path ends with "/". logrotate needs no signal.
log_rotate_duration d &
log_rotate_bytes i
	When to start a new file.
	Default: "24h", no limit
log_rotate_max_files i
	How many old files to keep. -1 keeps none.
	Default: all
enable_syslog b &
syslog_facility s =LOCAL0
	Also log to syslog, with the tag "lictor".

# audit
audit o P
audit.enabled b P
	Write the audit log.
audit.sink mo P
audit.sink.path s
	A file (not a symlink), "/dev/stdout" or "/dev/stderr".
audit.sink.type s &
audit.sink.format s
	The only supported values.
	Default: "file", "json"
audit.sink.delivery_guarantee s P
	With "enforced", the agent refuses requests that it cannot log.
	Default: "best-effort"
audit.sink.mode s P
	The file's permissions, in quotes.
	Default: "0600" for new files
audit.sink.rotate_duration d &
audit.sink.rotate_bytes i
	When to start a new file.
	Default: "24h" if neither is set
audit.sink.rotate_max_files i
	How many old files to keep. -1 keeps none.
	Default: all

# telemetry
telemetry o
telemetry.prometheus_retention_time d
	If set, serve Prometheus metrics, and keep them this long.
telemetry.statsd_address s &
telemetry.statsite_address s &
telemetry.dogstatsd_addr s
	Receivers, as "HOST:PORT". DogStatsD also accepts "unix://PATH".
telemetry.dogstatsd_tags l
	Tags for every metric.
telemetry.retry_failed_connection b =true
	Keep trying if the first connection to DogStatsD fails.
telemetry.metrics_prefix s =consul
	The prefix of all names.
telemetry.disable_hostname b
	Omit the host name from gauge names.
telemetry.prefix_filter l R
	"+PREFIX" allows metrics, and "-PREFIX" blocks them.
telemetry.filter_default b =true
	Allow metrics that match no prefix.
telemetry.certificate o
telemetry.certificate.enabled b =true R
	Warn before a certificate expires, unless the agent renews it.
telemetry.certificate.info_threshold_days i =90 0..36500 R &
telemetry.certificate.warning_threshold_days i =30 0..36500 R &
telemetry.certificate.critical_threshold_days i =7 0..36500 R
	How many days ahead to log it. 0 means never. "lictor health" fails when the cluster's CA reaches the last threshold.

# old or without effect
server_name s quiet
locality o later
locality.region s
locality.zone s
ports.grpc i later
ports.grpc_tls i later
ports.sidecar_min_port i quiet
ports.sidecar_max_port i quiet
ports.expose_min_port i quiet
ports.expose_max_port i quiet
ports.proxy_min_port i quiet
ports.proxy_max_port i quiet
addresses.grpc s quiet
addresses.grpc_tls s quiet
tls.grpc o later
tls_prefer_server_cipher_suites b quiet
performance.grpc_keepalive_interval d later
performance.grpc_keepalive_timeout d later
performance.enable_xds_load_balancing b later
enable_xds_load_balancing b later
limits.grpc_max_conns_per_client i later
raft_boltdb o
raft_boltdb.nofreelistsync b
autopilot.redundancy_zone_tag s later
autopilot.disable_upgrade_migration b later
autopilot.upgrade_version_tag s later
ae_interval d later
check_deregister_interval_min d later
check_reap_interval d later
segment_limit i later
segment_name_limit i later
consul any later
http_config.read_timeout d later
http_config.write_timeout d later
ui_config.dir s later
ui_config.hcp_enabled b later
ui_config.metrics_provider s later
ui_config.metrics_provider_files l later
ui_config.metrics_provider_options_json s later
ui_config.metrics_proxy any later
ui_config.dashboard_url_templates m later
ui_dir s later
recursor s
dns_config.prefer_namespace b quiet
disable_remote_exec b quiet
disable_update_check b quiet
disable_anonymous_signature b quiet
enable_central_service_config b later
version s quiet
version_prerelease s quiet
revision s quiet
telemetry.enable_host_metrics b later
telemetry.disable_per_tenancy_usage_metrics b later
telemetry.certificate.cache_duration d quiet
telemetry.certificate.exclude_auto_renewable b quiet
telemetry.circonus_api_token x later
telemetry.circonus_api_app s later
telemetry.circonus_api_url s later
telemetry.circonus_submission_interval s later
telemetry.circonus_submission_url s later
telemetry.circonus_check_id s later
telemetry.circonus_check_force_metric_activation s later
telemetry.circonus_check_instance_id s later
telemetry.circonus_check_search_tag s later
telemetry.circonus_check_display_name s later
telemetry.circonus_check_tags s later
telemetry.circonus_broker_id s later
telemetry.circonus_broker_select_tag s later
acl.disabled_ttl d later
acl.tokens.managed_service_provider any later
acl_datacenter s P
acl_disabled_ttl s quiet
acl_enforce_version_8 b quiet
connect.ca_provider s quiet
connect.enable_mesh_gateway_wan_federation b later
connect.default_deregister_critical_service_after d later
connect.test_ca_leaf_root_change_spread d quiet
config_entries o later
config_entries.bootstrap any
xds o later
xds.update_max_per_second f
peering o later
peering.enabled b
primary_gateways l later
primary_gateways_interval d later
cloud o later
cloud.resource_id s
cloud.client_id s
cloud.client_secret x
cloud.hostname s
cloud.auth_url s
cloud.scada_address s
read_replica b later
non_voting_server b later
segment s quiet P
segments os quiet P
segments.name s
segments.bind s
segments.port i
segments.advertise s
segments.rpc_listener b
partition s quiet P
audit.rpc_enabled b quiet
audit.sink.name s quiet
license_path s later
reporting any later
snapshot_agent any later
experiments l later
feature_gates o later
feature_gates.bootstrap any
`

// tlsTable has the keys of each stanza in tls.
const tlsTable = `
# tls
ca_file s R P keep &
ca_path s R P keep
	The trusted CAs: a file, or else a directory tree. RPC also trusts the cluster's CAs if they issued the agent's certificate.
cert_file s R P &
key_file s R P
	The agent's certificate and private key.
verify_incoming b R P
	Callers must present a certificate from the CA.
verify_outgoing b R P
	Connect only with TLS, and verify the server's certificate.
verify_server_hostname b R P
	Also require the name "server.DATACENTER.DOMAIN". Implies "verify_outgoing".
tls_min_version s R P
	Lictor agents always use "TLSv1_3" with each other.
	Default: "TLSv1_2"
tls_cipher_suites s R P
	A comma-separated list, for TLS 1.2.
	Default: Go's
tls_ecdh_curves s R P
	A comma-separated list of "X25519MLKEM768", "X25519", "P-256", "P-384" or "P-521".
	Default: Go's
use_auto_cert b
	Has no effect.
`

// serviceTable has the keys of a service, for service and the elements of services.
const serviceTable = `
# service
name s
	The name to look up. For DNS, use letters, digits, "-" and "_".
	Default: required
id s
	Unique on the agent, and not case-sensitive.
	Default: "name"
address s &
port i
	Where the instance listens.
	Default: the node's, "0"
ports any
	Several ports, each with "name", "port" and "default".
socket_path s
	A unix socket instead of "address" and "port".
tagged_addresses mo
tagged_addresses.address s &
tagged_addresses.port i
	Additional addresses, each in a named block such as "wan".
tags l &
meta m
	A list and a map of strings that queries can filter on.
enable_tag_override b
	Let other programs change the tags in the catalog, until the next registration or reload.
weights o
weights.passing i &
weights.warning i
	The weight in SRV records, by status.
	Default: "1"
token x
	The ACL token that registers the service.
	Default: the agent's setting
check os &
checks os
	One check, or a list.
locality o
kind s &
locality.region s &
locality.zone s
	Stored for other programs.

# without effect
proxy any later
connect any later
ai any later
`

// checkTable has the keys of a health check, for check and the elements of checks.
const checkTable = `
# check
name s
	Required outside a service, unless there is an "id".
	Default: from the service
id s
	Replaces any check with this ID, also of another service. Several checks of a service get ":1", ":2" and so on.
	Default: "service:ID" in a service, else "name"
service_id s
	Attaches a standalone check to a service.
notes s
	Free text.
token x
	The ACL token that registers the check.
	Default: as for the service
status s
	The status until the first result. If the check is from the API, it does not apply again after a restart.
	Default: "critical"
interval d
	The pause between runs, at least 1s. It varies by up to 3 %, because checks run in batches. Required, except for TTL and alias checks.
	Default: none
timeout d
	A longer run is critical, and its processes are killed.
	Default: "10s"; "30s" for "args" and "os_service"
success_before_passing i &
failures_before_critical i
	How many results in a row change the status. A new check's first result counts at once.
failures_before_warning i
	How many failures in a row cause a warning.
	Default: "failures_before_critical"
deregister_critical_service_after d
	Remove a service that stays critical for this long, at least 1m.
	Default: never
output_max_size i
	A lower limit for the output.
	Default: "check_output_max_size"
tls_server_name s
	The name to expect in the target's certificate.
	Default: the target's host
tls_skip_verify b
	Accept any certificate.

# kinds
http s
	A URL. Status 2xx passes, and 429 warns.
method s &
header any &
body s
	The request. "header" maps names to lists of values.
	Default: "GET", none, none
disable_redirects b
	Do not follow redirects.
tcp s &
tcp_use_tls b
	A "HOST:PORT" that must accept a connection.
udp s
	A "HOST:PORT". Passes unless the system reports an error, such as a closed port.
grpc s &
grpc_use_tls b
	A "HOST:PORT" or "unix:NAME" that must answer "SERVING". "/SERVICE" may follow.
h2ping s &
h2ping_use_tls b
	A "HOST:PORT" that must answer an HTTP/2 ping.
	Default: none, "true"
args l
	A program and its arguments. Exit status 0 passes, and 1 warns. Needs "enable_local_script_checks", or "enable_script_checks" for the
	API.
os_service s
	A systemd unit that must be active.
ttl d
	Your program must report this often, at "/v1/agent/check/pass/ID".
	Default: none
alias_node s &
alias_service s
	Copies the worst status of a node and of this service ID. An alias of another node turns critical after 30 seconds
	without servers.
	Default: this node, none
docker_container_id s &
shell s
	Not supported: the check is always critical.
`

// watchTable has the keys of a watch.
const watchTable = `
# watch
type s
	See the next table.
	Default: required
key s &
prefix s &
service s &
service_id s &
name s
	The key, prefix, service, instance or event.
tag any &
state s &
filter s
	Select by tags, check status or a [filter](filters.md).
passingonly b
	Select only healthy instances.
stale b
	Any server may answer.
datacenter s &
token x
	The datacenter and ACL token to use.
	Default: the agent's
handler_type s
	"script" or "http".
	Default: "script"
args l &
handler s
	A program with arguments, or a shell command. There is no timeout.
http_handler_config o
http_handler_config.path s &
http_handler_config.header any
	The URL and headers for "http".
http_handler_config.method s &
http_handler_config.timeout d &
http_handler_config.tls_skip_verify b
	As in a check.
	Default: "POST", "10s", "false"
`

// removedKeys maps keys that Consul has removed to their replacements, or to "". The old keys whose values the agent
// still uses are in oldKeys.
var removedKeys = map[string]string{
	"advertise_addrs":                   "advertise_addr",
	"atlas_acl_token":                   "",
	"atlas_endpoint":                    "",
	"atlas_infrastructure":              "",
	"atlas_join":                        "",
	"atlas_token":                       "",
	"connect.proxy":                     "",
	"connect.proxy_defaults":            "",
	"reap":                              "",
	"retry_join_ec2":                    "retry_join",
	"retry_join_gce":                    "retry_join",
	"retry_join_azure":                  "retry_join",
	"telemetry.disable_compat_1.9":      "",
	"telemetry.enable_deprecated_names": "",
}

// renamedKey is an old key. Unless the old key has its own line in schemaTable, it has the kind and the flags V and P of its
// replacement.
type renamedKey struct{ old, replacement string }

// oldKeys maps old keys to the keys that replace them, or to "" if the key has no effect.
var oldKeys = []renamedKey{
	{"acl_datacenter", "primary_datacenter"},
	{"acl_default_policy", aclDefaultPolicy},
	{"acl_down_policy", "acl.down_policy"},
	{"acl_ttl", "acl.token_ttl"},
	{"acl_enable_key_list_policy", "acl.enable_key_list_policy"},
	{"enable_acl_replication", "acl.enable_token_replication"},
	{"acl_token", "acl.tokens.default"},
	{"acl_agent_token", "acl.tokens.agent"},
	{"acl_agent_master_token", "acl.tokens.agent_recovery"},
	{"acl.tokens.agent_master", "acl.tokens.agent_recovery"},
	{"acl_master_token", "acl.tokens.initial_management"},
	{"acl.tokens.master", "acl.tokens.initial_management"},
	{"acl_replication_token", "acl.tokens.replication"},
	{"acl_enforce_version_8", ""},
	{"acl_disabled_ttl", ""},
	{"raft_boltdb.nofreelistsync", "raft_logstore.boltdb.no_freelist_sync"},
	{"recursor", "recursors"},
	{"http_api_response_headers", "http_config.response_headers"},
	{"statsd_addr", "telemetry.statsd_address"},
	{"statsite_addr", "telemetry.statsite_address"},
	{"statsite_prefix", "telemetry.metrics_prefix"},
	{"telemetry.statsite_prefix", "telemetry.metrics_prefix"},
	{"dogstatsd_addr", "telemetry.dogstatsd_addr"},
	{"dogstatsd_tags", "telemetry.dogstatsd_tags"},
}

// legacyTLS maps the old top-level TLS keys to the keys that replace them. They give no
// warning, because many guides use them.
var legacyTLS = []renamedKey{
	{"ca_file", "tls.defaults.ca_file"},
	{"ca_path", "tls.defaults.ca_path"},
	{"cert_file", "tls.defaults.cert_file"},
	{"key_file", "tls.defaults.key_file"},
	{"tls_cipher_suites", "tls.defaults.tls_cipher_suites"},
	{"tls_min_version", "tls.defaults.tls_min_version"},
	{"verify_incoming", "tls.defaults.verify_incoming"},
	{"verify_outgoing", "tls.defaults.verify_outgoing"},
	{"verify_incoming_rpc", "tls.internal_rpc.verify_incoming"},
	{"verify_server_hostname", "tls.internal_rpc.verify_server_hostname"},
	{"verify_incoming_https", "tls.https.verify_incoming"},
}
