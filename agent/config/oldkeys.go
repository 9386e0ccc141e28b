package config

import "strings"

// fillOldKeys moves the values of old keys to the new ones, unless these are set too.
// acl_datacenter also turns access control on, and acl_replication_token the replication of tokens.
func (p *problems) fillOldKeys(n *treeNode) {
	for _, l := range oldKeys {
		v := n.get(l.old)
		if v == nil {
			continue
		}
		n.drop(l.old)
		if l.now == "" {
			p.warnf("%s: key %q is deprecated, and has no effect", v.place, l.old)
			continue
		}
		v = clone(v)
		v.convert(schema().lookup(l.now).kind) // recursor was one string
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
