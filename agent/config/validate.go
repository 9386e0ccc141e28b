package config

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"lictor/internal/text/uuidtext"
	"lictor/tlsutil"
)

// isNodeName reports whether name is a valid node name. An empty name stands for the host name.
func isNodeName(name string) bool {
	forbidden := func(r rune) bool { return !unicode.IsPrint(r) || r == ' ' || r == '/' }
	return len(name) <= 128 && !strings.ContainsFunc(name, forbidden)
}

// checkNode checks the names and the data directory of the node. It also sets n.PrimaryDatacenter if that is empty, and
// n.Meta.
func (b *builder) checkNode(n *Node) {
	if n.Name == "" || !isNodeName(n.Name) {
		b.errorf("%s must be 1 to 128 printable characters, without spaces or slashes", b.keyAt("node_name"))
	} else if slices.ContainsFunc(strings.Split(n.Name, "."), func(label string) bool { return !isDNSLabel(label) }) {
		b.warnf("%s: %q cannot be looked up by DNS; use letters, digits, - and _", b.keyAt("node_name"), n.Name)
	}
	if n.ID != "" && !uuidtext.Valid(n.ID) {
		b.errorf("%s must be a UUID", b.keyAt("node_id"))
	}
	for key, name := range map[string]string{"datacenter": n.Datacenter, "primary_datacenter": n.PrimaryDatacenter} {
		switch {
		case name == "" && key == "primary_datacenter":
		case !tlsutil.IsDatacenterName(name):
			b.errorf("%s must be 1 to 63 characters from a-z, 0-9, - and _", b.keyAt(key))
		case !isDNSLabel(name):
			b.warnf("%s: %q cannot be looked up by DNS; it must begin and end with a letter, a digit or _", b.keyAt(key), name)
		}
	}
	n.PrimaryDatacenter = cmp.Or(n.PrimaryDatacenter, n.Datacenter)
	if n.Domain == "" {
		b.faultAndReset("domain", "is empty")
		n.Domain = strings.TrimSuffix(b.str("domain"), ".")
	}
	if strings.ContainsAny(n.Domain, " /\\\r\n\x00") {
		b.errorf("%s must be a DNS name", b.keyAt("domain"))
	}
	// These words have a meaning in DNS names, such as web.service.dc1.consul, so a domain that begins with one would be
	// ambiguous.
	first, _, _ := strings.Cut(strings.ToLower(n.AltDomain), ".")
	if slices.Contains([]string{"service", "connect", "node", "query", "addr", n.Datacenter}, first) && n.AltDomain != "" {
		b.faultAndReset("alt_domain", "must not begin with %q", first)
		n.AltDomain = ""
	}
	n.Meta = b.meta()
	b.checkDataDir(n)
}

func (b *builder) meta() map[string]string {
	const key = "node_meta"
	validPairs := 0
	b.filterPairs(key, func(name, value string) error {
		switch {
		case len(name) > 128 || !metaKey.MatchString(name):
			return fmt.Errorf("name %.64q must be 1 to 128 characters from A-Z, a-z, 0-9, - and _", name)
		case strings.HasPrefix(name, "consul-"):
			return fmt.Errorf("names that begin with \"consul-\" are reserved (%q)", name)
		case len(value) > 512:
			return fmt.Errorf("the value of %q is longer than 512 bytes", name)
		case validPairs == 64:
			return fmt.Errorf("at most 64 pairs are allowed, and %q exceeds that limit", name)
		}
		validPairs++
		return nil
	})
	return b.dict(key)
}

func (b *builder) checkDataDir(n *Node) {
	if n.Dev {
		if n.DataDir != "" && n.DevHTTPS { // the image lictor-consul, which turns HTTPS off, gives each agent a data_dir
			b.warnf("%s has no effect with -dev: the agent writes nothing to disk", b.keyAt("data_dir"))
		}
		n.DataDir = ""
		return
	}
	if n.DataDir == "" {
		b.needsf("data_dir", "key \"data_dir\" must be set, or the -data-dir flag")
		return
	}
	if info, err := os.Stat(n.DataDir); err == nil && !info.IsDir() {
		b.errorf("%s: %s is not a directory", b.keyAt("data_dir"), n.DataDir)
	}
	if n.Server {
		if _, err := os.Stat(filepath.Join(n.DataDir, "mdb")); err == nil {
			b.errorf("%s: the folder contains data from an old version of Consul, which cannot be read (%s)",
				b.keyAt("data_dir"), filepath.Join(n.DataDir, "mdb"))
		}
	}
}

// checkBootstrap checks bootstrap and bootstrap_expect. It converts bootstrap_expect = 1 to bootstrap, which means the same.
func (b *builder) checkBootstrap(n Node, s *ServerOptions) {
	if s.Bootstrap && !n.Server {
		b.needsf("server", "%s needs \"server\"", b.keyAt("bootstrap"))
	}
	switch e := s.BootstrapExpect; {
	case e < 0:
		b.faultAndReset("bootstrap_expect", "must not be negative")
		s.BootstrapExpect = 0
	case e > 0 && b.dev:
		b.faultAndReset("bootstrap_expect", "cannot be used with -dev")
		s.BootstrapExpect = 0
	case e > 0 && !n.Server:
		b.needsf("server", "%s needs \"server\"", b.keyAt("bootstrap_expect"))
	case e > 1 && s.Bootstrap:
		b.errorf("%s and \"bootstrap\" cannot be used together", b.keyAt("bootstrap_expect"))
	case e == 1:
		s.Bootstrap, s.BootstrapExpect = true, 0
	case e == 2:
		b.warnf("%s is 2: a cluster of 2 servers stops working if one fails; use 3", b.keyAt("bootstrap_expect"))
	case e > 2 && e%2 == 0:
		b.warnf("%s is even: a cluster of %d servers tolerates as many failures as one of %d", b.keyAt("bootstrap_expect"), e, e-1)
	}
}

// checkCombinations checks settings that depend on those of other sections. It also builds auto_encrypt and auto_config, which
// depend on the TLS and join settings.
func (b *builder) checkCombinations(c *Config) {
	b.checkListeners(c)
	if c.Node.Dev {
		b.checkDev(c)
	}
	getsCertificateLater := c.Node.DevKeys || c.Member.Wanted() || b.boolean("auto_encrypt.tls", false)
	if !getsCertificateLater {
		b.checkTLS(c)
		b.checkTLSForChecks(c)
	}
	b.autoEncrypt(c)
	b.autoConfig(c)
	b.checkUnsupported()
	if c.Health.EnableScripts && len(c.HTTP.AllowWriteHTTPFrom) == 0 {
		b.warnf("%s: anyone who can reach the HTTP API can run programs on this machine; "+
			"use \"enable_local_script_checks\" instead, or set \"http_config.allow_write_http_from\"",
			b.keyAt("enable_script_checks"))
	}
}

// oneOf adds a fault if key is set to a text that is not one of choices. It adds an error instead if the agent must not
// start with a wrong value for that key.
func (b *builder) oneOf(key string, choices ...string) {
	switch text := b.str(key); {
	case text == "" || slices.Contains(choices, text):
	case schema().lookup(key).isEssential():
		b.errorf("%s must be one of %s", b.keyAt(key), strings.Join(choices, ", "))
	default:
		b.faultAndReset(key, "must be one of %s", strings.Join(choices, ", "))
	}
}

// Some settings of Consul have no effect in Lictor. If such a setting protects
// something, the agent refuses to start: otherwise the operator would believe in a
// protection that does not exist. Other settings give one warning, and only if they turn
// something on.

// turnsSomethingOn reports whether a setting turns something on. False, zero, an empty value and an
// object with "enabled": false do not.
func (n *treeNode) turnsSomethingOn() bool {
	switch n.kind {
	case stringNode:
		return n.str != ""
	case boolNode:
		return n.boolean
	case intNode:
		return n.integer > 0
	case floatNode:
		return n.number() > 0
	case listNode:
		return len(n.list()) > 0
	case objectNode:
		for _, key := range n.keys() {
			if strings.EqualFold(key, "enabled") && n.at(key).kind == boolNode && !n.at(key).boolean {
				return false
			}
		}
		for _, item := range n.parts().obj {
			// Some objects turn a feature on without any key: sidecar_service {}.
			emptyObject := item.kind == objectNode && len(item.keys()) == 0
			if item.turnsSomethingOn() || emptyObject {
				return true
			}
		}
	}
	return false
}

// checkUnsupported adds an error for each setting that should protect something but has no effect. It warns if the files ask
// for remote execution.
func (b *builder) checkUnsupported() {
	for _, key := range []string{"segment", "segments", "partition"} {
		n := b.tree.get(key)
		if n != nil && n.turnsSomethingOn() && !strings.EqualFold(n.str, "default") {
			b.errorf("%s: this version has no network segments or partitions, which would separate agents; "+
				"to run all agents in one cluster, remove the key",
				b.keyAt(key))
		}
	}
	if !b.boolean("disable_remote_exec", true) {
		b.warnf("%s has no effect: there is no remote execution", b.keyAt("disable_remote_exec"))
	}
}
