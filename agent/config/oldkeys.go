package config

import (
	"cmp"
	"strings"
)

// This file moves the values of keys that Consul has renamed to their present keys, so that the builder reads only the present
// keys. The tables of the old keys are in schema_table.go.

// fillOldKeys moves the values of old keys to the new ones, unless these are set too.
// acl_datacenter also turns access control on, and acl_replication_token also turns the replication of tokens on.
func (p *problems) fillOldKeys(n *treeNode) {
	for _, key := range oldKeys {
		v := n.get(key.old)
		if v == nil {
			continue
		}
		// The key has no replacement. It stays in the tree, because Differences reads it.
		if key.replacement == "" {
			p.warnf("%s: key %q is deprecated, and has no effect", v.place, key.old)
			continue
		}
		n.drop(key.old)
		v = clone(v)
		v.convert(schema().lookup(key.replacement).kind) // the old key recursor is a string, and recursors is a list
		v.edit().oldKey = key.old
		if newValue := n.get(key.replacement); newValue != nil {
			p.warnf("%s: key %q is deprecated; use %q. The agent ignores it, because that is set at %s", v.place, key.old, key.replacement, newValue.place)
		} else {
			p.warnf("%s: key %q is deprecated; use %q", v.place, key.old, key.replacement)
			n.put(key.replacement, v)
		}
		impliedKey := map[string]string{"acl_datacenter": aclEnabled, "acl_replication_token": "acl.enable_token_replication"}[key.old]
		if impliedKey != "" && strings.TrimSpace(v.str) != "" && n.get(impliedKey) == nil {
			n.put(impliedKey, &treeNode{kind: boolNode, boolean: true, place: v.place, extra: &nodeParts{oldKey: key.old}})
		}
	}
}

// renameKeys moves the values of service, check and start_join to the lists services,
// checks and retry_join.
func (p *problems) renameKeys(n *treeNode) {
	for _, key := range []renamedKey{{"service", "services"}, {"check", "checks"},
		{"start_join", "retry_join"}, {"start_join_wan", "retry_join_wan"}} {
		v := n.at(key.old)
		if v == nil {
			continue
		}
		if strings.HasPrefix(key.old, "start_join") {
			p.warnOnce(key.old, "%s: key %q is deprecated; its addresses are added to %q", v.place, key.old, key.replacement)
		}
		list := cmp.Or(n.at(key.replacement), newList(v.place))
		list.appendItems(v.list()...)
		n.set(key.replacement, list)
		n.remove(key.old)
	}
}

// fillLegacyTLS moves the old top-level TLS keys to the tls stanza, unless the new key is
// set too. If verify_incoming is true, it applies to both RPC and HTTPS:
// verify_incoming_rpc = false does not turn it off again.
func (p *problems) fillLegacyTLS(n *treeNode) {
	verifiesAll := n.isTrue("verify_incoming")
	for _, key := range legacyTLS {
		v := n.at(key.old)
		if v == nil {
			continue
		}
		n.remove(key.old)
		exemption, isForOneProtocol := exemptionChanges[key.old]
		if isForOneProtocol && !v.boolean && verifiesAll && n.get(key.replacement) == nil {
			p.warnOfChange(exemption, "%s: key %q is ignored, because \"verify_incoming\" is true; to turn verification off, set %q to false",
				v.place, key.old, key.replacement)
			continue
		}
		v = clone(v)
		if key.old == "tls_min_version" {
			v.str = cmp.Or(map[string]string{"tls10": "TLSv1_0", "tls11": "TLSv1_1", "tls12": "TLSv1_2", "tls13": "TLSv1_3"}[v.str], v.str)
		}
		if newValue := n.get(key.replacement); newValue != nil {
			if !v.isEmpty() && newValue.text() != v.text() {
				p.warnf("%s: key %q is ignored, because %q is set at %s", v.place, key.old, key.replacement, newValue.place)
			}
			continue
		}
		v.edit().oldKey = key.old
		n.put(key.replacement, v)
	}
	n.remove("tls_prefer_server_cipher_suites") // it has no effect, and no new key
}
