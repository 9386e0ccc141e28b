package consul

import (
	"testing"

	"lictor/test/harness"
)

// unusualSettings differ from the defaults, so that a field of DebugConfig with the wrong setting shows.
var unusualSettings = keys{
	"telemetry": keys{
		"metrics_prefix": "ours", "disable_hostname": true, "prometheus_retention_time": "90s", "filter_default": false,
		"prefix_filter": []string{"+ours.raft", "-ours.http"}, "dogstatsd_tags": []string{"a:b"},
	},
	"autopilot": keys{"cleanup_dead_servers": false, "last_contact_threshold": "1s", "max_trailing_logs": 7, "server_stabilization_time": "2s"},
	"dns_config": keys{
		"allow_stale": false, "max_stale": "1h", "node_ttl": "3s", "service_ttl": keys{"*": "4s"}, "only_passing": true,
		"udp_answer_limit": 5, "a_record_limit": 6, "recursor_timeout": "7s", "cache_max_age": "8s",
	},
	"limits":      keys{"http_max_conns_per_client": 201, "kv_max_value_size": 600000, "txn_max_req_len": 700000},
	"http_config": keys{"block_endpoints": []string{"/v1/snapshot"}},

	"retry_interval": "9s", "retry_interval_wan": "10s", "retry_max": 11, "retry_max_wan": 12, "leave_on_terminate": true,
	"reconnect_timeout": "13h", "reconnect_timeout_wan": "14h", "session_ttl_min": "15s", "raft_snapshot_threshold": 16000,
	"raft_snapshot_interval": "17s", "raft_trailing_logs": 18000, "default_query_time": "19s", "max_query_time": "20s",
	"discovery_max_stale": "21s", "check_update_interval": "22s", "check_output_max_size": 2300, "translate_wan_addrs": true,
}

var debugConfigReasons = []Reason{
	{Consul: absent, Why: "Lictor has each setting under its key, and the names of later releases"},
	{Where: `Telemetry\.(Circonus\w+|PrometheusOpts\.(\w+Definitions|Registerer)|DisableCompatOneNine|EnableHostMetrics|DisablePerTenancy\w+)`,
		Lictor: absent, Why: "Lictor does not have this setting"},
	{Where: `[^.]+|(ACLResolverSettings|Logging|TLS|UIConfig)\..*`, Lictor: absent, Why: "no known program reads this field"},
	{Where: `Version|Revision|DataDir|PidFile`, Why: "each agent has its own"},
	{Where: `RaftProtocol`, Consul: `0`, Before: Described, Why: "later releases of Consul show the default"},
	{Where: `ConnectEnabled`, Lictor: `false`, Why: "there is no service mesh, and Nomad must not schedule jobs for one"},
}

// Monitoring programs and schedulers read settings from DebugConfig of /v1/agent/self. A field has the same value in both programs.
func TestDebugConfig(t *testing.T) {
	t.Parallel()
	release := Find(t)
	var configs []any
	for _, program := range []string{release.Program, ""} {
		c := harness.New(t, t.TempDir())
		a := c.AddServer("s1")
		Configure(a, program, "dc1", false)
		a.Set(unusualSettings)
		harness.Must(t, a.Launch())
		harness.Must(t, a.Ready())
		var self struct{ DebugConfig any }
		harness.Must(t, a.GetJSON("/v1/agent/self", &self))
		configs = append(configs, new(caller).plain("", self.DebugConfig))
	}
	NewJudge(t, release, debugConfigReasons).Check("GET /v1/agent/self", configs[0], configs[1])
}
