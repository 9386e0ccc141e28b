package config

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"
)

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
