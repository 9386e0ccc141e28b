package config

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// differenceSamples has, for each known difference, a file that has it, what Consul shows with that file, and the corrected
// file. Lictor does not load a file that begins with "!".
var differenceSamples = map[string]struct{ file, shown, corrected string }{
	"acl.default_policy": {`acl { enabled = true }`, `"ACLsEnabled": true, "ACLResolverSettings": {"ACLDefaultPolicy": "allow"}`,
		`acl { enabled = true, default_policy = "allow" }`},
	"acl.enabled": {`!server = true, acl { default_policy = "deny" }`, `"ServerMode": true, "ACLsEnabled": false, "ACLDefaultPolicy": "deny"`,
		`server = true, acl { default_policy = "deny", enabled = false }`},
	"acl_enforce_version_8": {`acl_datacenter = "dc1", acl_enforce_version_8 = false`, `"ACLsEnabled": true, "ACLEnforceVersion8": false`,
		`acl_datacenter = "dc1", acl_enforce_version_8 = true`},
	"auto_encrypt.tls": {`!auto_encrypt { tls = true }, retry_join = ["s"]`, `"AutoEncryptTLS": true, "CAFile": ""`,
		`auto_encrypt { tls = true }, retry_join = ["s"], ca_file = "ca.pem"`},
	"retry_join": {`retry_join = ["provider=k8s namespace=a"]`, `"RetryJoinLAN": ["provider=k8s namespace=a"]`,
		`retry_join = ["provider=k8s namespace=a", "s"]`},
	"retry_join_wan": {`retry_join_wan = ["provider=aws service=ecs tag_key=a tag_value=b"]`,
		`"RetryJoinWAN": ["provider=aws service=ecs tag_key=hidden tag_value=b"]`,
		`retry_join_wan = ["provider=srv service=a domain=b"]`},
	"recursors": {`recursors = ["10.0.0.1", "dns.example.com:53"]`, `"DNSRecursors": ["10.0.0.1", "dns.example.com:53"]`,
		`recursors = ["10.0.0.1", "[::1]:53"]`},
	"http_config.block_endpoints": {`!http_config { block_endpoints = ["v1/kv"] }`, `"HTTPBlockEndpoints": ["v1/kv"]`,
		`http_config { block_endpoints = ["/v1/kv"] }`},
	"node_name": {`!node_name = "a b"`, `"NodeName": "a b"`, `node_name = "a-b"`},
	"docker_container_id": {`service { name = "a", check { docker_container_id = "c", args = ["true"], interval = "9s" } }`,
		`"Services": [{"Check": {"DockerContainerID": ""}, "Checks": [{"DockerContainerID": "c"}]}]`, `service { name = "a" }`},
	"disable_remote_exec": {`disable_remote_exec = false`, `"DisableRemoteExec": false`, `disable_remote_exec = true`},
	"telemetry.circonus_submission_url": {`telemetry { circonus_api_token = "SECRET" }`, `"Telemetry": {"CirconusSubmissionURL": "u"}`,
		`telemetry {}`},

	"acl.enable_token_persistence": {`acl { enabled = true }`, `"ACLsEnabled": true, "ACLTokens": {"EnablePersistence": false}`,
		`acl { enabled = true, enable_token_persistence = false }`},
	"acl.role_ttl":    {`acl { enabled = true }`, `"ACLsEnabled": true, "ACLRoleTTL": "0s"`, `acl { enabled = true, role_ttl = "0s" }`},
	"connect.enabled": {`server = true`, `"ServerMode": true, "ConnectEnabled": false`, `server = true, connect { enabled = false }`},
	"performance.raft_multiplier": {`server = true`, `"ServerMode": true, "ConsulRaftElectionTimeout": "5s"`,
		`server = true, performance { raft_multiplier = 5 }`},
	"disable_kv_key_validation": {`server = false`, `"DisableKVKeyValidation": false`, `disable_kv_key_validation = false`},
	"ui_config.enabled":         {`server = false`, `"UIConfig": {"Enabled": false}`, `ui = false`},
	"unix_sockets.mode": {`addresses { http = "unix:///run/a" }`, `"HTTPAddrs": ["unix:///run/a"]`,
		`addresses { http = "unix:///run/a" }, unix_sockets { mode = "0660" }`},
	"dns_config.udp_answer_limit":   {`dns_config { udp_answer_limit = 0 }`, `"DNSUDPAnswerLimit": 0`, `dns_config { udp_answer_limit = 8 }`},
	"telemetry.enable_host_metrics": {`telemetry { enable_host_metrics = true }`, `"Telemetry": {"EnableHostMetrics": true}`, `telemetry {}`},
	"enable_syslog":                 {`enable_syslog = true`, `"Logging": {"EnableSyslog": true}`, `enable_syslog = false`},
	"auto_config.enabled": {`auto_config { enabled = true, intro_token = "t" }, retry_join = ["s"], ca_file = "ca.pem"`,
		`"AutoConfig": {"Enabled": true}`, `server = false`},
	"ui_config.dir":   {`ui_dir = "/srv/ui"`, `"UIDir": "/srv/ui"`, `ui = true`},
	"ports.grpc":      {`ports { grpc = 8502 }`, `"GRPCPort": 8502`, `ports { grpc = -1 }`},
	"server_name":     {`server_name = "a"`, `"ServerName": "a"`, `server = false`},
	"read_replica":    {`non_voting_server = true`, `"ReadReplica": true`, `read_replica = false`},
	"locality.region": {`locality { region = "a" }`, `"Locality": {"Region": "a"}`, `server = false`},
}

func shownByConsul(t *testing.T, fields string) InForce {
	t.Helper()
	var debugConfig map[string]any
	if err := json.Unmarshal([]byte(`{"Version": "1.7.3", `+fields+`}`), &debugConfig); err != nil {
		t.Fatalf("%s: %v", fields, err)
	}
	return ReadDebugConfig(debugConfig)
}

func mustLoad(t *testing.T, hcl string) *Config {
	t.Helper()
	c, err := loadText(t, "a.hcl", hcl)
	if err != nil {
		t.Fatalf("%s: %v", hcl, err)
	}
	return c
}

// Each difference is found in the running agent, in its files, and in both, and ends when the file is corrected.
func TestKnownDifferences(t *testing.T) {
	t.Parallel()
	for _, d := range KnownDifferences() {
		sample, ok := differenceSamples[d.Key]
		if !ok {
			t.Errorf("%s has no sample", d.Key)
			continue
		}
		running := shownByConsul(t, sample.shown)
		expect := func(where string, found []Difference, want bool) {
			t.Helper()
			if slices.Contains(found, d) != want {
				t.Errorf("%s, %s: found %q", d.Key, where, found)
			}
		}
		expect("without the files", Differences(running, nil), true)
		if file, refused := strings.CutPrefix(sample.file, "!"); !refused {
			c := mustLoad(t, file)
			expect("with the files", Differences(running, c), true)
			expect("in the files alone", c.DifferencesFrom("1.7.3"), true)
		} else if _, err := loadText(t, "a.hcl", file); err == nil {
			t.Errorf("%s: Lictor starts with %s", d.Key, file)
		}
		corrected := mustLoad(t, sample.corrected)
		expect("with the corrected files", Differences(running, corrected), false)
		expect("in the corrected files alone", corrected.DifferencesFrom("1.7.3"), false)
	}
}

// A server starts on Consul's data with a setting that only loses information. The takeover command still stops for it.
func TestStartBlockers(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		file               string
		stops, blocksStart bool
	}{
		{`enable_syslog = true`, false, false},
		{`telemetry { enable_host_metrics = true }`, true, false},
		{`locality { region = "a" }`, true, false},
		{`acl { enabled = true }`, true, true},
	} {
		c := mustLoad(t, row.file)
		stops, blockers := slices.ContainsFunc(c.DifferencesFrom("1.16.0"), Difference.Stops), c.StartBlockers("1.16.0")
		if stops != row.stops || (len(blockers) > 0) != row.blocksStart {
			t.Errorf("%s: stops the command: %t; blocks the start: %q", row.file, stops, blockers)
		}
	}
}

func TestDifferencesThatStopNothing(t *testing.T) {
	t.Parallel()
	for _, file := range []string{
		`server = true`,
		`acl { default_policy = "allow" }`,
		`acl_datacenter = "dc1", acl_default_policy = "allow"`,
		`acl { enabled = true, default_policy = "deny" }, acl_enforce_version_8 = false`, // Consul 1.8 ignores it, too
		`recursors = ["{{ GetAllInterfaces | limit 1 | attr \"address\" }}"]`,
		`retry_join = ["provider='aws' tag_key=a tag_value=b"]`,
	} {
		if found := slices.DeleteFunc(mustLoad(t, file).DifferencesFrom("1.8.0"), func(d Difference) bool { return !d.Stops() }); len(found) > 0 {
			t.Errorf("%s: %q", file, found)
		}
	}
}

// Consul runs with a value that the files do not have. The advised line ends the difference.
func TestValuesThatTheFilesLack(t *testing.T) {
	t.Parallel()
	values := map[valueKind]string{kindString: "other", kindInt: "600000", kindDuration: "1m11s", kindList: "/v1/kv"}
	special := map[string]string{aclDefaultPolicy: "deny", "acl.down_policy": "deny", "ports.dns": "53", "ports.http": "80", "ports.https": "443"}
	plain := mustLoad(t, `server = false`)
	for _, s := range consulSettings {
		if !s.affectsPrograms {
			continue
		}
		value, ok := special[s.key]
		if kind := schema().lookup(s.key).kind; kind == kindBool {
			value = map[bool]string{true: "false", false: "true"}[plain.InForce().isOn(s.key)]
		} else if !ok {
			value = values[kind]
		}
		running := InForce{aclEnabled: {"true"}, s.key: {value}}
		isAboutKey := func(d Difference) bool { return d.Key == s.key }
		found := Differences(running, plain)
		i := slices.IndexFunc(found, isAboutKey)
		if i < 0 || !found[i].Stops() {
			t.Errorf("%s = %s: found %q", s.key, value, found)
			continue
		}
		_, line, _ := strings.Cut(found[i].Advice, "write: ")
		corrected := mustLoad(t, line+`, cert_file = "c", key_file = "k"`)
		if found := Differences(running, corrected); slices.ContainsFunc(found, isAboutKey) || !running.Same(corrected.InForce(), s.key) {
			t.Errorf("with %s: found %q", line, found)
		}
	}
}

// Lictor reads some zeros as the default. A takeover must not stop and ask for a line that the files have.
func TestNoAdviceThatTheFilesFollow(t *testing.T) {
	t.Parallel()
	zeros := map[valueKind]string{kindBool: "false", kindInt: "0", kindDuration: "0s"}
	for _, s := range consulSettings {
		if !s.affectsPrograms || zeros[schema().lookup(s.key).kind] == "" {
			continue
		}
		zero := zeros[schema().lookup(s.key).kind]
		line := lineFor(s.key, zero)
		for _, d := range Differences(InForce{s.key: {zero}}, mustLoad(t, "enable_script_checks = true, "+line)) {
			if strings.HasSuffix(d.Advice, line) {
				t.Errorf("with %s: %s", line, d)
			}
		}
	}
}

// unnoticedKeys have no effect in Lictor, and need no row in knownDifferences.
var unnoticedKeys = map[string]string{
	"only service proxies need it, and they stop a takeover": `
		addresses.grpc addresses.grpc_tls ports.grpc_tls ports.sidecar_min_port ports.sidecar_max_port ports.expose_min_port
		ports.expose_max_port ports.proxy_min_port ports.proxy_max_port tls.grpc performance.grpc_keepalive_interval
		performance.grpc_keepalive_timeout performance.enable_xds_load_balancing enable_xds_load_balancing limits.grpc_max_conns_per_client
		enable_central_service_config connect.ca_provider connect.enable_mesh_gateway_wan_federation
		connect.default_deregister_critical_service_after connect.test_ca_leaf_root_change_spread config_entries xds peering
		primary_gateways primary_gateways_interval service.proxy service.connect service.ai services.proxy services.connect services.ai`,
	"it has an effect only in Consul Enterprise, whose data stops a takeover, or in HashiCorp's cloud": `
		autopilot.redundancy_zone_tag autopilot.disable_upgrade_migration autopilot.upgrade_version_tag dns_config.prefer_namespace
		acl.tokens.managed_service_provider segment segments partition license_path reporting snapshot_agent cloud ui_config.hcp_enabled
		audit.rpc_enabled audit.sink.name`,
	"Consul ignores or overwrites it, too": `
		ae_interval check_deregister_interval_min check_reap_interval segment_limit segment_name_limit consul version version_prerelease
		revision tls_prefer_server_cipher_suites acl.disabled_ttl acl_disabled_ttl`,
	"it concerns only Consul's own web pages": `
		ui_config.metrics_provider ui_config.metrics_provider_files ui_config.metrics_provider_options_json ui_config.metrics_proxy
		ui_config.dashboard_url_templates`,
	"it concerns what Lictor never does": `
		disable_update_check disable_anonymous_signature experiments feature_gates telemetry.disable_per_tenancy_usage_metrics
		telemetry.certificate.cache_duration telemetry.certificate.exclude_auto_renewable http_config.read_timeout http_config.write_timeout`,
	"it has no effect without a key that has a row": `
		telemetry.circonus_api_url telemetry.circonus_submission_interval telemetry.circonus_check_id
		telemetry.circonus_check_force_metric_activation telemetry.circonus_check_instance_id telemetry.circonus_check_search_tag
		telemetry.circonus_check_display_name telemetry.circonus_check_tags telemetry.circonus_broker_id telemetry.circonus_broker_select_tag`,
}

// A key that Lictor ignores is a difference, unless there is a reason why nobody notices it.
func TestIgnoredKeysAreDifferences(t *testing.T) {
	t.Parallel()
	covered := []string{"locality", "telemetry.circonus_api_app"}
	for _, keys := range unnoticedKeys {
		covered = append(covered, strings.Fields(keys)...)
	}
	for _, d := range KnownDifferences() {
		covered = append(covered, d.Key)
	}
	for _, paths := range otherPaths {
		covered = append(covered, paths...)
	}
	schema().walk(func(f *field) {
		if isIgnored := f.later || f.quiet; isIgnored && !slices.Contains(covered, f.path) {
			t.Errorf("%s has no effect: give it a row in knownDifferences, or a reason in unnoticedKeys", f.path)
		}
	})
}

// The files of a server lack "server" if a flag sets it. Clients start without acl.enabled.
func TestDenyWithoutACLEnabledStopsOnlyServers(t *testing.T) {
	t.Parallel()
	for _, files := range []*Config{nil, mustLoad(t, `acl { default_policy = "deny" }`), mustLoad(t, `acl_default_policy = "deny"`)} {
		for _, isServer := range []bool{true, false} {
			running := shownByConsul(t, fmt.Sprintf(`"ServerMode": %t, "ACLsEnabled": false, "ACLDefaultPolicy": "deny"`, isServer))
			namesLine := func(d Difference) bool { return strings.HasSuffix(d.Advice, "add: acl { enabled = false }") }
			if found := Differences(running, files); slices.ContainsFunc(found, namesLine) != isServer {
				t.Errorf("server: %t, files known: %t: found %q", isServer, files != nil, found)
			}
		}
	}
}
