package security

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/security/certificates"
	"lictor/agent/server/security/secureplan"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file lets "lictor secure" continue without a client agent that is down and may have no certificate. While it runs, such a client
// announces in gossip the fingerprint of its adoption key: the key for which it will request a certificate. The leader writes the name
// and the fingerprint into a list in Raft. The client is then "left behind": the holder of the key can get the certificate later.
// docs/reference/security.md explains why that is safe.

// roomToLeaveBehind returns how many more client agents the leader may leave behind now. That is 0 unless a live client could get a
// certificate by its address alone, which ends when the cluster is strict. From then on, an attacker with a stolen gossip key
// must not be able to get a certificate by announcing an adoption key.
func (e *Enforcer) roomToLeaveBehind(plan *wire.SecurePlan, outlook *secureplan.Outlook) int {
	acceptsUnauthenticated := plan.Step < wire.SecureStrict && !e.refusesPlaintext()
	if plan.Lowering || !acceptsUnauthenticated || !e.Plan.CanStoreLeftBehind() {
		return 0
	}
	return secureplan.MaxLeftBehind - outlook.NumLeftBehind()
}

// canLeaveBehind reports whether the leader may add a member that is down to the list, if there is room. A listed fingerprint is never
// replaced, because any member of the gossip pool can announce a different one.
func (e *Enforcer) canLeaveBehind(plan *wire.SecurePlan, outlook *secureplan.Outlook, m *members.Member) bool {
	hasKey := m.Role == members.RoleClient && m.AdoptionKey != ""
	return hasKey && !outlook.IsLeftBehind(m.Name) && secureplan.MayLeaveBehind(e.cfg.State(), plan, m.Name)
}

// leftClient returns the list entry for a client agent that is left behind now.
func leftClient(m *members.Member) state.LeftClient {
	addr, _ := netip.AddrFromSlice(m.Addr)
	return state.LeftClient{
		Node: m.Name, Key: m.AdoptionKey, Addr: addr.Unmap(), HasLeft: m.Status == serf.StatusLeft,
		Until: time.Now().Add(wire.AdoptionPeriod).UTC(),
	}
}

// markAdoptions sets Adopts ("gets its first certificate when it is back") for those of awayAgents that the next step would leave
// behind. awayAgents belong to the cluster, but are down. plan may be nil, or may have reached its target (Settled), because the
// operator also asks before a change begins.
func (e *Enforcer) markAdoptions(plan *wire.SecurePlan, awayAgents []wire.AwayAgent) {
	// nextPlan is the plan that a run of "lictor secure" would follow now.
	nextPlan := wire.SecurePlan{Step: wire.SecurePlain, Target: wire.SecureStrict}
	if plan.HasStep() {
		nextPlan.Step, nextPlan.Except = plan.Step, plan.Except
		nextPlan.Lowering = plan.Lowering && !plan.Settled
	}
	outlook := e.Plan.Outlook()
	room := e.roomToLeaveBehind(&nextPlan, outlook)
	for i := range awayAgents {
		a := &awayAgents[i]
		m := members.Named(e.cfg.MembersNamed(a.Node), a.Node)
		hasClusterCertificate := a.CatchesUp
		if room > 0 && m != nil && !hasClusterCertificate && e.canLeaveBehind(&nextPlan, outlook, new(members.Parse(*m))) {
			a.Adopts = true
			room--
		}
	}
}

// beforeRevocations is the join time in the certificate of a client agent that was left behind. Such a client gets a certificate only
// if its name was never revoked. A revocation applies to the certificates whose join time is not after it. So with this early time,
// every revocation applies to the certificate, even a revocation that this server has not applied yet.
var beforeRevocations = time.Unix(1, 0)

// adoptLate gives a client agent that was left behind its first certificate. It returns nil and no error if the caller is not
// such a client. Any server can answer, because a repeated call only gets another certificate for the same key, as with a join
// token.
func (e *Enforcer) adoptLate(plan *wire.SecurePlan, peer rpc.Peer, req *wire.AdoptRequest) (*wire.AdoptReply, error) {
	isJoiningClient := peer.Joining && !req.Server
	clientsGetCertificates := plan.HasStep() && plan.Step >= wire.SecureReady
	if !isJoiningClient || !clientsGetCertificates {
		return nil, nil
	}
	entry, found := e.Plan.LeftBehind()[wire.Fold(req.Node)]
	if !found {
		return nil, nil
	}
	if err := tlsutil.CheckKeyProof(peer.Presented, req.Request); err != nil {
		return nil, err
	}
	pub, keyHash, err := certificates.KeyAndHash(req.Request)
	if err != nil {
		return nil, err
	}
	hasAnnouncedKey := members.AdoptionKeyOf(keyHash) == entry.Key
	if !hasAnnouncedKey {
		return nil, nil // the caller is not the listed client
	}
	root, err := e.Certificates.MemberSigner()
	if err != nil {
		return nil, err
	}
	isFirstKeyForName := e.term.bindKey(entry.Node, keyHash)
	if !isFirstKeyForName { // a live member with this name has got a certificate for another key
		return nil, errOtherKey
	}
	const isServer = false
	identity := e.Certificates.NewMember(entry.Node, isServer)
	identity.Since = beforeRevocations
	if peer.IP().Unmap() == entry.Addr && !entry.Addr.IsLoopback() {
		identity.IPs = []net.IP{entry.Addr.AsSlice()}
	}
	e.Certificates.KeepNames(&identity, peer, req.AutoEncryptCert)
	membership, err := e.Certificates.Membership(root, pub, identity)
	if err != nil {
		return nil, err
	}
	return &wire.AdoptReply{Membership: *membership}, nil
}

// leftBehindCheck is how often the leader looks for obsolete entries in the list.
const leftBehindCheck = time.Second

// forgetLeftBehind removes an entry from the list when it has expired, or when its client has a certificate or was removed. It returns
// when ctx ends.
func (e *Enforcer) forgetLeftBehind(ctx context.Context) {
	// A client that is missing from the member list counts as removed only if this leader has seen it there. A server that has
	// restarted knows no failed members.
	seenInGossip := map[string]bool{}
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		if len(e.cfg.State().LeftBehind(ws)) == 0 {
			clear(seenInGossip)
			ws.WatchCtx(ctx)
			continue
		}
		isObsolete := func(c state.LeftClient) bool {
			if !e.Plan.MayAdopt(c) { // the client can no longer get a certificate, for example after a revocation
				return true
			}
			m := members.Named(e.cfg.MembersNamed(c.Node), c.Node)
			if m == nil {
				return seenInGossip[c.Node]
			}
			seenInGossip[c.Node] = true
			removed := m.Status == serf.StatusLeft && !c.HasLeft // its status has changed to "left" in gossip since it was listed
			return removed || e.Plan.HasConfirmedCertificate(c.Node) || members.ParseTags(m.Tags).Encryption.Issued
		}
		e.logFailure(ctx, e.Plan.DropLeftBehind(ctx, isObsolete))
		ws.WatchFor(ctx, leftBehindCheck)
	}
}
