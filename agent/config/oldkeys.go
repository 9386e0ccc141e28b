package config

import (
	"cmp"
	"strings"
)

// This file moves the values of keys that Consul has renamed to their present keys, so that the builder reads only the present
// keys. The tables of the old keys are in schema_table.go.

// fillOldKeys moves the values of old keys to the new ones, unless these are set too.
// acl_datacenter also turns access control on, and acl_replication_token the replication of tokens.
func (p *problems) fillOldKeys(n *treeNode) {
	for _, l := range oldKeys {
		v := n.get(l.old)
		if v == nil {
			continue
		}
		// The key has no replacement. It stays in the tree, because Differences reads it.
		if l.now == "" {
			p.warnf("%s: key %q is deprecated, and has no effect", v.place, l.old)
			continue
		}
		n.drop(l.old)
		v = clone(v)
		v.convert(schema().lookup(l.now).kind) // the old key recursor is a string, and recursors is a list
		v.oldKey = l.old
		if now := n.get(l.now); now != nil {
			p.warnf("%s: key %q is deprecated; use %q. The agent ignores it, because that is set at %s", v.place, l.old, l.now, now.place)
		} else {
			p.warnf("%s: key %q is deprecated; use %q", v.place, l.old, l.now)
			n.put(l.now, v)
		}
		turnsOn := map[string]string{"acl_datacenter": aclEnabled, "acl_replication_token": "acl.enable_token_replication"}[l.old]
		if turnsOn != "" && strings.TrimSpace(v.str) != "" && n.get(turnsOn) == nil {
			n.put(turnsOn, &treeNode{kind: boolNode, boolean: true, place: v.place, oldKey: l.old})
		}
	}
}

// renameKeys moves the values of service, check and start_join to the lists services,
// checks and retry_join.
func (p *problems) renameKeys(n *treeNode) {
	for _, l := range []renamedKey{{"service", "services"}, {"check", "checks"},
		{"start_join", "retry_join"}, {"start_join_wan", "retry_join_wan"}} {
		v := n.obj[l.old]
		if v == nil {
			continue
		}
		if strings.HasPrefix(l.old, "start_join") {
			p.warnOnce(l.old, "%s: key %q is deprecated; its addresses are added to %q", v.place, l.old, l.now)
		}
		list := cmp.Or(n.obj[l.now], newList(v.place))
		list.list = append(list.list, v.list...)
		n.set(l.now, list)
		n.remove(l.old)
	}
}

// fillLegacyTLS moves the old top-level TLS keys to the tls stanza, unless the new key is
// set too. If verify_incoming is true, it counts for both RPC and HTTPS:
// verify_incoming_rpc = false does not turn it off again.
func (p *problems) fillLegacyTLS(n *treeNode) {
	verifiesAll := n.isTrue("verify_incoming")
	for _, l := range legacyTLS {
		v := n.obj[l.old]
		if v == nil {
			continue
		}
		n.remove(l.old)
		isForOneProtocol := l.old == "verify_incoming_rpc" || l.old == "verify_incoming_https"
		if isForOneProtocol && !v.boolean && verifiesAll {
			p.warnf("%s: key %q is ignored, because \"verify_incoming\" is true; to turn verification off, set %q to false",
				v.place, l.old, l.now)
			continue
		}
		v = clone(v)
		if l.old == "tls_min_version" {
			v.str = cmp.Or(map[string]string{"tls10": "TLSv1_0", "tls11": "TLSv1_1", "tls12": "TLSv1_2", "tls13": "TLSv1_3"}[v.str], v.str)
		}
		if now := n.get(l.now); now != nil {
			if !v.isEmpty() && now.text() != v.text() {
				p.warnf("%s: key %q is ignored, because %q is set at %s", v.place, l.old, l.now, now.place)
			}
			continue
		}
		v.oldKey = l.old
		n.put(l.now, v)
	}
	n.remove("tls_prefer_server_cipher_suites") // it has no effect, and no new key
}
