package rehearsal

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
)

// This file finds the names that the next certificate of a client with auto_encrypt or auto_config would lose. Consul's servers issue any
// name that a client asks for. Lictor's leave out those with which it could impersonate another machine or service.

const keyDNSNames, keyIPs = "auto_encrypt.dns_san", "auto_encrypt.ip_san"

// findOmittedNames records the names that Lictor's servers would not give to the clients whose settings are known. rightsOf returns the
// rights of a client's token, and whether they are known or only assumed.
func (r *run) findOmittedNames(agents []*agent, rightsOf func(*agent) (_ *acl.Caller, areKnown bool)) {
	pool := members.List(func() []serf.Member { return slices.Clone(r.live) })
	for _, a := range agents {
		namesKey, ipsKey, tokenHolder := keyDNSNames, keyIPs, a
		usesAutoConfig := a.hasOn("auto_config.enabled")
		if usesAutoConfig { // such a client has no token yet when it asks
			namesKey, ipsKey, tokenHolder = "auto_config.dns_sans", "auto_config.ip_sans", &agent{tokenSecret: wire.ACLAnonymousSecret}
		}
		names := a.settings[namesKey]
		var ips []net.IP
		for _, text := range a.settings[ipsKey] {
			if ip := net.ParseIP(text); ip != nil {
				ips = append(ips, ip)
			}
		}
		if asksServers := usesAutoConfig || a.hasOn("auto_encrypt.tls"); !asksServers || len(names)+len(ips) == 0 {
			continue
		}
		rules := certificates.NameRules{
			Datacenter: a.setting("datacenter"), Domain: cmp.Or(a.setting("domain"), "consul"), AltDomain: a.setting("alt_domain"), Lookup: pool,
		}
		addr, _ := netip.ParseAddr(a.addr)
		rights, rightsAreKnown := rightsOf(tokenHolder)
		for _, omitted := range rules.Omitted(a.name, addr, rights, names, nil) {
			needsOnlyRights := len(rules.Omitted(a.name, addr, acl.Unrestricted(), []string{omitted.Name}, nil)) == 0
			conjunction := "because"
			if needsOnlyRights && !rightsAreKnown {
				conjunction = "if"
			}
			d := omission(namesKey, conjunction, omitted)
			switch {
			case !usesAutoConfig && authority.IsPrivilegedName(omitted.Name, rules.Datacenter, rules.Domain):
				d.Effect = fmt.Sprintf("Lictor's servers would give this client no certificate while it runs Consul and asks for %q, "+
					"because %s", omitted.Name, omitted.Reason)
				d.Advice = "Remove it from " + keyDNSNames + ", and restart Consul"
			case !usesAutoConfig && needsOnlyRights:
				d.Advice += ". Or give that permission to the token, if the client may act as that service, query or node"
			}
			r.addSetting(a.name, d)
		}
		for _, omitted := range rules.Omitted(a.name, addr, rights, nil, ips) {
			r.addSetting(a.name, omission(ipsKey, "because", omitted))
		}
	}
}

func omission(key, conjunction string, omitted certificates.OmittedName) config.Difference {
	return config.Difference{
		Key: key,
		Effect: fmt.Sprintf("Programs could not verify the agent as %q: its next certificate would lack that name, %s %s",
			omitted.Name, conjunction, omitted.Reason),
		Advice: "Let them verify another name, and remove this one from " + key,
	}
}

// agentRights returns the rights of the token in a client's files, under the default policy of the servers. If that token is not known, it
// assumes one without rules.
func agentRights(ctx context.Context, a *agent, getStandby func() (*standby, error), defaultPolicy acl.Level) (_ *acl.Caller, areKnown bool) {
	assumed := acl.NewCaller("", acl.Merge(defaultPolicy))
	if a.tokenSecret == "" {
		return assumed, false
	}
	s, err := getStandby()
	if err != nil {
		return assumed, false
	}
	methods, err := s.withDefaultPolicy(defaultPolicy)
	if err != nil {
		return assumed, false
	}
	rights, err := methods.Access.Authorize(ctx, a.tokenSecret)
	if err != nil { // a secondary datacenter may have no tokens
		return assumed, false
	}
	return rights, true
}
