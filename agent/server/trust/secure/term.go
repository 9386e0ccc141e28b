package secure

import (
	"crypto/sha256"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// term holds what a server has learned since it became the leader, besides the reports of the agents (secureplan.Reports). The zero value
// is ready, and safe for concurrent use.
type term struct {
	certifiedKeys sync.Map // hash of the public key that adopt has certified, by node name in lower case
	probes        sync.Map // the last probe of each agent that does not follow the plan, by node name in lower case
	lastStatus    sync.Map // the last status of each member that was alive or failed during a change, by name
}

// probe is the gossip posture that a probe of an agent has found.
type probe struct {
	gossip tlsutil.Posture
	at     time.Time
}

// begin clears the state of the previous term.
func (t *term) begin() {
	t.certifiedKeys.Clear()
	t.probes.Clear()
	t.lastStatus.Clear()
}

// bindKey ties a node name to the first public key for which a certificate is requested, and reports whether keyHash is the hash of
// that key. A request with a second key comes from another user at the same address.
func (t *term) bindKey(node string, keyHash [sha256.Size]byte) (isFirstKey bool) {
	bound, _ := t.certifiedKeys.LoadOrStore(wire.Fold(node), keyHash)
	return bound == keyHash
}

// probeOf returns the last probe of a node, or the zero value.
func (t *term) probeOf(node string) probe {
	stored, _ := t.probes.Load(wire.Fold(node))
	last, _ := stored.(probe)
	return last
}

// trackMember records the status of a member that is alive or failed, and reports whether the member must take the steps of the
// plan. A member that is alive or failed always must.
//
// A member that has left since an earlier call may just be restarting. It must take the steps if it could not come back otherwise:
//
//   - While the encryption is lowered, that applies to every such member.
//   - While the encryption is raised, it applies if the member has no certificate from the cluster, and no operator has removed it.
//
// A client with an adoption key (see invite.go) counts as removed if it went from failed to left, which only an operator causes.
func (t *term) trackMember(m *members.Member, lowering bool) (mustTakeSteps bool) {
	if m.Status == serf.StatusAlive || m.Status == serf.StatusFailed {
		t.lastStatus.Store(m.Name, m.Status)
		return true
	}
	lastStatus, wasTracked := t.lastStatus.Load(m.Name)
	if m.Status != serf.StatusLeft || !wasTracked {
		return false
	}
	removedByOperator := lastStatus == serf.StatusFailed && m.AdoptionKey != ""
	mayLackCertificate := !m.Encryption.Issued && !removedByOperator
	return lowering || mayLackCertificate
}
