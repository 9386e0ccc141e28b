package secure

import (
	"slices"
	"strings"

	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
)

// This file answers the blocking query with which each agent follows the plan, the CAs, the revocations and the trust statements.

// securePlan returns what agents watch with a blocking query: the plan, the CAs, the revocations and the trust statements.
func (d *Driver) securePlan(
	s *state.Store, ws state.WatchSet, req *wire.SecurePlanRequest, reply *wire.SecurePlanReply,
) (idx uint64, err error) {
	idx = watchSecurePlan(s, ws, req)
	_, revocations := s.Revocations(nil)
	_, roots := s.CARoots(nil)
	_, reply.Plan = s.SecurePlan(nil)
	reply.CA, err = d.cfg.Certificates.SignerHash(s)
	for _, root := range roots {
		reply.Roots = append(reply.Roots, root.ID)
		if root.Active {
			reply.Intermediates = len(root.IntermediateCerts)
		}
	}
	if d.cfg.LAN != nil {
		reply.GossipKey, _ = d.cfg.LAN.Fingerprints()
	}
	// The list of revocations is left out if the agent has it already.
	reply.Revoked, reply.SameRevoked = revocations, req.KnownRevoked == d.revokedFingerprint(revocations)
	if reply.SameRevoked {
		reply.Revoked = nil
	}
	ws.Add(d.newConfiguredCAs.Next())
	reply.ConfiguredCAs, _ = d.configuredCAs.Load().(string)
	if req.Member != nil {
		reply.Statements = statements.Missing(s, req.Member.Statements.Current)
		reply.MustEnlist = certificates.MustEnlist(s, req.Member)
	}
	hasOtherCAs := req.KnownConfiguredCAs != nil && *req.KnownConfiguredCAs != reply.ConfiguredCAs // those are not in Raft
	// The servers may have gone back to older disks, and would not reach the member's index for a long time. If this server only lags, the
	// member's next query waits for it.
	memberIsAhead := req.Member != nil && req.MinQueryIndex > max(idx, 1)
	if err == nil && (hasOtherCAs || memberIsAhead) {
		err = call.ErrAnswerNow
	}
	return idx, err
}

// CheckConfiguredCAs ends the queries for the plan if the CAs in this server's own configuration have changed. The agents then renew their
// certificates, with which they get those CAs.
func (d *Driver) CheckConfiguredCAs() {
	if d.cfg.TLS == nil { // only in tests
		return
	}
	cas := strings.Join(slices.Sorted(slices.Values(d.cfg.Certificates.ConfiguredCAs())), " ")
	if d.configuredCAs.Swap(cas) != cas {
		d.newConfiguredCAs.Raise()
	}
}

// watchSecurePlan watches the parts of the answer to req, and returns their highest index. Each part is read in a transaction of its own, so
// the index must be taken before all of them. An index that is newer than one part would hide that part's change from the next query.
func watchSecurePlan(s *state.Store, ws state.WatchSet, req *wire.SecurePlanRequest) uint64 {
	revocationsIndex, _ := s.Revocations(ws)
	rootsIndex, _ := s.CARoots(ws)
	planIndex, _ := s.SecurePlan(ws)
	var statementsIndex uint64
	if req.Member != nil {
		statementsIndex, _ = s.NewestStatement(ws)
	}
	return max(revocationsIndex, rootsIndex, planIndex, statementsIndex)
}

// revokedList is a list of revocations with its fingerprint.
type revokedList struct {
	list        []*wire.Revocation
	fingerprint string
}

// revokedFingerprint returns the fingerprint of a list of revocations. It caches the result, because every agent asks.
func (d *Driver) revokedFingerprint(list []*wire.Revocation) string {
	cached := d.lastRevoked.Load()
	if cached == nil || !slices.Equal(cached.list, list) {
		cached = &revokedList{list, authority.RevocationsFingerprint(list)}
		d.lastRevoked.Store(cached)
	}
	return cached.fingerprint
}
