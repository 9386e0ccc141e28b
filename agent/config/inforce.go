package config

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file converts the settings of a running Consul agent, and the same settings of a Config, into one form that can
// be compared.

// InForce has the effective settings of an agent by key, each as text. A single value is a list of one. A key is
// missing if the agent does not report its value.
type InForce map[string][]string

// ReleaseKey is the key of InForce with the release of Consul, such as "1.7.3".
const ReleaseKey = "version"

// DockerKey is the key of InForce with the containers of Docker checks.
const DockerKey = "docker_container_id"

// consulSetting says where Consul shows a setting.
type consulSetting struct {
	key    string
	fields []string // fields of DebugConfig in /v1/agent/self; they differ between releases
	// affectsPrograms means that applications that use the cluster would notice a different value, and that all servers of a
	// datacenter usually have the same value.
	affectsPrograms bool
}

// consulSettings are the settings that are compared with those of Consul. Each line has the key, the fields of DebugConfig, and
// the word "noticed" if the setting affects programs.
var consulSettings = parseConsulSettings(`
version Version
server ServerMode
node_name NodeName
datacenter Datacenter noticed
domain DNSDomain noticed
alt_domain DNSAltDomain noticed
ports.dns DNSPort noticed
ports.http HTTPPort noticed
ports.https HTTPSPort noticed
ports.grpc GRPCPort
addresses.http HTTPAddrs
unix_sockets.mode UnixSocketMode
retry_join RetryJoinLAN,StartJoinAddrsLAN
retry_join_wan RetryJoinWAN,StartJoinAddrsWAN
acl.enabled ACLsEnabled noticed
acl.default_policy ACLDefaultPolicy,ACLResolverSettings.ACLDefaultPolicy noticed
acl.down_policy ACLDownPolicy,ACLResolverSettings.ACLDownPolicy noticed
acl.role_ttl ACLRoleTTL,ACLResolverSettings.ACLRoleTTL
acl.enable_key_list_policy ACLEnableKeyListPolicy noticed
acl.enable_token_persistence ACLEnableTokenPersistence,ACLTokens.EnablePersistence
acl_enforce_version_8 ACLEnforceVersion8
auto_encrypt.tls AutoEncryptTLS
auto_encrypt.dns_san AutoEncryptDNSSAN
auto_encrypt.ip_san AutoEncryptIPSAN
auto_config.enabled AutoConfig.Enabled
auto_config.dns_sans AutoConfig.DNSSANs
auto_config.ip_sans AutoConfig.IPSANs
connect.enabled ConnectEnabled
tls.internal_rpc.ca_file CAFile,TLS.InternalRPC.CAFile
tls.internal_rpc.ca_path CAPath,TLS.InternalRPC.CAPath
server_name ServerName,TLS.ServerName
performance.raft_multiplier ConsulRaftElectionTimeout
read_replica NonVotingServer,ReadReplica
session_ttl_min SessionTTLMin noticed
default_query_time DefaultQueryTime noticed
max_query_time MaxQueryTime noticed
discovery_max_stale DiscoveryMaxStale noticed
translate_wan_addrs TranslateWANAddrs noticed
disable_coordinates DisableCoordinates noticed
limits.kv_max_value_size KVMaxValueSize noticed
limits.txn_max_req_len TxnMaxReqLen noticed
http_config.block_endpoints HTTPBlockEndpoints noticed
disable_http_unprintable_char_filter DisableHTTPUnprintableCharFilter noticed
disable_kv_key_validation DisableKVKeyValidation
ui_config.enabled EnableUI,UIConfig.Enabled
ui_config.dir UIDir,UIConfig.Dir
recursors DNSRecursors
dns_config.allow_stale DNSAllowStale noticed
dns_config.max_stale DNSMaxStale noticed
dns_config.node_ttl DNSNodeTTL noticed
dns_config.only_passing DNSOnlyPassing noticed
dns_config.enable_truncate DNSEnableTruncate noticed
dns_config.udp_answer_limit DNSUDPAnswerLimit noticed
dns_config.a_record_limit DNSARecordLimit noticed
dns_config.enable_additional_node_meta_txt DNSNodeMetaTXT noticed
dns_config.use_cache DNSUseCache noticed
enable_script_checks EnableRemoteScriptChecks noticed
enable_local_script_checks EnableLocalScriptChecks noticed
enable_agent_tls_for_checks EnableAgentTLSForChecks noticed
discard_check_output DiscardCheckOutput noticed
docker_container_id Checks.DockerContainerID,Services.Check.DockerContainerID,Services.Checks.DockerContainerID
disable_remote_exec DisableRemoteExec
locality.region Locality.Region
enable_syslog EnableSyslog,Logging.EnableSyslog
telemetry.metrics_prefix Telemetry.MetricsPrefix noticed
telemetry.disable_hostname Telemetry.DisableHostname
telemetry.prometheus_retention_time Telemetry.PrometheusRetentionTime,Telemetry.PrometheusOpts.Expiration
telemetry.enable_host_metrics Telemetry.EnableHostMetrics
telemetry.circonus_api_app Telemetry.CirconusAPIApp
telemetry.circonus_submission_url Telemetry.CirconusSubmissionURL
`)

// otherPaths has, by key, the other paths under which a file may have the setting.
var otherPaths = map[string][]string{
	"tls.internal_rpc.ca_file":   {"tls.defaults.ca_file"},
	"tls.internal_rpc.ca_path":   {"tls.defaults.ca_path"},
	"read_replica":               {"non_voting_server"},
	"ui_config.enabled":          {"ui"},
	"ui_config.dir":              {"ui_dir"},
	"telemetry.circonus_api_app": {"telemetry.circonus_api_token"}, // Consul hides whether it has a token
	DockerKey:                    {"checks." + DockerKey, "services.check." + DockerKey, "services.checks." + DockerKey},
}

func parseConsulSettings(table string) (settings []consulSetting) {
	for line := range strings.Lines(strings.TrimSpace(table)) {
		words := strings.Fields(line)
		settings = append(settings, consulSetting{key: words[0], fields: strings.Split(words[1], ","), affectsPrograms: slices.Contains(words, "noticed")})
	}
	return settings
}

// ConsulFields maps each field of Consul's DebugConfig that ReadDebugConfig reads to its key in InForce.
func ConsulFields() map[string]string {
	keys := map[string]string{}
	for _, s := range consulSettings {
		for _, field := range s.fields {
			keys[field] = s.key
		}
	}
	return keys
}

// ReadDebugConfig returns the settings in the DebugConfig with which Consul answers /v1/agent/self.
func ReadDebugConfig(debugConfig map[string]any) InForce {
	settings := InForce{}
	for _, s := range consulSettings {
		settings.read(s.key, debugConfig, s.fields)
	}
	// Consul does not show the multiplier, so the loop has read the election timeout in its place: "5s" means a multiplier of 5.
	if timeout, err := time.ParseDuration(settings.text("performance.raft_multiplier")); err == nil {
		settings["performance.raft_multiplier"] = []string{strconv.Itoa(int(timeout.Seconds()))}
	}
	return settings
}

// written returns the settings in the files and flags, including invalid settings that the agent runs without.
func (c *Config) written() InForce {
	settings, user := InForce{}, c.builder.sources.user.raw(nil)
	for _, s := range consulSettings {
		settings.read(s.key, user, append([]string{s.key}, otherPaths[s.key]...))
	}
	return settings
}

// InForce returns the settings that an agent of Lictor runs with. It has every key that takes a single value or a list. The
// value of a secret is "hidden".
func (c *Config) InForce() InForce {
	values := c.DebugMap()
	for key, computed := range map[string]any{
		"datacenter": c.Node.Datacenter, "primary_datacenter": c.Node.PrimaryDatacenter,
		"ports.dns": c.Ports.DNS, "ports.http": c.Ports.HTTP, "ports.https": c.Ports.HTTPS,
		"leave_on_terminate": c.Join.LeaveOnTerminate, "skip_leave_on_interrupt": c.Join.SkipLeaveOnInterrupt,
		aclDefaultPolicy: c.ACL.DefaultPolicy, "acl.enable_token_persistence": c.ACL.TokenPersistence,
		"connect.enabled": !c.Server.Authority.Off, "session_ttl_min": c.Server.SessionTTLMin.String(),
		"limits.kv_max_value_size": c.Limits.KVMaxValueSize, "limits.txn_max_req_len": c.Limits.TxnMaxReqLen,
		"enable_local_script_checks": c.Health.EnableLocalScripts, "ui_config.enabled": c.HTTP.UIPath != "",
		"http_config.use_cache": c.HTTP.UseCache, "disable_kv_key_validation": !c.HTTP.CheckKeys,
	} {
		values[key] = computed
	}
	settings := InForce{}
	for key, value := range values {
		settings[key] = normalize(key, textsAt(value, nil))
	}
	return settings
}

// read sets a key to the values at some paths of a decoded document, if there are any.
func (s InForce) read(key string, document any, paths []string) {
	for _, path := range paths {
		if texts := textsAt(document, strings.Split(path, ".")); len(texts) > 0 {
			s[key] = append(s[key], normalize(key, texts)...)
		}
	}
}

// textsAt returns the single values at a path. It looks into each element of a list.
func textsAt(v any, path []string) (texts []string) {
	switch v := v.(type) {
	case nil, map[string]string:
	case []string:
		return v
	case []any:
		for _, element := range v {
			texts = append(texts, textsAt(element, path)...)
		}
	case map[string]any:
		if len(path) > 0 {
			return textsAt(v[path[0]], path[1:])
		}
	case float64:
		return []string{strconv.FormatFloat(v, 'f', -1, 64)}
	default:
		return []string{fmt.Sprint(v)}
	}
	return texts
}

// normalize returns the values of a key in a canonical form, so that equal values have the same text.
func normalize(key string, texts []string) []string {
	texts = slices.Clone(texts)
	f := schema().lookup(key)
	for i, text := range texts {
		switch d, err := time.ParseDuration(text); {
		case key == "domain", key == "alt_domain":
			texts[i] = strings.TrimSuffix(text, ".")
		case f != nil && f.kind == kindDuration && err == nil:
			texts[i] = d.String()
		}
	}
	return texts
}

// text returns the value of a key. The elements of a list have spaces between them.
func (s InForce) text(key string) string { return strings.Join(s[key], " ") }

// is reports whether a key has the given value.
func (s InForce) is(key, value string) bool { return s.text(key) == value }

// isOn reports whether a key has a value that turns something on.
func (s InForce) isOn(key string) bool {
	return slices.ContainsFunc(s[key], func(text string) bool { return !slices.Contains([]string{"", "false", "0", "0s", "-1"}, text) })
}

// Same reports whether a key means the same in s and in other. All ways to turn something off are the same.
func (s InForce) Same(other InForce, key string) bool {
	if !s.isOn(key) && !other.isOn(key) {
		return true
	}
	return s.text(key) == other.text(key)
}

// lineFor returns the line of HCL that sets a key.
func lineFor(key string, texts ...string) string {
	f, values := schema().lookup(key), slices.Clone(texts)
	if f.kind != kindBool && f.kind != kindInt {
		for i, text := range values {
			values[i] = strconv.Quote(text)
		}
	}
	value := strings.Join(values, ", ")
	if f.kind == kindList {
		value = "[" + value + "]"
	}
	line := f.name() + " = " + value
	for block := f.parent; block.parent != nil; block = block.parent {
		line = block.name() + " { " + line + " }"
	}
	return line
}
