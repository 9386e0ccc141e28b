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
//     unsupported.go adds one if it is needed.
//   - V: the key and everything below it is vital: data or the agent's identity depend on it. A wrong
//     value is an error, not a fault.
//   - P: the key protects something. A wrong type is an error, and so is the key in a wrong place or
//     under a similar name. If it is an object, all keys in it are vital, and unknown ones are errors.
//   - keep: the default of this protecting key may protect less, so a reload without the key lowers
//     security (see Weakened). The other keys with P and R have a safe default, or the part of the
//     agent that uses them judges their change.
//   - own: only Lictor has the key and everything below it. Files written for Consul never have such a
//     key, so the rules can be stricter: an unknown key below it is an error, and so is a protecting
//     key that is null or empty.
const schemaTable = `
# node
node_name s V
	The name of the node, unique in its datacenter. A renamed node keeps its services.
	Default: the host name
node_id s V
	The UUID of the node.
	Default: generated
disable_host_node_id b =true
	If false, a generated ID is derived from the machine's ID, and is not random.
node_meta m R
	Up to 64 pairs that describe the node.
datacenter s =dc1 V
	The agent's datacenter.
primary_datacenter s V
	The datacenter that keeps the ACL policies and global tokens.
	Default: "datacenter"
data_dir s V
	The folder for the agent's state. Required without "-dev".
server b V
	Run as a server.
pid_file s
	A file for the process ID.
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
	The address to which other agents connect.
	Default: "bind_addr", or the private address of an interface that is up
advertise_addr_wan s V
	The address for other datacenters.
	Default: "advertise_addr"
advertise_addr_ipv4 s &
advertise_addr_ipv6 s &
advertise_addr_wan_ipv4 s &
advertise_addr_wan_ipv6 s &
tagged_addresses m
	More addresses of the node for the catalog.
translate_wan_addrs b
	Answer with WAN addresses for nodes of other datacenters.
client_addr s =127.0.0.1 R P
	The addresses for the API and DNS; DNS moves only at a restart. "0.0.0.0" and "::" each cover both IP versions.
addresses o V
addresses.http s R P keep &
addresses.https s R P keep
	The addresses of the API, or "unix:///PATH".
	Default: "client_addr"
addresses.dns s P
	The addresses for DNS.
	Default: "client_addr"
addresses.rpc s P
	The addresses of the local RPC, which commands use, or "unix:///PATH".
	Default: loopback
rpc_auth_key x P own
	The key of the local RPC. Required beyond loopback.
ports o V
ports.server i =8300 &
ports.serf_lan i =8301 &
ports.serf_wan i =8302 P
	The ports for RPC to servers, and for gossip.
ports.http i =8500 R P keep &
ports.https i =-1 R
	The ports of the API. HTTPS needs a certificate. With "-dev", it has one, and uses 8501 if that port is free.
ports.dns i =8600 P
	The port for DNS.
ports.rpc i =8400 P
	The port of the local RPC. If the default port is taken, commands use the HTTP API.
unix_sockets o P
unix_sockets.user s P &
unix_sockets.group s P
	The owners of sockets. Without access control, they may operate the agent.
	Default: the agent's
unix_sockets.mode s P
	The permissions of sockets, in quotes.
	Default: "0600"

# joining
retry_join l &
retry_join_wan l
	The agents to join: "HOST", "HOST:PORT", a template or a [cloud query](#cloud-auto-join). They are tried again whenever the agent
	lacks servers, a leader or another datacenter.
start_join l &
start_join_wan l
	Old names, whose addresses are added to these lists.
retry_interval d =30s >0 &
retry_interval_wan d =30s >0
	The longest pause between attempts.
retry_max i &
retry_max_wan i
	Exit with status 1 if the first join fails this often.
	Default: no limit
join_token_file s P own
	A file with a [join token](../guides/join-tokens.md), or "-" for standard input. A new agent waits for the file.
rejoin_after_leave b
	Join the known members at the start, even after leaving.
leave_on_terminate b
	Leave the cluster at SIGTERM.
	Default: true on clients
skip_leave_on_interrupt b
	Do not leave at Ctrl-C.
	Default: true on servers
reconnect_timeout d =72h &
reconnect_timeout_wan d =72h
	When a failed member is removed.
advertise_reconnect_timeout d
	Replaces the other agents' "reconnect_timeout" for this client.
	Default: none

# gossip
encrypt x R P
	The [gossip key](../guides/key-rotation.md): 16, 24 or 32 bytes in base64. After the first start, the agent switches to a changed key when the servers use it.
encrypt_verify_incoming b =true R P &
encrypt_verify_outgoing b =true R P
	With a key, accept and send only encrypted gossip.
encrypt_rotate_interval d R P keep own
	Servers replace a gossip key of this age, at least 1h. Needs the keyring file.
	Default: never
encrypt_allow_plaintext b R V
	Let an agent that has had a key run without one.
disable_keyring_file b P
	Keep the keyring only in memory. Every start then needs "encrypt".
gossip_lan o
gossip_wan o
gossip_lan.gossip_nodes i =3 1.. &
gossip_wan.gossip_nodes i =3 1..
	How many members get each gossip message.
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
	Scales the time until a silent member has failed.
gossip_lan.retransmit_mult i =4 1.. &
gossip_wan.retransmit_mult i =4 1..
	Scales how often a message is repeated.
protocol i =2 2..3
	The version of the gossip protocol: 2 or 3.
disable_coordinates b
	Report no network coordinates.
sync_coordinate_interval_min d =15s >0 &
sync_coordinate_rate_target f =64 >0
	The shortest pause between an agent's reports of its coordinate, and the cluster's reports per second.

# tls
tls o P
tls.defaults o P
tls.https o P
tls.internal_rpc o P
tls.internal_rpc.require_post_quantum b R P own
	Refuse RPC without a post-quantum key exchange, which Lictor always prefers. Needs "verify_outgoing", and "verify_incoming" on
	servers.

# certificates
authority o P own
authority.enabled b P
	This server creates a cluster with its own CA and gossip key, unless it has a cluster or a join token. If "retry_join" names other
	agents, it waits for "lictor init", unless "bootstrap_expect" is 1.
authority.certificate_ttl d =72h P
	The lifetime of new certificates, at least 1h. Agents renew them after half of it.
authority.renew_expired_for d =720h >0 P
	How long an agent may be down and still renew its certificate.
connect o
connect.enabled b P
	The first leader makes a CA for agents and services.
	Default: "true"
connect.ca_config any
	For a new CA: "root_cert" and "private_key" (your own, in PEM), "private_key_type" ("ec", or "rsa"), "private_key_bits" (256),
	"root_cert_ttl" (87600h), "cluster_id" (random). "leaf_cert_ttl" is the default of "authority.certificate_ttl".
auto_encrypt o P
auto_encrypt.allow_tls b P
	Servers give certificates to clients with "node:write". Without access control, anybody gets one.
auto_encrypt.tls b P
	The client gets its certificate from the servers, unless it has a valid "cert_file" from its CA. HTTPS always prefers "cert_file".
	Needs "ca_file", and implies "verify_outgoing".
auto_config o P
auto_encrypt.dns_san l &
auto_encrypt.ip_san l &
auto_config.dns_sans l &
auto_config.ip_sans l
	Names and addresses for that certificate, besides loopback. Servers leave out wildcards, roles, other machines and datacenters, and
	names of the cluster that the ACL token may not write. Once "lictor secure" has replaced the certificate, changes have no effect.
auto_config.enabled b P
	The client gets its first configuration from the servers. Needs "ca_file", and implies "verify_outgoing".
auto_config.intro_token x &
auto_config.intro_token_file s
	The client's JWT. "CONSUL_INTRO_TOKEN" takes precedence.
auto_config.server_addresses l
	The servers to ask.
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
	Turn access control on. Set it on all agents: a client without it leaves "/v1/agent/" open.
acl.default_policy s P
	What applies if no rule matches: "deny" or "allow".
	Default: "deny", but "allow" for "consul agent -dev"; clients follow their servers
acl.mode s =enforce R
	With "report", requests are checked and never refused.
acl.down_policy s =extend-cache P
	What applies while ACL tokens cannot be looked up: "deny", "allow", "extend-cache" (cached tokens keep their rights) or
	"async-cache" (they also never wait).
acl.token_ttl d =30s P &
acl.policy_ttl d =30s P &
acl.role_ttl d =30s P
	How long rights are cached.
acl.enable_key_list_policy b P
	Listing keys needs the level "list".
acl.enable_token_replication b
	A secondary datacenter replicates tokens, and permits local tokens.
acl.enable_token_persistence b P
	Store the tokens of "lictor acl set-agent-token".
	Default: "true"
acl.msp_disable_bootstrap b P
	Refuse "lictor acl bootstrap".
acl.tokens o P
acl.tokens.initial_management x
	Servers make a management token with this UUID as its secret.
acl.tokens.default x R
	The token for requests that have none. The agent sends its tokens even without "acl.enabled".
	Default: anonymous
acl.tokens.agent x R &
acl.tokens.dns x R P keep &
acl.tokens.config_file_service_registration x R
	The tokens for the agent's node, for DNS, and for definitions in files.
	Default: "acl.tokens.default"
acl.tokens.replication x R
	The token with which a secondary datacenter replicates.
acl.tokens.agent_recovery x R
	A secret that operates this agent while no server answers.

# servers
bootstrap_expect i V
	Create a cluster when this many servers have joined. Servers without the key count once all of their "retry_join", and of this server's, answer.
bootstrap b V
	The same as "bootstrap_expect = 1".
server_rejoin_age_max d =168h
	A server that was down for longer does not start, unless it is the only voter or has a "peers.json".
default_intention_policy s P
	What "/v1/connect/intentions/check" answers if no intention matches: "allow" or "deny".
	Default: "acl.default_policy", or "allow" without ACLs
session_ttl_min d =10s
	The shortest TTL of a session.
rpc o
rpc.enable_streaming b
	Stream changes of services to clients. If false, Consul's clients need "use_streaming_backend = false".
	Default: "true"
performance o
performance.raft_multiplier i 0..10
	The election timeout in seconds, up to 10.
	Default: 1; 5 while a voter runs Consul
performance.leave_drain_time d =5s
	How long a leaving server still answers.
autopilot o
autopilot.cleanup_dead_servers b =true &
autopilot.min_quorum i =0 0..
	Remove servers that are down, but keep this many.
autopilot.last_contact_threshold d =200ms >0 &
autopilot.max_trailing_logs i =250 0..
	How far a healthy server may lag.
autopilot.server_stabilization_time d =10s
	How long a new server must be healthy before it votes.
raft_protocol i =3 3..3
	The only supported version.
raft_prevote_disabled b
	Start elections without a pre-vote.
raft_snapshot_threshold i =16384 R &
raft_snapshot_interval d =30s >0 R &
raft_trailing_logs i =10240 R
	Take a snapshot after this many log entries, check this often, and keep this many entries.
raft_min_free_disk_mb i =-1 R
	Refuse writes if less is free. 0 turns this off.
	Default: what the next snapshot and log files need
raft_logstore o
raft_logstore.backend s
	With "boltdb", a server keeps Consul's "raft.db" after the takeover.
	Default: "wal"
raft_logstore.boltdb o
raft_logstore.boltdb.no_freelist_sync b
	Makes writes to "raft.db" faster, and a start after a crash slower. Ignored while you can roll back to Consul before 1.11.
raft_logstore.wal o
raft_logstore.wal.segment_size_mb i =64 1..1024
	The size of a log file, at most 1/32 of the disk.
raft_logstore.disable_log_cache b
	Do not cache recent log entries.
raft_logstore.verification o
raft_logstore.verification.enabled b =true &
raft_logstore.verification.interval d =1m >0
	Take part when the leader compares the servers' data, this often. A leader with false compares nothing.

# backup
backup o P keep own
backup.interval d R &
backup.keep i R
	How often the leader saves a backup, and how many it keeps.
	Default: "1h", "30"
backup.path s R
	The folder for backups, as an absolute path.
backup.encrypt_to sl R P keep
	Public keys of "age"; each private key can decrypt. A later file replaces the list.
backup.s3 o P
backup.s3.bucket s R &
backup.s3.prefix s R &
backup.s3.region s R
	A bucket in place of "path".
backup.s3.endpoint s R P keep
	The URL of the store.
	Default: Amazon's
backup.s3.addressing_style s R
	Where the URL has the bucket: "path", or "virtual" for the host name.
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
	All checks may run programs. Whoever can register a check then runs programs as the agent's user.
enable_local_script_checks b P
	Checks in files may run programs.
	Default: "enable_script_checks"
enable_agent_tls_for_checks b P
	Checks use the certificate and the CAs of RPC.
check_update_interval d =5m
	How long a change of only the output waits before it goes to the servers. The first output goes at once.
check_output_max_size i =4096 1..
	How many of the last bytes of output are kept.
discard_check_output b R P keep
	Keep no output.

# dns
domain s =consul. V
	The domain of DNS names, and of names in certificates.
alt_domain s
	A second domain for DNS.
recursors l R
	The DNS servers for other domains: "IP", "IP:PORT" or a template.
dns_config o
dns_config.recursor_strategy s =sequential R &
dns_config.recursor_timeout d =2s >0 R
	Their order ("sequential" or "random"), and the wait for each.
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
	Also leave out instances with a warning.
dns_config.udp_answer_limit i =3 0.. R
	Records in a UDP answer of up to 512 bytes. 0 means the maximum, 8.
dns_config.a_record_limit i 0.. R
	A and AAAA records in an answer.
	Default: no limit
dns_config.enable_truncate b R
	Set the TC flag if records were left out.
dns_config.enable_additional_node_meta_txt b =true R
	Add the nodes' metadata as TXT records.
dns_config.disable_compression b R
	Write all names in full.
dns_config.allow_stale b =true R &
dns_config.max_stale d =87600h R
	Any server may answer, unless its data is older than this.
dns_config.use_cache b R &
dns_config.cache_max_age d R
	A client answers from its cache, even without servers, until an answer is unconfirmed for this long.
	Default: "false", no limit

# http
http_config o
http_config.block_endpoints l P
	Path prefixes, such as "/v1/kv", that get status 403.
http_config.allow_write_http_from l P
	The networks that may write.
	Default: all
http_config.allowed_hosts l
	More names under which browsers may use the API, such as "*.example.com".
http_config.response_headers m P
	Headers for every response.
http_config.max_header_bytes i P
	The size of a request's header.
	Default: 1 MiB
http_config.read_header_timeout d =10s P &
http_config.idle_timeout d =120s
	The wait for a header, and for the next request. Neither ends a blocking query.
http_config.use_cache b
	Obey "?cached".
	Default: "true"
cache o
cache.entry_fetch_rate f =-1 R P keep &
cache.entry_fetch_max_burst i =2 R P keep
	Refreshes per second of one cached answer.
use_streaming_backend b
	A client answers all who wait for a service's health from one stream.
	Default: "true"
default_query_time d =300s >0 &
max_query_time d =600s >0
	The time limits of blocking queries.
discovery_max_stale d
	If set, any server with data this recent answers catalog and health queries.
disable_kv_key_validation b P
	If false, refuse keys with ".." between slashes (also escaped), or spaces at their ends.
	Default: "true"
disable_http_unprintable_char_filter b
	Permit control characters in paths and keys.
enable_debug b R
	Serve "/debug/pprof".
ui_config o
ui_config.enabled b P &
ui b V
	Serve the web pages.
	Default: "true"
ui_config.content_path s &
ui_content_path s
	The path of the web pages.
	Default: "/ui/"

# limits
limits o
limits.http_max_conns_per_client i =200 R P keep
	Connections from one address. More get status 429.
limits.rpc_max_conns_per_client i =100 R P keep
	RPC connections from one address. At the limit, the oldest without a request is closed.
limits.https_handshake_timeout d =5s >0 P &
limits.rpc_handshake_timeout d =5s >0 P
	The time for a whole handshake.
limits.rpc_max_header_bytes i =512 P
	Bytes in the header of a call to a server, at least 256. A larger header closes the connection.
limits.rpc_client_timeout d =60s >0 R
	The time for a call to a server, at most 1h.
performance.rpc_hold_timeout d =7s >0
	How long a call is retried without a leader or a server. A stale read fails at once if all servers refuse the connection.
limits.rpc_rate f =-1 R P keep &
limits.rpc_max_burst i =1000 R P keep
	Calls per second that this agent makes.
limits.request_limits o P
limits.request_limits.mode s =disabled R P keep &
limits.request_limits.read_rate f =-1 R P keep &
limits.request_limits.write_rate f =-1 R P keep
	Requests per second that a server answers. The mode "enforcing" refuses more, and "permissive" only reports them.
limits.kv_max_value_size i =524288 P &
limits.txn_max_req_len i =524288 P &
limits.http_max_request_body_size i =524288 P
	Bytes in a value, a transaction, and other bodies except snapshots. More get status 413. Raise them on the servers too.
limits.max_response_size i own
	Bytes in a response that the agent receives from a server, in the results of a transaction, and in the instances of a service. More
	get status 413. Raise it on the servers too.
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
	When a new file begins.
	Default: "24h", no limit
log_rotate_max_files i
	How many old files are kept. -1 keeps none.
	Default: all
enable_syslog b &
syslog_facility s =LOCAL0
	Also log to syslog, with the tag "lictor".

# audit
audit o P
audit.enabled b P
	Write the audit log. Needs a sink.
audit.sink mo P
audit.sink.path s
	A file that is no symlink, "/dev/stdout" or "/dev/stderr".
audit.sink.type s &
audit.sink.format s
	There are no other values.
	Default: "file", "json"
audit.sink.delivery_guarantee s P
	With "enforced", the agent refuses requests that it cannot log.
	Default: "best-effort"
audit.sink.mode s P
	The file's permissions, in quotes.
	Default: "0600" for new files
audit.sink.rotate_duration d &
audit.sink.rotate_bytes i
	When a new file begins.
	Default: "24h" if neither is set
audit.sink.rotate_max_files i
	How many old files are kept. -1 keeps none.
	Default: all

# telemetry
telemetry o
telemetry.prometheus_retention_time d
	If set, serve metrics for Prometheus, and keep them this long.
telemetry.statsd_address s &
telemetry.statsite_address s &
telemetry.dogstatsd_addr s
	Receivers, as "HOST:PORT". DogStatsD also takes "unix://PATH".
telemetry.dogstatsd_tags l
	Tags for every metric.
telemetry.retry_failed_connection b =true
	Keep trying if the first connection to DogStatsD fails.
telemetry.metrics_prefix s =consul
	The beginning of all names.
telemetry.disable_hostname b
	Leave the host name out of the names of gauges.
telemetry.prefix_filter l R
	"+PREFIX" permits metrics, and "-PREFIX" blocks them.
telemetry.filter_default b =true
	Permit metrics that match no prefix.
telemetry.certificate o
telemetry.certificate.enabled b =true R
	Warn before a certificate expires, unless the agent renews it.
telemetry.certificate.info_threshold_days i =90 0..36500 R &
telemetry.certificate.warning_threshold_days i =30 0..36500 R &
telemetry.certificate.critical_threshold_days i =7 0..36500 R
	How many days before: at INFO, then twice at WARN. 0 means never.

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
	The trusted CAs: a file, or else a folder with its subfolders. One CA must be usable.
	An agent with a certificate from the cluster also trusts the cluster's CAs for RPC.
cert_file s R P &
key_file s R P
	The agent's certificate and private key.
verify_incoming b R P
	Callers must present a certificate from the CA.
verify_outgoing b R P
	Connect only with TLS, and verify the server's certificate. If false, use TLS with servers that require it.
verify_server_hostname b R P
	Also require the name "server.DATACENTER.DOMAIN". Implies "verify_outgoing".
tls_min_version s R P
	The oldest permitted version. Lictor agents use "TLSv1_3" with each other.
	Default: "TLSv1_2"
tls_cipher_suites s R P keep
	The cipher suites for TLS 1.2, separated by commas.
	Default: Go's
tls_ecdh_curves s R P
	Some of "X25519MLKEM768", "X25519", "P-256", "P-384" and "P-521", separated by commas, in any order.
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
	Tells instances on one agent apart. Not case-sensitive.
	Default: "name"
address s
	The address of the instance.
	Default: the node's
port i
	Its port.
ports any
	Several ports, each with "name", "port" and "default".
socket_path s
	A unix socket, in place of "address" and "port".
tagged_addresses mo
tagged_addresses.address s &
tagged_addresses.port i
	More addresses, each in a block with a name such as "wan".
tags l &
meta m
	A list and a map of strings, by which queries select instances.
enable_tag_override b
	Keep tags that others change in the catalog.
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
	Unique on the agent. Several checks of a service get ":1", ":2" and so on.
	Default: "service:ID" in a service, else "name"
service_id s
	The service of a check that is defined outside it.
notes s
	A text for people.
token x
	The ACL token that registers the check.
	Default: as for the service
status s
	The status of a new check, until its first result.
	Default: "critical"
interval d
	The pause between runs, at least 1s. Required, except for TTL and alias checks.
	Default: none
timeout d
	A longer run is critical. A program is killed with its children.
	Default: "10s"; "30s" for "args" and "os_service"
success_before_passing i &
failures_before_critical i
	How many results in a row change the status. A new check's first result counts at once.
failures_before_warning i
	How many failures in a row give a warning.
	Default: "failures_before_critical"
deregister_critical_service_after d
	Remove a service that is critical for this long, at least 1m.
	Default: never
output_max_size i
	A lower limit for the output.
	Default: "check_output_max_size"
tls_server_name s
	The name that the target's certificate must have.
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
	Follow no redirect.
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
	A program and its arguments. Exit status 0 passes, and 1 warns. Needs "enable_local_script_checks", or "enable_script_checks" in the
	API.
os_service s
	A systemd unit that must be active.
ttl d
	Your program must report this often, at "/v1/agent/check/pass/ID".
	Default: none
alias_node s &
alias_service s
	Copies the worst status of a node and of this service ID. For another node, 30 seconds without servers make it critical.
	Default: this node, none
docker_container_id s &
shell s
	Not supported: the check is always critical.
`

// watchTable has the keys of a watch.
const watchTable = `
# watch
type s
	What to watch: see the next table.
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
	Select by tags, by the status of checks, or with a [filter](filters.md).
passingonly b
	Select only healthy instances.
stale b
	Any server may answer.
datacenter s &
token x
	Where to ask, and with which ACL token.
	Default: the agent's
handler_type s
	"script" or "http".
	Default: "script"
args l &
handler s
	A program with arguments, or a line for the shell. It has no time limit.
http_handler_config o
http_handler_config.path s &
http_handler_config.header any
	The URL and the headers for "http".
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
