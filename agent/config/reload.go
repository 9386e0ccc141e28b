package config

import (
	"cmp"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"
)

// Reloaded returns the configuration that a running agent uses after a reload. old is the configuration in use, and next is the one
// that was just loaded. Reloaded modifies neither. It sorts the keys whose values differ into two lists:
//
//   - changed: the reload applies these keys, so merged has their values from next.
//   - restart: these keys need a restart, so merged keeps their values from old.
//
// It returns an error if this combination is not valid, or if next has new faults (invalid settings that a starting agent would run
// without).
func Reloaded(old, next *Config) (merged *Config, changed, restart []string, err error) {
	return combine(old, next, byOperator)
}

// Followed is like Reloaded, for a result of old.Follow. Nobody reads a report of such a change, so changed may have keys whose new value has
// the same effect, and so may restart for those in membershipKeys. Finding those takes a build for each key.
func Followed(old, next *Config) (merged *Config, changed, restart []string, err error) {
	return combine(old, next, byCluster)
}

// initiator says who has changed a configuration.
type initiator int

const (
	byOperator initiator = iota
	byCluster
)

func combine(old, next *Config, changer initiator) (merged *Config, changed, restart []string, err error) {
	if err := next.newFaults(old); err != nil {
		return nil, nil, nil, err
	}
	changed, restart = Diff(old, next)
	if onlyAgentSetsRetryJoin(old, next) {
		// The agent has only recorded the current servers for its next start. That is no reason to ask the operator for a restart.
		restart = slices.DeleteFunc(restart, func(key string) bool { return key == "retry_join" })
	}
	kept := slices.Clone(restart)
	if changer == byOperator && ClusterKeepsGossipKey(old, next) {
		// The recorded key is for the next start. The keyring may be newer, and must not get back a key that was removed from it.
		changed = slices.DeleteFunc(changed, func(key string) bool { return key == "encrypt" })
		kept = append(kept, "encrypt")
	}
	mergedBuilder := next.builder.withValuesFrom(old, kept...)
	merged = mergedBuilder.build()
	if err := mergedBuilder.err(); err != nil {
		return nil, nil, nil, fmt.Errorf(
			"the new settings cannot be combined with the current values of those that need a restart (%s); restart the agent: %w",
			strings.Join(restart, ", "), err)
	}

	// Do not report a key whose old and new values have the same effect, such as a domain with and without the final dot.
	changed = slices.DeleteFunc(changed, func(key string) bool {
		return changer == byOperator && mergedBuilder.withValuesFrom(old, key).buildsSameAs(merged)
	})
	restart = slices.DeleteFunc(restart, func(key string) bool {
		isWorthABuild := changer == byOperator || !slices.Contains(membershipKeys, key)
		return isWorthABuild && mergedBuilder.withValuesFrom(next, key).buildsSameAs(merged)
	})

	merged.settings, merged.builder = mergedBuilder.flatten(), mergedBuilder
	merged.RunTime.Files, merged.RunTime.Dirs = next.RunTime.Files, next.RunTime.Dirs
	merged.faults, merged.Faults, merged.Warnings, merged.Outdated = next.faults, next.Faults, next.Warnings, next.Outdated
	restart = append(restart, merged.keepStartupAddrs(old)...)
	return merged, changed, restart, nil
}

// ClusterKeepsGossipKey reports whether encrypt comes from the membership file in both configurations. The agent records there
// which key the cluster uses, so a difference is no change by the operator.
func ClusterKeepsGossipKey(old, next *Config) bool {
	return old.isFromCluster("encrypt") && next.isFromCluster("encrypt")
}

// onlyAgentSetsRetryJoin reports whether next has the retry_join that the agent wrote into its membership file, and the operator
// had set none in old. old may have no retry_join at all, if lictor secure made the agent a member while it was running.
func onlyAgentSetsRetryJoin(old, next *Config) bool {
	operatorHadSetNone := old.isFromCluster("retry_join") || old.builder.tree.get("retry_join") == nil
	return operatorHadSetNone && next.isFromCluster("retry_join")
}

// keepStartupAddrs copies the addresses that a reload cannot change from old to c. It returns an entry for Reloaded's restart list
// for each listener that would move at a restart.
func (c *Config) keepStartupAddrs(old *Config) (restart []string) {
	// Even with the same settings, a build may detect another address of the machine. But other agents know this agent by the old one.
	newClientAddrs := c.Network.Client
	c.Network = old.Network
	c.Network.Client = newClientAddrs

	// A new client_addr applies only in part: the HTTP and HTTPS API move at once, but DNS and the local RPC stay.
	if !slices.Equal(c.Listeners.DNS, old.Listeners.DNS) {
		restart = append(restart, "client_addr, for DNS")
	}
	if !slices.Equal(c.Listeners.RPC, old.Listeners.RPC) {
		restart = append(restart, "client_addr, for the local RPC")
	}
	c.Listeners.DNS, c.Listeners.RPC = old.Listeners.DNS, old.Listeners.RPC
	return restart
}

// buildsSameAs builds a configuration, and reports whether it is valid and has the same effect as c.
func (b *builder) buildsSameAs(c *Config) bool {
	return b.build().sameAs(c) && b.err() == nil
}

// sameAs reports whether a running agent behaves the same with c as with o.
func (c *Config) sameAs(o *Config) bool {
	x, y := *c, *o
	// An agent with a membership file has joined its cluster. So ignore Member, which says how to join, for example with which token.
	haveSameMembershipFile := x.Member.File != "" && x.Member.File == y.Member.File
	// The same holds after the cluster has gone back to plaintext, unless the agent is told to join again.
	areFormerMembers := x.Member.isFormer() && y.Member.isFormer()
	if haveSameMembershipFile || areFormerMembers {
		x.Member, y.Member = Member{}, Member{}
	}
	return reflect.DeepEqual(&x, &y)
}

// withValuesFrom returns a builder for a running agent. It takes the values of keys from c, and all other values from b.
func (b *builder) withValuesFrom(c *Config, keys ...string) *builder {
	tree := clone(b.tree)
	for _, key := range keys {
		configured := c.builder.tree.get(key)
		resolved := strings.Join(c.builder.resolved[key], " ")
		switch {
		case resolved != "": // keep the addresses that a template returned
			tree.put(key, newString(resolved, place{file: "the running agent"}))
		case configured != nil:
			tree.put(key, clone(configured))
		default:
			tree.drop(key)
		}
	}
	return &builder{problems: &problems{}, tree: tree, defaults: b.defaults, env: b.env, dev: b.dev,
		joining: b.joining, sources: b.sources}
}

// Weakened returns a line for each protection that a reload would lose because its key was removed from the files. It
// checks the keys with the flag "keep" in schemaTable. A changed value is not reported, because the operator wrote it on
// purpose. next is the new configuration and changed lists the changed keys, both as Reloaded returns them.
func Weakened(old, next *Config, changed []string) (lines []string) {
	oldSettings, nextSettings := old.builder.sources.user, next.builder.sources.user
	schema().walk(func(f *field) {
		if !f.guardRemoval || !oldSettings.has(f.path) || nextSettings.has(f.path) {
			return
		}
		hasEffect := slices.ContainsFunc(changed, func(key string) bool { return isBelow(key, []string{f.path}) })
		turnedOff := isTurnedOff(f, oldSettings) || isTurnedOff(f, nextSettings)
		if hasEffect && !turnedOff && f.defaultIsWeaker(old, next) {
			lines = append(lines, cmp.Or(oldSettings.get(f.path).parts().oldKey, f.path)+" is no longer set")
		}
	})
	slices.Sort(lines)
	return lines
}

// has reports whether there is a value at path that is not empty.
func (n *treeNode) has(path string) bool {
	value := n.get(path)
	return value != nil && !value.isEmpty()
}

// defaultIsWeaker reports whether next, which lacks the key f, protects less than old, which has it.
func (f *field) defaultIsWeaker(old, next *Config) bool {
	oldValue, nextSettings := old.builder.sources.user.get(f.path), next.builder.sources.user
	switch {
	case f.path == "ports.http", f.path == "addresses.http":
		return widestReach(next.Listeners.HTTP) > widestReach(old.Listeners.HTTP)
	case f.path == "addresses.https":
		return widestReach(next.Listeners.HTTPS) > widestReach(old.Listeners.HTTPS)
	case f.name() == "ca_file", f.name() == "ca_path":
		return inheritsCA(f.parent.path, next) // the protocol would trust the certificates of another CA
	case f.path == "backup.s3.server_side_encryption" && nextSettings.has("backup.s3.kms_key_id"):
		return false // a KMS key implies encryption
	// The key belongs to a feature of Lictor, such as backup. If the whole stanza is gone, nothing is left to protect.
	case f.parent.lictorOnly:
		return nextSettings.has(f.parent.path)
	case f.kind == kindDuration: // encrypt_rotate_interval; zero and the default mean never
		d, _ := time.ParseDuration(oldValue.str) // problems.check has rejected invalid values
		return d > 0
	}
	return true
}

// inheritsCA reports whether the protocol of a tls stanza has no CA of its own, and so verifies its peers with the CA
// in tls.defaults. It returns false for the internal RPC of an agent that has its certificate from the cluster (see Member):
// there, the cluster's CA is the right one.
func inheritsCA(stanza string, c *Config) bool {
	settings := c.builder.sources.user
	usesOwnPath := settings.has(stanza+".ca_path") && !settings.inheritsCAFile(stanza+".")
	if settings.has(stanza+".ca_file") || usesOwnPath {
		return false
	}
	switch stanza {
	case "tls.https":
		return c.TLS.HTTPS.VerifyIncoming
	case "tls.internal_rpc":
		verifies := c.TLS.InternalRPC.VerifyIncoming || c.TLS.InternalRPC.VerifyOutgoing
		return verifies && c.Member.File == ""
	}
	return false
}

// reach says who can connect to a listener. A higher value includes more callers.
type reach int

const (
	reachNobody reach = iota
	reachSocketUsers
	reachMachine
	reachOneNetwork
	reachAllNetworks
)

func widestReach(listeners []string) (widest reach) {
	for _, listener := range listeners {
		switch addr, _ := netip.ParseAddrPort(listener); {
		case strings.HasPrefix(listener, "unix://"):
			widest = max(widest, reachSocketUsers)
		case addr.Addr().IsLoopback():
			widest = max(widest, reachMachine)
		case addr.Addr().IsUnspecified():
			widest = max(widest, reachAllNetworks)
		default:
			widest = max(widest, reachOneNetwork)
		}
	}
	return widest
}
