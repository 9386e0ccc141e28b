package config

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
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

// changeSamples has a row for each call of warnOfChange: a part of its source, a file with the warning, and the corrected file.
var changeSamples = []struct{ call, key, file, corrected string }{
	{`warnOfChange(exemption`, "verify_incoming_https", exemptsHTTPS, exemptsHTTPS + `, tls { https { verify_incoming = false } }`},
	{`warnOfChange(exemption`, "verify_incoming_rpc", exemptsRPC + `, server = true`,
		exemptsRPC + `, server = true, tls { internal_rpc { verify_incoming = false } }`},
	{`closedInterface`, "addresses", `addresses { http = "{{ GetAllInterfaces | include \"name\" \"none0\" | attr \"address\" }}" }`, `addresses {}`},
	{`replacedAddress`, "service.address", `service { name = "a", address = "0.0.0.0" }`, `service { name = "a" }`},
	{`replacedID`, "service.id", `service { name = "a", id = "consul" }`, `service { name = "a", id = "a" }`},
	{`unknownFeature`, "unknown-key", `dns_config { of_a_later_release = 1 }`, `dns_config {}`},
}

const (
	verifiesAll  = `ca_file = "a", cert_file = "b", key_file = "c", verify_incoming = true`
	exemptsHTTPS = verifiesAll + `, verify_incoming_https = false, ports { https = 8501 }`
	exemptsRPC   = verifiesAll + `, verify_incoming_rpc = false`
)

// otherWarnings has a part of the source of each other warning, one in each line, by the reason why it needs no change.
var otherWarnings = map[string]string{
	"the rehearsal finds it in another way: see knownDifferences, unnoticedKeys, the examination of the snapshot, and findIgnoredCAs": `
		"%s: key %q has no effect"
		is deprecated, and has no effect
		this server denies what no rule permits
		there is no remote execution
		the servers issue certificates from their own CA
		Lictor has no service mesh
		the audit log does not record RPCs
		the variable %s is set
		takes its place; rename the file
		the agent trusts the other CAs
		an agent may not start`,
	"Consul does the same with these files": `
		the agent advertises %s
		cloud auto-join: %s
		provider %s has %s
		it finds only machines whose
		so it counts as %s
		the API, DNS and the local RPC are off
		HTTPS is off, because it has no certificate
		the socket is relative
		cannot be looked up by DNS; use letters, digits, - and _", n.place
		cannot be looked up by DNS; use letters, digits, - and _", b.keyAt
		it must begin and end with a letter
		targetErr, keepsCritical
		a check has several kinds
		several checks have the id
		is empty, which is the same as no key
		skipped, because the file name
		is deprecated; use %q. The agent ignores it
		is deprecated; use %q",
		its addresses are added to
		is ignored, because %q is set at
		was removed from Consul, and has no effect
		the agent ignores the one at
		an empty or missing value removes
		"stray "+s.path
		because \"acl.enabled\" is not true
		"audit.enabled" is not set
		RPC uses the auto_encrypt certificate
		as long as that is valid for RPC
		set \"cert_file\" and \"key_file\"", b.keyAt(allowKey)
		set \"cert_file\" and \"key_file\"", b.keyAt(enabled)
		has no effect on a client agent
		neither \"read_rate\" nor
		is not set; set that to %q
		does not begin with + or -
		is not an IP address, and is ignored
		the inherited "ca_file" takes precedence
		is empty, which means TLSv1_2
		has no effect with TLSv1_3
		checks use those of tls.internal_rpc
		blocks only the paths below it
		this agent has no such path`,
	"no working program depends on it": `
		p.report(ignoredKey, f, "%s has no effect%s"
		b.keyAt(caConfig+key)
		is not a DNS name, and is ignored
		is more than 1h
		this process can open only
		a server that finds a raft.db
		warn(&settings, e.key`,
	"it is advice about security or availability, and the setting works as in Consul": `
		can look up any name there
		can do anything that no rule denies
		this server also accepts agents without a certificate
		a cluster of 2 servers
		tolerates as many failures
		can run programs on this machine
		sends plaintext and refuses plaintext
		the keys are fetched from
		any token from this issuer
		a token is valid for any node name
		versions below TLSv1_2
		allows old versions of TLS
		"CA %.64q expires in
		"CA %.64q: %w%s"
		"%s expires in %s; %s"
		warn(&settings, "key_file"
		is not an address of this machine`,
	"it concerns -dev, another command, or a setting that only Lictor has": `
		a check outside a service is not registered
		so this agent does not use the default for
		the agent writes to a temporary folder
		the agent writes nothing to disk
		this -dev agent permits everything
		so it stops if retry_join
		so it cannot federate
		this -dev agent sends
		which encrypts without it
		only servers make backups
		the folder is inside data_dir
		cross the network in plaintext
		but the cluster is at step
		nothing is refused
		no server knows how old the key is
		because \"encrypt\" is set`,
}

// warningSource matches the code that creates a warning of the validate command.
var warningSource = regexp.MustCompile(`^(\w\.)?(warnf?|warnOnce|warnOfChange|unprotectedf)\(|` +
	`^\w\.report(Once)?\((.*, )?(ignoredKey|repeatedValue|questionableProtection),|` +
	`^append\(warnings, fmt\.|^return \[\]string\{fmt\.Sprintf|^const prefix = "an agent`)

// sourcesOfWarnings returns the source of each warning of the validate command.
func sourcesOfWarnings(t *testing.T) (found []string) {
	files, _ := filepath.Glob("*.go")
	files = append(files, "discover/keys.go", "../httpapi/block_endpoints.go", "../../tlsutil/warnings.go", "../../command/agent/validate.go")
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			switch n.(type) {
			case *ast.CallExpr, *ast.ReturnStmt, *ast.DeclStmt:
				source := string(text[n.Pos()-file.FileStart : n.End()-file.FileStart])
				if onlyForwards := strings.HasSuffix(source, "(format, args...)"); warningSource.MatchString(source) && !onlyForwards {
					found = append(found, source)
				}
			}
			return true
		})
	}
	return found
}

// Whoever adds a warning must say whether programs notice it after a takeover.
func TestEveryWarningIsClassified(t *testing.T) {
	t.Parallel()
	var parts []string
	for _, lines := range otherWarnings {
		for line := range strings.Lines(strings.TrimSpace(lines)) {
			parts = append(parts, strings.TrimSpace(line))
		}
	}
	for _, sample := range changeSamples {
		parts = append(parts, sample.call)
	}
	sources := sourcesOfWarnings(t)
	for _, source := range sources {
		if !slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(source, part) }) {
			t.Errorf("use warnOfChange with a row in changeSamples, or give a reason in otherWarnings: %s", source)
		}
	}
	for _, part := range parts {
		if matches := slices.DeleteFunc(slices.Clone(sources), func(s string) bool { return !strings.Contains(s, part) }); len(matches) != 1 {
			t.Errorf("%s must match one warning, and matches %q", part, matches)
		}
	}
}

func stoppingKeys(t *testing.T, release, file string) (keys []string) {
	t.Helper()
	for _, d := range Differences(InForce{ReleaseKey: {release}}, mustLoad(t, file)) {
		if d.Stops() {
			keys = append(keys, d.Key)
		}
	}
	return keys
}

// Each change stops a takeover, and its advice ends that. None keeps a server from starting.
func TestWarningsThatProgramsNotice(t *testing.T) {
	t.Parallel()
	for _, sample := range changeSamples {
		if got := stoppingKeys(t, "1.14.4", sample.file); !slices.Equal(got, []string{sample.key}) {
			t.Errorf("%s: %q stop a takeover", sample.file, got)
		}
		if got := stoppingKeys(t, "1.14.4", sample.corrected); got != nil {
			t.Errorf("%s: %q stop a takeover", sample.corrected, got)
		}
		if mustLoad(t, sample.file).StartBlockers("1.14.4") != nil {
			t.Errorf("%s: a server would not start", sample.file)
		}
	}
}

func TestWarningsThatChangeNothingHere(t *testing.T) {
	t.Parallel()
	for _, row := range []struct{ release, file string }{
		{"1.11.11", exemptsHTTPS},
		{"1.11.11", exemptsRPC + `, server = true`},
		{"1.14.4", verifiesAll + `, verify_incoming_https = false`}, // HTTPS is off
		{"1.14.4", exemptsRPC},                                      // a client has no RPC port
		{"1.14.4", exemptsHTTPS + `, tls { https { verify_incoming = true } }`},
		{"1.14.4", `dns_config { of_a_later_release = false }`},
		{"1.14.4", `service { name = "a", namespace = "default" }`},
		{"1.14.4", `check { name = "a", tcp = "a", interval = "9s" }`},
		{"1.14.4", `server = true, bootstrap_expect = 2, connect { enabled = true }, ports { grpc = 8502 }, enable_script_checks = true`},
	} {
		if got := stoppingKeys(t, row.release, row.file); got != nil {
			t.Errorf("%s, %s: %q stop a takeover", row.release, row.file, got)
		}
	}
}
