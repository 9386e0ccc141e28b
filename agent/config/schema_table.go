package config

// schemaTable lists the keys of Consul and of Lictor, one per line. The tables below it have those that
// stand in several places, and the old ones.
//
//	path kind [=default] [range] [flags]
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
node_name s V
node_id s V
disable_host_node_id b =true
node_meta m R
datacenter s =dc1 V
primary_datacenter s V
domain s =consul. V
alt_domain s
data_dir s V
server b V
bootstrap b V
bootstrap_expect i V
bind_addr s =0.0.0.0 P
advertise_addr s V
advertise_addr_ipv4 s
advertise_addr_ipv6 s
advertise_addr_wan s V
advertise_addr_wan_ipv4 s
advertise_addr_wan_ipv6 s
client_addr s =127.0.0.1 R P
serf_lan s P
serf_wan s P
serf_lan_allowed_cidrs l P
serf_wan_allowed_cidrs l P
translate_wan_addrs b
tagged_addresses m
server_name s quiet
protocol i =2 2..3
raft_protocol i =3 3..3
pid_file s
locality o later
locality.region s
locality.zone s
ports o V
ports.dns i =8600 P
ports.http i =8500 R P keep
ports.https i =-1 R
ports.rpc i =8400 P
ports.serf_lan i =8301
ports.serf_wan i =8302 P
ports.server i =8300
ports.grpc i later
ports.grpc_tls i later
ports.sidecar_min_port i quiet
ports.sidecar_max_port i quiet
ports.expose_min_port i quiet
ports.expose_max_port i quiet
ports.proxy_min_port i quiet
ports.proxy_max_port i quiet
addresses o V
addresses.dns s P
addresses.http s R P keep
addresses.https s R P keep
addresses.rpc s P
addresses.grpc s quiet
addresses.grpc_tls s quiet
unix_sockets o P
unix_sockets.user s P
unix_sockets.group s P
unix_sockets.mode s P
retry_join l
retry_join_wan l
retry_interval d =30s >0
retry_interval_wan d =30s >0
retry_max i
retry_max_wan i
start_join l
start_join_wan l
rejoin_after_leave b
leave_on_terminate b
skip_leave_on_interrupt b
reconnect_timeout d =72h
reconnect_timeout_wan d =72h
advertise_reconnect_timeout d
server_rejoin_age_max d =168h
encrypt x R P
encrypt_verify_incoming b =true R P
encrypt_verify_outgoing b =true R P
encrypt_allow_plaintext b R V
encrypt_rotate_interval d R P keep own
disable_keyring_file b P
gossip_lan o
gossip_lan.gossip_nodes i =3 1..
gossip_lan.gossip_interval d =200ms >0
gossip_lan.probe_interval d =1s >0
gossip_lan.probe_timeout d =500ms >0
gossip_lan.suspicion_mult i =4 1..
gossip_lan.retransmit_mult i =4 1..
gossip_wan o
gossip_wan.gossip_nodes i =3 1..
gossip_wan.gossip_interval d =500ms >0
gossip_wan.probe_interval d =5s >0
gossip_wan.probe_timeout d =3s >0
gossip_wan.suspicion_mult i =6 1..
gossip_wan.retransmit_mult i =4 1..
tls o P
tls.defaults o P
tls.internal_rpc o P
tls.internal_rpc.require_post_quantum b R P own
tls.https o P
tls.grpc o later
tls_prefer_server_cipher_suites b quiet
enable_agent_tls_for_checks b P
authority o P own
authority.enabled b P
authority.certificate_ttl d =72h P
authority.renew_expired_for d =720h >0 P
join_token_file s P own
auto_encrypt o P
auto_encrypt.tls b P
auto_encrypt.allow_tls b P
auto_encrypt.dns_san l
auto_encrypt.ip_san l
performance o
performance.raft_multiplier i 0..10
performance.leave_drain_time d =5s
performance.rpc_hold_timeout d =7s >0
performance.grpc_keepalive_interval d later
performance.grpc_keepalive_timeout d later
performance.enable_xds_load_balancing b later
enable_xds_load_balancing b later
limits o
limits.http_max_conns_per_client i =200 R P keep
limits.https_handshake_timeout d =5s >0 P
limits.rpc_handshake_timeout d =5s >0 P
limits.rpc_client_timeout d =60s >0 R
limits.rpc_max_conns_per_client i =100 R P keep
limits.grpc_max_conns_per_client i later
limits.rpc_rate f =-1 R P keep
limits.rpc_max_burst i =1000 R P keep
limits.request_limits o P
limits.request_limits.mode s =disabled R P keep
limits.request_limits.read_rate f =-1 R P keep
limits.request_limits.write_rate f =-1 R P keep
limits.http_max_request_body_size i =524288 P
limits.kv_max_value_size i =524288 P
limits.txn_max_req_len i =524288 P
raft_snapshot_threshold i =16384 R
raft_snapshot_interval d =30s >0 R
raft_trailing_logs i =10240 R
raft_min_free_disk_mb i =-1 R
raft_prevote_disabled b
raft_boltdb o
raft_boltdb.nofreelistsync b
raft_logstore o
raft_logstore.backend s
raft_logstore.disable_log_cache b
raft_logstore.verification o
raft_logstore.verification.enabled b =true
raft_logstore.verification.interval d =1m >0
raft_logstore.boltdb o
raft_logstore.boltdb.no_freelist_sync b
raft_logstore.wal o
raft_logstore.wal.segment_size_mb i =64 1..1024
rpc o
rpc.enable_streaming b
rpc_auth_key x P own
use_streaming_backend b
backup o P keep own
backup.interval d R
backup.keep i R
backup.path s R
backup.encrypt_to sl R P keep
backup.s3 o P
backup.s3.bucket s R
backup.s3.endpoint s R P keep
backup.s3.region s R
backup.s3.prefix s R
backup.s3.addressing_style s R
backup.s3.server_side_encryption s R P keep
backup.s3.kms_key_id s R P keep
backup.s3.acl s R
autopilot o
autopilot.cleanup_dead_servers b =true
autopilot.last_contact_threshold d =200ms >0
autopilot.max_trailing_logs i =250 0..
autopilot.min_quorum i =0 0..
autopilot.server_stabilization_time d =10s
autopilot.redundancy_zone_tag s later
autopilot.disable_upgrade_migration b later
autopilot.upgrade_version_tag s later
session_ttl_min d =10s
default_query_time d =300s >0
max_query_time d =600s >0
discovery_max_stale d
disable_coordinates b
sync_coordinate_interval_min d =15s >0
sync_coordinate_rate_target f =64 >0
ae_interval d later
check_deregister_interval_min d later
check_reap_interval d later
segment_limit i later
segment_name_limit i later
consul any later
cache o
cache.entry_fetch_max_burst i =2 R P keep
cache.entry_fetch_rate f =-1 R P keep
http_config o
http_config.block_endpoints l P
http_config.response_headers m P
http_config.allow_write_http_from l P
http_config.allowed_hosts l
http_config.use_cache b
http_config.max_header_bytes i P
http_config.read_timeout d later
http_config.read_header_timeout d =10s P
http_config.write_timeout d later
http_config.idle_timeout d =120s
disable_http_unprintable_char_filter b
disable_kv_key_validation b P
enable_debug b R
ui_config o
ui_config.enabled b P
ui_config.dir s later
ui_config.hcp_enabled b later
ui_config.content_path s
ui_config.metrics_provider s later
ui_config.metrics_provider_files l later
ui_config.metrics_provider_options_json s later
ui_config.metrics_proxy any later
ui_config.dashboard_url_templates m later
ui b V
ui_dir s later
ui_content_path s
recursors l R
recursor s
dns_config o
dns_config.allow_stale b =true R
dns_config.max_stale d =87600h R
dns_config.node_ttl d R
dns_config.service_ttl m R
dns_config.enable_truncate b R
dns_config.only_passing b R
dns_config.recursor_strategy s =sequential R
dns_config.recursor_timeout d =2s >0 R
dns_config.disable_compression b R
dns_config.udp_answer_limit i =3 0.. R
dns_config.a_record_limit i 0.. R
dns_config.enable_additional_node_meta_txt b =true R
dns_config.soa o
dns_config.soa.refresh i =3600 0..2147483647 R
dns_config.soa.retry i =600 0..2147483647 R
dns_config.soa.expire i =86400 0..2147483647 R
dns_config.soa.min_ttl i =0 0..2147483647 R
dns_config.use_cache b R
dns_config.cache_max_age d R
dns_config.prefer_namespace b quiet
check_update_interval d =5m
check_output_max_size i =4096 1..
discard_check_output b R P keep
enable_script_checks b P
enable_local_script_checks b P
disable_remote_exec b quiet
disable_update_check b quiet
disable_anonymous_signature b quiet
enable_central_service_config b later
service os R V
services os R V
check os R V
checks os R V
watches os R V
default_intention_policy s later
version s quiet
version_prerelease s quiet
revision s quiet
log_level s =INFO R
log_json b
log_file s
log_rotate_duration d
log_rotate_bytes i
log_rotate_max_files i
enable_syslog b
syslog_facility s =LOCAL0
auto_reload_config b
reload_allow_lower_security b R
telemetry o
telemetry.metrics_prefix s =consul
telemetry.disable_hostname b
telemetry.statsd_address s
telemetry.statsite_address s
telemetry.dogstatsd_addr s
telemetry.dogstatsd_tags l
telemetry.prometheus_retention_time d
telemetry.filter_default b =true
telemetry.prefix_filter l R
telemetry.enable_host_metrics b later
telemetry.disable_per_tenancy_usage_metrics b later
telemetry.retry_failed_connection b =true
telemetry.certificate o
telemetry.certificate.enabled b =true R
telemetry.certificate.info_threshold_days i =90 0..36500 R
telemetry.certificate.warning_threshold_days i =30 0..36500 R
telemetry.certificate.critical_threshold_days i =7 0..36500 R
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
acl o P
acl.enabled b P
acl.default_policy s P
acl.down_policy s =extend-cache P
acl.policy_ttl d =30s P
acl.role_ttl d =30s P
acl.token_ttl d =30s P
acl.enable_token_replication b
acl.enable_token_persistence b P
acl.enable_key_list_policy b P
acl.disabled_ttl d later
acl.msp_disable_bootstrap b P
acl.mode s =enforce R
acl.tokens o P
acl.tokens.initial_management x
acl.tokens.agent x R
acl.tokens.agent_recovery x R
acl.tokens.default x R
acl.tokens.replication x R
acl.tokens.config_file_service_registration x R
acl.tokens.dns x R P keep
acl.tokens.managed_service_provider any later
acl_datacenter s P
acl_disabled_ttl s quiet
acl_enforce_version_8 b quiet
connect o
connect.enabled b P
connect.ca_provider s quiet
connect.ca_config any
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
auto_config o P
auto_config.enabled b P
auto_config.intro_token x
auto_config.intro_token_file s
auto_config.server_addresses l
auto_config.dns_sans l
auto_config.ip_sans l
auto_config.authorization o P
auto_config.authorization.enabled b P
auto_config.authorization.static o P
auto_config.authorization.static.jwt_validation_pub_keys l P
auto_config.authorization.static.jwks_url s P
auto_config.authorization.static.jwks_ca_cert s P
auto_config.authorization.static.oidc_discovery_url s P
auto_config.authorization.static.oidc_discovery_ca_cert s P
auto_config.authorization.static.bound_issuer s P
auto_config.authorization.static.bound_audiences l P
auto_config.authorization.static.jwt_supported_algs l P
auto_config.authorization.static.allow_reuse b P
auto_config.authorization.static.claim_mappings m
auto_config.authorization.static.list_claim_mappings m
auto_config.authorization.static.claim_assertions l P
auto_config.authorization.static.expiration_leeway s P
auto_config.authorization.static.not_before_leeway s P
auto_config.authorization.static.clock_skew_leeway s P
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
audit o P
audit.enabled b P
audit.rpc_enabled b quiet
audit.sink mo P
audit.sink.name s quiet
audit.sink.type s
audit.sink.format s
audit.sink.path s
audit.sink.delivery_guarantee s P
audit.sink.mode s P
audit.sink.rotate_duration d
audit.sink.rotate_bytes i
audit.sink.rotate_max_files i
license_path s later
reporting any later
snapshot_agent any later
experiments l later
feature_gates o later
feature_gates.bootstrap any
`

// tlsTable has the keys of each stanza in tls.
const tlsTable = `
ca_file s R P keep
ca_path s R P keep
cert_file s R P
key_file s R P
tls_min_version s R P
tls_cipher_suites s R P keep
tls_ecdh_curves s R P
verify_incoming b R P
verify_outgoing b R P
verify_server_hostname b R P
use_auto_cert b
`

// serviceTable has the keys of a service, for service and the elements of services.
const serviceTable = `
id s
name s
tags l
address s
port i
socket_path s
tagged_addresses mo
tagged_addresses.address s
tagged_addresses.port i
meta m
token x
weights o
weights.passing i
weights.warning i
enable_tag_override b
check os
checks os
kind s
locality o
locality.region s
locality.zone s
ports any
proxy any later
connect any later
ai any later
`

// checkTable has the keys of a health check, for check and the elements of checks.
const checkTable = `
id s
name s
notes s
service_id s
token x
status s
args l
http s
header any
method s
body s
disable_redirects b
output_max_size i
tcp s
tcp_use_tls b
udp s
grpc s
grpc_use_tls b
h2ping s
h2ping_use_tls b
os_service s
docker_container_id s
shell s
alias_node s
alias_service s
interval d
timeout d
ttl d
tls_server_name s
tls_skip_verify b
success_before_passing i
failures_before_warning i
failures_before_critical i
deregister_critical_service_after d
`

// watchTable has the keys of a watch.
const watchTable = `
type s
key s
prefix s
service s
service_id s
tag any
passingonly b
state s
name s
filter s
stale b
datacenter s
token x
handler_type s
args l
handler s
http_handler_config o
http_handler_config.path s
http_handler_config.method s
http_handler_config.header any
http_handler_config.timeout d
http_handler_config.tls_skip_verify b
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
