package config

import (
	"fmt"
	"slices"
	"strings"

	"lictor/agent/config/discover"
	"lictor/version"
)

// This file lists the settings that mean something different in Lictor than in Consul. "lictor takeover -rehearse", "lictor
// takeover" and the first start of a server on Consul's data all check them, with Differences, DifferencesFrom or StartBlockers.
// docs/reference/differences.md explains each key. "Programs" are the applications that use the cluster, for example through its
// HTTP API or DNS.

// Difference is a setting for which Lictor behaves differently from the Consul agent that it replaces.
type Difference struct {
	Key string
	// Effect says what programs would notice, and Advice says what to configure. Both are "" if programs are not
	// affected.
	Effect, Advice string
}

// Stops reports whether programs would notice the difference, so that it stops a takeover.
func (d Difference) Stops() bool { return d.Effect != "" }

func (d Difference) String() string { return d.Effect + ". " + d.Advice }

// knownDifference is a row of knownDifferences. It has consulDefault, or applies, or both.
type knownDifference struct {
	key, effect, advice string // of the Difference
	// consulDefault is Consul's default for the key, if Lictor has a different default. Setting the key explicitly
	// removes the difference.
	consulDefault string
	// applies reports whether an agent of Consul with these settings has the difference.
	applies func(InForce) bool
	// allowsStart means that only the takeover command stops for the difference, because no request of a program would fail.
	allowsStart bool
}

func (k knownDifference) difference() Difference { return Difference{k.key, k.effect, k.advice} }

func knownDifferences() []knownDifference {
	return []knownDifference{
		// Programs would notice these.
		{
			key: aclDefaultPolicy, consulDefault: "allow", applies: anyEnabled(aclEnabled),
			effect: "Without acl.default_policy, Consul permits what no rule denies, and Lictor denies it: " +
				"programs without a token would get 403, and DNS lookups would find nothing",
			advice: "To keep Consul's behavior, add: " + lineFor(aclDefaultPolicy, "allow"),
		},
		{
			key: aclEnabled, consulDefault: "false", applies: deniesOnServer,
			effect: `With acl.default_policy = "deny" and without acl.enabled, a server of Consul permits everything, and Lictor does not start`,
			advice: "To keep Consul's behavior, add: " + lineFor(aclEnabled, "false"),
		},
		{
			key: "acl_enforce_version_8", applies: skipsNodeRules,
			effect: "With acl_enforce_version_8 = false, Consul 1.7 requires no permissions for nodes, sessions and agents, but Lictor does",
			advice: "Give your tokens these permissions, then write: " + lineFor("acl_enforce_version_8", "true"),
		},
		{
			key: "auto_encrypt.tls", applies: enrollsWithoutCA,
			effect: "With auto_encrypt.tls and without a CA, Consul trusts anyone who responds, and Lictor does not start",
			advice: "Add the servers' CA: " + lineFor("ca_file", "consul-agent-ca.pem"),
		},
		{
			key: "retry_join", applies: onlyUnknownClouds("retry_join"),
			effect: "Lictor cannot query the cloud provider in retry_join, so the agent would not find its cluster",
			advice: "Add addresses, or a DNS name that resolves to them: " + lineFor("retry_join", "servers.example.com"),
		},
		{
			key: "retry_join_wan", applies: onlyUnknownClouds("retry_join_wan"),
			effect: "Lictor cannot query the cloud provider in retry_join_wan, so the server would not find the other datacenters",
			advice: "Add addresses, or a DNS name that resolves to them: " + lineFor("retry_join_wan", "servers.dc2.example.com"),
		},
		{
			key: "recursors", applies: anyValue("recursors", isHostName),
			effect: "Lictor ignores recursors given as host names, so DNS would not forward queries to them",
			advice: "Write their addresses instead of the names, such as: " + lineFor("recursors", "192.0.2.53"),
		},
		{
			key: "http_config.block_endpoints", applies: anyValue("http_config.block_endpoints", blocksNothing),
			effect: "An entry of http_config.block_endpoints blocks nothing, and Lictor does not start with it",
			advice: "Remove it, or write a single path prefix, such as: " + lineFor("http_config.block_endpoints", "/v1/kv"),
		},
		{
			key: "node_name", applies: anyValue("node_name", func(name string) bool { return !isNodeName(strings.TrimSpace(name)) }),
			effect: "Lictor does not start with a node_name that contains spaces, slashes or more than 128 characters",
			advice: "Rename the node, such as: " + lineFor("node_name", "web-1"),
		},
		{
			key: DockerKey, applies: anyEnabled(DockerKey),
			effect: "Lictor does not run checks with docker_container_id, so they would be critical, " +
				"and their services would get no traffic",
			advice: `Instead of that key, write: args = ["docker", "exec", "CONTAINER", "PROGRAM"]`,
		},
		{
			key: "disable_remote_exec", applies: equals("disable_remote_exec", "false"),
			effect: "Lictor has no remote execution, so consul exec would not reach the agent",
			advice: "When nothing needs it any more, write: " + lineFor("disable_remote_exec", "true"),
		},
		{
			key: "telemetry.circonus_submission_url", applies: anyEnabled("telemetry.circonus_submission_url", "telemetry.circonus_api_app"),
			effect: "Lictor sends no metrics to Circonus",
			advice: "Remove the telemetry.circonus_* keys, and use another receiver, such as: " +
				lineFor("telemetry.statsd_address", "127.0.0.1:8125"),
		},
		{
			key: "telemetry.enable_host_metrics", applies: anyEnabled("telemetry.enable_host_metrics"), allowsStart: true,
			effect: "Lictor has no metrics of the host, so dashboards and alerts would lose them",
			advice: "When node_exporter supplies them, write: " + lineFor("telemetry.enable_host_metrics", "false"),
		},
		{
			key: "locality.region", applies: anyEnabled("locality.region"), allowsStart: true,
			effect: "Lictor ignores the agent's locality, so the catalog would not show it",
			advice: "When no program reads it any more, remove the locality block",
		},

		// These do not break programs.
		{key: "acl.enable_token_persistence", consulDefault: "false", applies: anyEnabled(aclEnabled)},
		{key: "acl.role_ttl", consulDefault: "0s", applies: anyEnabled(aclEnabled)},
		{key: "connect.enabled", consulDefault: "false", applies: anyEnabled("server")},
		{key: "performance.raft_multiplier", consulDefault: "5", applies: anyEnabled("server")},
		{key: "disable_kv_key_validation", consulDefault: "false"},
		{key: "ui_config.enabled", consulDefault: "false"},
		{key: "unix_sockets.mode", applies: hasSocketWithoutMode},
		{key: "dns_config.udp_answer_limit", applies: equals("dns_config.udp_answer_limit", "0")},
		{key: "enable_syslog", applies: anyEnabled("enable_syslog")},
		{key: "auto_config.enabled", applies: anyEnabled("auto_config.enabled")},
		{key: "ui_config.dir", applies: anyEnabled("ui_config.dir")},
		{key: "ports.grpc", applies: anyEnabled("ports.grpc")},
		{key: "server_name", applies: anyEnabled("server_name")},
		{key: "read_replica", applies: anyEnabled("read_replica")},
	}
}

// anyEnabled returns a condition that holds if one of the keys turns something on.
func anyEnabled(keys ...string) func(InForce) bool {
	return func(s InForce) bool { return slices.ContainsFunc(keys, s.isOn) }
}

func equals(key, value string) func(InForce) bool {
	return func(s InForce) bool { return s.is(key, value) }
}

func anyValue(key string, matches func(string) bool) func(InForce) bool {
	return func(s InForce) bool { return slices.ContainsFunc(s[key], matches) }
}

// deniesOnServer reports whether the default policy is "deny" on an agent that may be a server. Files need not have the key server.
func deniesOnServer(s InForce) bool {
	return s.is(aclDefaultPolicy, "deny") && !s.is("server", "false")
}

// skipsNodeRules reports whether acl_enforce_version_8 = false has an effect. Consul ignores the key from release 1.8 on.
func skipsNodeRules(s InForce) bool {
	isOld := version.Compare(s.text(ReleaseKey), "1.8") < 0
	return isOld && s.isOn(aclEnabled) && s.is("acl_enforce_version_8", "false")
}

func enrollsWithoutCA(s InForce) bool {
	return s.isOn("auto_encrypt.tls") && !s.isOn("tls.internal_rpc.ca_file") && !s.isOn("tls.internal_rpc.ca_path")
}

// onlyUnknownClouds returns a condition that holds if every entry of a list is a cloud query that Lictor cannot run.
func onlyUnknownClouds(key string) func(InForce) bool {
	isUsable := func(entry string) bool {
		q, err := discover.Parse(entry)
		if err == nil {
			_, err = q.Check()
		}
		return !discover.IsQuery(entry) || err == nil
	}
	return func(s InForce) bool { return len(s[key]) > 0 && !slices.ContainsFunc(s[key], isUsable) }
}

// isHostName reports whether an entry of recursors is neither a template nor a list of addresses.
func isHostName(entry string) bool {
	return !strings.Contains(entry, "{{") && slices.ContainsFunc(strings.Fields(entry), func(word string) bool {
		_, err := parseRecursor(word)
		return err != nil
	})
}

func blocksNothing(path string) bool {
	isRelative := path != "" && path[0] != '/'
	return isRelative || notPlainPath.MatchString(path)
}

func hasSocketWithoutMode(s InForce) bool {
	return strings.Contains(s.text("addresses.http"), "unix://") && !s.isOn("unix_sockets.mode")
}

// KnownDifferences returns all settings that mean something else in Lictor than in Consul.
func KnownDifferences() (all []Difference) {
	for _, row := range knownDifferences() {
		all = append(all, row.difference())
	}
	return all
}

// Differences returns what would change if Lictor replaced a Consul agent with the settings in running. next is the
// configuration that Lictor would get, and may be nil.
//
// Without next, the result has every known difference that may apply. Consul does not report where a value comes from, so a
// value that equals Consul's default is treated as not set.
//
// With next, the result leaves out the known differences that the files and flags of next resolve. It adds the keys for which
// next has another value than the running agent, and the results of ChangesFrom.
func Differences(running InForce, next *Config) (found []Difference) {
	var written InForce
	if next != nil {
		written = next.asConsulReads(running.text(ReleaseKey))
	}
	for _, row := range knownDifferences() {
		isResolved := next != nil && !row.appliesToWritten(written)
		if row.appliesToRunning(running) && !isResolved {
			found = append(found, row.difference())
		}
	}
	if next == nil {
		return found
	}
	for _, d := range changedValues(running, written, next.InForce()) {
		if !slices.ContainsFunc(found, func(known Difference) bool { return known.Key == d.Key }) {
			found = append(found, d)
		}
	}
	return append(found, next.ChangesFrom(running.text(ReleaseKey))...)
}

// DifferencesFrom returns the differences from a release of Consul that ran with the files and flags of c.
func (c *Config) DifferencesFrom(release string) (found []Difference) {
	written := c.asConsulReads(release)
	for _, row := range knownDifferences() {
		if row.appliesToWritten(written) {
			found = append(found, row.difference())
		}
	}
	return found
}

// StartBlockers describes those results of DifferencesFrom that keep a server from starting on Consul's data.
func (c *Config) StartBlockers(release string) (blockers []string) {
	written := c.asConsulReads(release)
	for _, row := range knownDifferences() {
		if d := row.difference(); d.Stops() && !row.allowsStart && row.appliesToWritten(written) {
			blockers = append(blockers, d.String())
		}
	}
	return blockers
}

// asConsulReads returns the settings in the files and flags of c. It adds the release of Consul that reads them, under ReleaseKey.
func (c *Config) asConsulReads(release string) InForce {
	written := c.written()
	written[ReleaseKey] = []string{release}
	return written
}

// appliesToRunning reports whether the difference may apply to a Consul agent with the settings in running.
func (k knownDifference) appliesToRunning(running InForce) bool {
	if k.consulDefault != "" && !running.is(k.key, k.consulDefault) {
		return false
	}
	return k.applies == nil || k.applies(running)
}

// appliesToWritten reports whether the difference still applies with the settings that the user has written.
func (k knownDifference) appliesToWritten(written InForce) bool {
	if k.consulDefault != "" && written.text(k.key) != "" {
		return false
	}
	return k.applies == nil || k.applies(written)
}

// changedValues returns the settings for which Lictor would have a different value than Consul has. That happens if the
// files have changed since Consul read them, or if Consul has flags that Lictor would not get.
//
// consul has the values that Consul runs with. written has the values in Lictor's files and flags. lictor has the values that
// Lictor would run with, after it has applied its defaults and dropped invalid values.
func changedValues(consul, written, lictor InForce) (found []Difference) {
	for _, s := range consulSettings {
		_, isReported := consul[s.key]
		isUnusedACLSetting := strings.HasPrefix(s.key, "acl.") && s.key != aclEnabled && !consul.isOn(aclEnabled)
		// Skip a setting if programs that use the cluster would not notice another value (see consulSetting.affectsPrograms),
		// if Consul does not report it, if it is an ACL setting while ACLs are disabled, or if both values mean the same.
		if !s.affectsPrograms || !isReported || isUnusedACLSetting || consul.Same(lictor, s.key) || differsOnlyByDefault(s.key, consul, lictor) {
			continue
		}
		// Skip a setting whose files already have Consul's value, because the advice below would change nothing. Lictor has
		// replaced that value with a more permissive default, or already reports the value as a fault.
		if len(written[s.key]) > 0 && consul.Same(written, s.key) {
			continue
		}
		found = append(found, Difference{
			Key: s.key,
			Effect: fmt.Sprintf("Consul runs with %s = %.100q, and with these files Lictor would have %.100q",
				s.key, consul.text(s.key), lictor.text(s.key)),
			Advice: "To keep Consul's value, write: " + lineFor(s.key, consul[s.key]...),
		})
	}
	return found
}

// differsOnlyByDefault reports whether two different values of a key mean the same, because Consul reports the value before it
// applies its default. For example, Consul reports session_ttl_min = "0s" but uses 10 seconds, and Lictor reports "10s".
func differsOnlyByDefault(key string, consul, lictor InForce) bool {
	switch key {
	case "session_ttl_min":
		return !consul.isOn(key) && lictor.is(key, sessionTTLMin.String())
	case "limits.txn_max_req_len":
		return lictor.is(key, consul.text("limits.kv_max_value_size")) // a transaction may be as large as a value
	}
	return false
}

// A warning either concerns only the operator, or it means that programs get something else from Lictor than from a Consul with the same
// files. The rest of this file lists the warnings of the second kind, which stop a takeover. They show only in the files, whereas
// knownDifferences has the settings that a running Consul reports.
//
// TestEveryWarningIsClassified fails for a new warning until it has a change here, or a reason why programs do not notice it.

// change is what a warning means for programs.
type change struct {
	Difference
	// applies reports whether programs notice the change if Lictor replaces this release of Consul. Nil means always.
	applies func(c *Config, release string) bool
}

// exemptionChanges are the changes for the old keys that exempt one protocol from verify_incoming.
var exemptionChanges = map[string]change{
	"verify_incoming_https": {
		Difference{"verify_incoming_https", "HTTPS would refuse programs without a certificate",
			"To keep Consul's behavior, add: tls { https { verify_incoming = false } }"},
		func(c *Config, release string) bool {
			return honorsExemptions(release) && len(c.Listeners.HTTPS) > 0 && c.TLS.HTTPS.VerifyIncoming
		},
	},
	"verify_incoming_rpc": {
		Difference{"verify_incoming_rpc", "The server would refuse agents without a certificate",
			"To keep Consul's behavior, add: tls { internal_rpc { verify_incoming = false } }"},
		func(c *Config, release string) bool {
			return honorsExemptions(release) && c.Node.Server && c.TLS.InternalRPC.VerifyIncoming
		},
	},
}

// honorsExemptions reports whether a release lets verify_incoming_https and verify_incoming_rpc override verify_incoming. Older ones
// ignore them as Lictor does, and Lictor cannot tell for which release a file was written.
func honorsExemptions(release string) bool { return version.Compare(release, "1.12") >= 0 }

var (
	closedInterface = change{Difference: Difference{"addresses",
		"Consul falls back to client_addr, and Lictor would not listen", "Correct the template, or remove the key"}}
	replacedAddress = change{Difference: Difference{"service.address",
		"Lookups would return a service with the node's address", "Write the address that programs should use, or remove the key"}}
	replacedID = change{Difference: Difference{"service.id",
		"Programs would not find a service or check by its ID", "Choose another ID"}}
	unknownFeature = change{Difference: Difference{"unknown-key",
		"Lictor would ignore a setting that it does not know", "Remove the key if nothing depends on it"}}
)

// foundChange is a change, and the warning that says where it comes from.
type foundChange struct {
	change
	warning string
}

// warnOfChange adds a warning about something that programs would notice after a takeover.
func (p *problems) warnOfChange(c change, format string, args ...any) {
	p.warnf(format, args...)
	p.changes = append(p.changes, foundChange{c, fmt.Sprintf(format, args...)})
}

// ChangesFrom returns the warnings of c that programs would notice if Lictor replaced this release of Consul. They do not keep a server
// from starting.
func (c *Config) ChangesFrom(release string) (found []Difference) {
	for _, f := range c.builder.changes {
		if f.applies == nil || f.applies(c, release) {
			found = append(found, Difference{f.Key, fmt.Sprintf("%s (%s)", f.Effect, f.warning), f.Advice})
		}
	}
	return found
}
