package secureplan

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file tells which agents are away (down, but expected back), and whether they can catch up with the steps of "lictor secure"
// and the gossip keys that they miss. Every cluster-wide change must use these functions instead of the member list of gossip. That list
// is not enough: seconds after a server has failed, autopilot marks it as left, and later gossip forgets it, although the server may
// still come back. And a server that restarts never hears of the members that had failed before.

// Members returns the members of this datacenter. The list includes these agents as failed members:
//
//   - each lost server, which is one that is gone without having left (see state.Lost);
//   - each agent that is in the catalog, but not in this server's gossip.
//
// "lictor force-leave" removes both kinds.
func (s *Store) Members() []serf.Member {
	_, nodes := s.cfg.State().Nodes(nil, nil) // before gossip, which has a new member first
	list := s.cfg.Members()
	for _, lost := range s.cfg.State().Lost().Servers {
		isAlive := slices.ContainsFunc(list, func(m serf.Member) bool { return m.Status == serf.StatusAlive && m.Tags["id"] == lost.ID })
		switch m := members.Named(list, lost.Node); {
		case isAlive: // the server is alive with the same ID, perhaps under another name
		case m == nil:
			list = append(list, s.placeholder(lost, list))
		case m.Status != serf.StatusAlive:
			m.Status = serf.StatusFailed // m points into list
		}
	}
	return append(list, s.unlistedAgents(nodes, list)...)
}

// unlistedAgents returns a failed member for each of the catalog's nodes that is an agent, and is not in list. Such a member has no
// address and no encryption tag. An invited client is left out, because no change waits for it, and Away names it anyway.
func (s *Store) unlistedAgents(nodes []*wire.Node, list []serf.Member) (agents []serf.Member) {
	isListed := make(map[string]bool, len(list))
	for _, m := range list {
		isListed[wire.Fold(m.Name)] = true
	}
	store := s.cfg.State()
	_, plan := store.SecurePlan(nil)
	for _, n := range nodes {
		if isListed[wire.Fold(n.Node)] {
			continue
		}
		isAgent := len(store.ChecksWithID(n.Node, wire.SerfHealth)) > 0 // other nodes were registered by hand
		if !isAgent || s.cfg.IsInvited(store.RosterRow(wire.InvitationKey(n.Node)), plan) {
			continue
		}
		tags := map[string]string{"role": members.RoleClient, "dc": s.cfg.Datacenter, "id": n.ID}
		if len(store.ServicesWithID(n.Node, wire.ConsulService)) > 0 {
			tags["role"] = members.RoleServer
		}
		agents = append(agents, serf.Member{Name: n.Node, Status: serf.StatusFailed, Tags: tags})
	}
	return agents
}

// placeholder returns a member entry for a lost server that gossip has forgotten. The server's encryption tag is lost too, so
// the entry gets the tag of this server.
func (s *Store) placeholder(lost wire.LostServer, list []serf.Member) serf.Member {
	tags := map[string]string{"role": members.RoleServer, "dc": s.cfg.Datacenter, "id": lost.ID}
	if self := slices.IndexFunc(list, func(m serf.Member) bool { return m.Tags["id"] == s.cfg.NodeID }); self >= 0 {
		tags[members.EncryptionTag] = list[self].Tags[members.EncryptionTag]
	}
	return serf.Member{Name: lost.Node, Status: serf.StatusFailed, Tags: tags}
}

// Outlook predicts how agents that are down can get back into the cluster. Gossip tags alone cannot tell: in a large pool, a
// client agent announces its certificate only hours after it got it. Use an Outlook for one pass over the members.
type Outlook struct {
	s        *Store
	plan     *wire.SecurePlan           // may be nil
	invited  map[string]*wire.RosterRow // the invitations that count, by name in lower case
	poolSize int

	namesWithRows func() map[string]bool // calls Config.NamesWithRows at most once
}

// Outlook returns an Outlook for the current state.
func (s *Store) Outlook() *Outlook {
	_, plan := s.cfg.State().SecurePlan(nil)
	o := &Outlook{s: s, plan: plan, invited: map[string]*wire.RosterRow{}, poolSize: s.PoolSize()}
	o.namesWithRows = sync.OnceValue(s.cfg.NamesWithRows)
	for row := range s.cfg.State().Invitations() {
		if s.cfg.IsInvited(row, plan) {
			o.invited[wire.Fold(row.Node)] = row
		}
	}
	return o
}

// PoolSize returns the number of members in any status, as members.TagsMayLag needs it.
func (s *Store) PoolSize() int { return members.PoolSize(s.cfg.Lookup) }

// IsInvited reports whether a client agent with this name has an invitation: see wire.RosterRow.
func (o *Outlook) IsInvited(node string) bool { return o.invited[wire.Fold(node)] != nil }

// CanBeAdopted reports whether a member can get its first certificate without a join token: it is a client agent that was invited,
// and still announces the fingerprint of the public key that was recorded then.
func (o *Outlook) CanBeAdopted(m *members.Member) bool {
	row := o.invited[wire.Fold(m.Name)]
	return row != nil && row.InvitedKey == m.AdoptionKey && m.Role == members.RoleClient
}

// IsCertified reports whether a member has a certificate from the cluster. With that certificate, the member can fetch the steps
// that it has missed. If gossip does not have the member, the roster decides.
func (o *Outlook) IsCertified(m *members.Member) bool {
	if m.Encryption.Known() {
		return m.Encryption.Issued || o.s.Reports.Of(m.Name).Member
	}
	if isInGossip := m.Addr != nil; isInGossip {
		return false // it runs Consul
	}
	// A row outlasts a return to plaintext, but the certificate does not. So a row counts only once all agents have new certificates.
	rowMayBeOutdated := o.plan.HasStep() && (o.plan.Step < wire.SecureSending || o.plan.Excepts(m.Name))
	return !rowMayBeOutdated && o.namesWithRows()[wire.Fold(m.Name)]
}

// PlanImpliesCertificate reports whether the plan implies that a member has a certificate from the cluster, although the member's
// outdated tag shows no certificate. That is so if the cluster has passed the step at which clients get certificates, and the
// member is neither excepted nor invited.
func (o *Outlook) PlanImpliesCertificate(m *members.Member) bool {
	tagIsOld := members.TagsMayLag(m.Role, o.poolSize) && m.AdoptionKey != "" && m.Encryption.Role == ""
	allHaveCertificates := o.plan.HasStep() && o.plan.Step >= wire.SecureSending
	return tagIsOld && allHaveCertificates && !o.plan.Excepts(m.Name) && !o.IsInvited(m.Name)
}

// CanFetchMissedKey reports whether a member can fetch a gossip key that it has missed. A certificate from auto_encrypt is not enough for
// that, and its gossip tag looks like that of a member of the roster.
func (o *Outlook) CanFetchMissedKey(m *members.Member) bool {
	mayUseAutoEncrypt := o.s.cfg.AutoEncrypt && m.Role == members.RoleClient && !o.namesWithRows()[wire.Fold(m.Name)]
	return o.usesClusterCertificate(m) && !mayUseAutoEncrypt
}

// usesClusterCertificate reports whether a member uses a certificate from the cluster, and so gets a new one by itself.
func (o *Outlook) usesClusterCertificate(m *members.Member) bool {
	if keepsOwnCertificate(m) {
		return false
	}
	return o.IsCertified(m) || o.PlanImpliesCertificate(m)
}

// HasNoKey reports whether a member can be treated as having no gossip key, so that removing the old key cannot cut it off. The
// member's tag must show no key. If the tag may be outdated, the member may have got a key since, and the result depends on the plan:
//
//   - With a plan, it is true. Such a key came with a certificate, with which the member can fetch the next key.
//   - Without a plan, it is false, because an operator may have configured the key.
func (o *Outlook) HasNoKey(m *members.Member) bool {
	mayHaveConfiguredKey := members.TagsMayLag(m.Role, o.poolSize) && !o.plan.HasStep()
	return m.Encryption.Known() && m.Encryption.Key == "" && !mayHaveConfiguredKey
}

// keepsOwnCertificate reports whether a member has a hand-made certificate that names a role. The cluster does not replace such
// a certificate.
func keepsOwnCertificate(m *members.Member) bool {
	hasRole := m.Encryption.Role != "" && m.Encryption.Role != tlsutil.RoleNone.String()
	return hasRole && !m.Encryption.Issued
}

// Away returns the agents of this datacenter that are away, sorted by name. The list includes a client agent that was
// invited even if the client has left gossip, or if this server does not know the client after a restart.
func (s *Store) Away() []wire.AwayAgent { return s.away((*Outlook).usesClusterCertificate) }

// AwayFromKeyChange is like Away, for a change of the gossip key, after which fewer agents catch up.
func (s *Store) AwayFromKeyChange() []wire.AwayAgent { return s.away((*Outlook).CanFetchMissedKey) }

func (s *Store) away(canCatchUp func(*Outlook, *members.Member) bool) (away []wire.AwayAgent) {
	outlook := s.Outlook()
	unlisted := maps.Clone(outlook.invited) // after the loop: the invited clients that gossip does not know, or shows as left
	for _, m := range s.Members() {
		if len(unlisted) > 0 && m.Status != serf.StatusLeft {
			delete(unlisted, wire.Fold(m.Name))
		}
		if m.Status != serf.StatusFailed {
			continue
		}
		member := members.Parse(m)
		catchesUp := canCatchUp(outlook, &member)
		away = append(away, wire.AwayAgent{
			Node: m.Name, Datacenter: s.cfg.Datacenter, Server: member.Role == members.RoleServer,
			CatchesUp: catchesUp, Adopts: !catchesUp && outlook.CanBeAdopted(&member),
		})
	}
	for _, c := range unlisted {
		away = append(away, wire.AwayAgent{Node: c.Node, Datacenter: s.cfg.Datacenter, Adopts: true})
	}
	slices.SortFunc(away, func(a, b wire.AwayAgent) int { return strings.Compare(a.Node, b.Node) })
	return away
}

// WithAway adds a row for each agent that is away (down, but expected back) and has no row yet. It also corrects CertIssued ("the
// cluster has issued this agent's certificate") for the agents that are away, because their last gossip tag may be older than their
// certificate.
func (s *Store) WithAway(rows []wire.EncryptionRow) []wire.EncryptionRow {
	away, hasClusterCertificate := s.Away(), map[string]bool{}
	for _, a := range away {
		hasClusterCertificate[a.Node] = a.CatchesUp // CatchesUp is set for the agents that use a certificate from the cluster
	}
	rows = wire.WithAway(rows, away)
	for i := range rows {
		rows[i].CertIssued = rows[i].CertIssued || hasClusterCertificate[rows[i].Node]
	}
	return rows
}
