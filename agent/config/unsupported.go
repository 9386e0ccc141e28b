package config

import "strings"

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
