package config

// defaultsHCL has the default values. Defaults that depend on other keys, such as those of
// advertise_addr and leave_on_terminate, are in builder.build.
const defaultsHCL = `
disable_host_node_id = true
datacenter = "dc1"
domain = "consul."
bind_addr = "0.0.0.0"
client_addr = "127.0.0.1"
protocol = 2
raft_protocol = 3
ports { dns = 8600 http = 8500 https = -1 rpc = 8400 serf_lan = 8301 serf_wan = 8302 server = 8300 }
retry_interval = "30s"
retry_interval_wan = "30s"
reconnect_timeout = "72h"
reconnect_timeout_wan = "72h"
server_rejoin_age_max = "168h"
authority { certificate_ttl = "72h" renew_expired_for = "720h" }
encrypt_verify_incoming = true
encrypt_verify_outgoing = true
gossip_lan { gossip_nodes = 3 gossip_interval = "200ms" probe_interval = "1s" probe_timeout = "500ms" suspicion_mult = 4 retransmit_mult = 4 }
gossip_wan { gossip_nodes = 3 gossip_interval = "500ms" probe_interval = "5s" probe_timeout = "3s" suspicion_mult = 6 retransmit_mult = 4 }
performance { leave_drain_time = "5s" rpc_hold_timeout = "7s" raft_multiplier = 5 }
raft_snapshot_threshold = 16384
raft_snapshot_interval = "30s"
raft_trailing_logs = 10240
raft_min_free_disk_mb = 1024
raft_logstore { wal { segment_size_mb = 64 } }
autopilot { cleanup_dead_servers = true last_contact_threshold = "200ms" max_trailing_logs = 250 min_quorum = 0 server_stabilization_time = "10s" }
sync_coordinate_interval_min = "15s"
sync_coordinate_rate_target = 64
session_ttl_min = "10s"
cache { entry_fetch_rate = -1 entry_fetch_max_burst = 2 }
default_query_time = "300s"
max_query_time = "600s"
dns_config {
  allow_stale = true
  max_stale = "87600h"
  recursor_strategy = "sequential"
  recursor_timeout = "2s"
  udp_answer_limit = 3
  enable_additional_node_meta_txt = true
  soa { refresh = 3600 retry = 600 expire = 86400 min_ttl = 0 }
}
check_update_interval = "5m"
check_output_max_size = 4096
limits {
  http_max_conns_per_client = 200
  https_handshake_timeout = "5s"
  rpc_handshake_timeout = "5s"
  rpc_client_timeout = "60s"
  rpc_max_conns_per_client = 100
  rpc_rate = -1
  rpc_max_burst = 1000
  request_limits { mode = "disabled" read_rate = -1 write_rate = -1 }
  http_max_request_body_size = 524288
  kv_max_value_size = 524288
  txn_max_req_len = 524288
}
acl { down_policy = "extend-cache" mode = "enforce" token_ttl = "30s" policy_ttl = "30s" role_ttl = "30s" }
log_level = "INFO"
syslog_facility = "LOCAL0"
http_config { read_header_timeout = "10s" idle_timeout = "120s" }
telemetry {
  metrics_prefix = "consul"
  filter_default = true
  retry_failed_connection = true
  certificate { enabled = true info_threshold_days = 90 warning_threshold_days = 30 critical_threshold_days = 7 }
}
`

// devHCL has the defaults that -dev changes. Files and flags take precedence over them.
const devHCL = `
bind_addr = "127.0.0.1"
server = true
log_level = "DEBUG"
enable_debug = true
disable_keyring_file = true
ports { https = 8501 }
performance { raft_multiplier = 1 }
gossip_lan { gossip_interval = "100ms" probe_interval = "100ms" probe_timeout = "100ms" suspicion_mult = 3 }
gossip_wan { gossip_interval = "100ms" probe_interval = "100ms" probe_timeout = "100ms" suspicion_mult = 3 }
`

// devMemberHCL has the defaults that change again if the agent joins another -dev agent. The port is that of the
// server.
const devMemberHCL = `
server = false
disable_keyring_file = false
ports { server = 8300 }
`

// firstDevAgent is what an agent joins with -dev and a join token, unless the user says something else.
const firstDevAgent = "127.0.0.1:8301"

const builtInName = "built-in defaults"

// builtIn parses one of the documents above.
func builtIn(text string) *treeNode {
	n, err := parseHCL(builtInName, []byte(text))
	if err != nil {
		panic(err) // the document above is invalid
	}
	return n
}
