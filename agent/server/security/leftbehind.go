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

// This file lets "lictor secure" continue without a client agent that is down and may have no certificate. While it runs, such
// a client announces in gossip the fingerprint of its adoption key: the key for which it will request a certificate. The leader
// writes the name and the fingerprint into Raft, as a note. The client is then "left behind": the holder of the key can get the
// certificate later. docs/reference/security.md explains why that is safe.

// roomToLeaveBehind returns how many more client agents the leader may note now. The leader notes clients only while a live
// client could get a certificate by its address alone, which ends when the cluster is strict. From then on, an attacker with a stolen
// gossip key must not be able to get a certificate by announcing an adoption key.
func (e *Enforcer) roomToLeaveBehind(plan *wire.SecurePlan, away *secureplan.Outlook) int {
	acceptsUnauthenticated := plan.Step < wire.SecureStrict && !e.refusesPlaintext()
	if plan.Lowering || !acceptsUnauthenticated || !e.Plan.KeepsLeftBehind() {
		return 0
	}
	return secureplan.MaxLeftBehind - away.NumLeftBehind()
}

// canLeaveBehind reports whether the leader may note a member that is down, if there is room. A noted fingerprint is never
// replaced, because any member of the gossip pool can announce a different one.
func (e *Enforcer) canLeaveBehind(plan *wire.SecurePlan, away *secureplan.Outlook, m *members.Member) bool {
	hasKey := m.Role == members.RoleClient && m.AdoptionKey != ""
	return hasKey && !away.IsNoted(m.Name) && secureplan.MayLeaveBehind(e.cfg.State(), plan, m.Name)
}

// leftClient returns the note for a client agent that is left behind now.
func leftClient(m *members.Member) state.LeftClient {
	addr, _ := netip.AddrFromSlice(m.Addr)
	return state.LeftClient{
		Node: m.Name, Key: m.AdoptionKey, Addr: addr.Unmap(), HasLeft: m.Status == serf.StatusLeft,
		Until: time.Now().Add(wire.AdoptionPeriod).UTC(),
	}
}

// markAdoptions sets Adopts for the agents in list that the next step would leave behind. plan may be nil or settled, because
// the operator also asks before a change begins.
func (e *Enforcer) markAdoptions(plan *wire.SecurePlan, list []wire.AwayAgent) {
	// next is the plan that a run of "lictor secure" would follow now.
	next := wire.SecurePlan{Step: wire.SecurePlain, Target: wire.SecureStrict}
	if plan.Decides() {
		next.Step, next.Except, next.Lowering = plan.Step, plan.Except, plan.Lowering && !plan.Settled
	}
	away := e.Plan.Outlook()
	room := e.roomToLeaveBehind(&next, away)
	for i := range list {
		a := &list[i]
		m := members.Named(e.cfg.MembersNamed(a.Node), a.Node)
		if room > 0 && m != nil && !a.CatchesUp && e.canLeaveBehind(&next, away, new(members.Parse(*m))) {
			a.Adopts = true
			room--
		}
	}
}

// beforeRevocations is the join time in the certificate of a client agent that was left behind. Such a client gets a
// certificate only if its name was never revoked. With this early time, every revocation applies to the certificate, even a
// revocation that this server has not applied yet.
var beforeRevocations = time.Unix(1, 0)

// adoptLate gives a client agent that was left behind its first certificate. It returns nil and no error if the caller is not
// such a client. Any server can answer, because a repeated call only gets another certificate for the same key, as with a join
// token.
func (e *Enforcer) adoptLate(plan *wire.SecurePlan, peer rpc.Peer, req *wire.AdoptRequest) (*wire.AdoptReply, error) {
	if !peer.Joining || req.Server || !plan.Decides() || plan.Step < wire.SecureReady {
		return nil, nil
	}
	noted, found := e.Plan.LeftBehind()[wire.Fold(req.Node)]
	if !found {
		return nil, nil
	}
	if err := tlsutil.CheckKeyProof(peer.Presented, req.Request); err != nil {
		return nil, err
	}
	pub, key, err := certificates.KeyAndHash(req.Request)
	if err != nil || members.AdoptionKeyOf(key) != noted.Key { // with another key, the caller is not the noted client, and err is nil
		return nil, err
	}
	root, err := e.Certificates.MemberSigner()
	if err != nil {
		return nil, err
	}
	if !e.term.bind(noted.Node, key) { // a live member with this name has got a certificate for another key
		return nil, errOtherKey
	}
	who := e.Certificates.NewMember(noted.Node, false)
	who.Since = beforeRevocations
	if peer.IP().Unmap() == noted.Addr && !noted.Addr.IsLoopback() {
		who.IPs = []net.IP{noted.Addr.AsSlice()}
	}
	e.Certificates.KeepNames(&who, peer, req.AutoEncryptCert)
	membership, err := e.Certificates.Membership(root, pub, who)
	if err != nil {
		return nil, err
	}
	return &wire.AdoptReply{Membership: *membership}, nil
}

// leftBehindCheck is how often the leader looks for obsolete notes.
const leftBehindCheck = time.Second

// forgetLeftBehind drops a note when it has expired, or when its client has a certificate or was removed. It returns when ctx ends.
func (e *Enforcer) forgetLeftBehind(ctx context.Context) {
	// A client that is missing from the member list counts as removed only if this leader has seen it there. A server that has
	// restarted knows no failed members.
	seen := map[string]bool{}
	for ctx.Err() == nil {
		ws := state.NewWatchSet()
		if len(e.cfg.State().LeftBehind(ws)) == 0 {
			clear(seen)
			ws.WatchCtx(ctx)
			continue
		}
		e.logSecure(ctx, e.Plan.DropLeftBehind(ctx, func(c state.LeftClient) bool {
			if !e.Plan.MayAdopt(c) {
				return true
			}
			m := members.Named(e.cfg.MembersNamed(c.Node), c.Node)
			if m == nil {
				return seen[c.Node]
			}
			seen[c.Node] = true
			removed := m.Status == serf.StatusLeft && !c.HasLeft
			return removed || e.Plan.HasConfirmedCertificate(c.Node) || members.ParseTags(m.Tags).Encryption.Issued
		}))
		ws.WatchFor(ctx, leftBehindCheck)
	}
}
