package security

import (
	"context"
	"crypto/sha256"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/security/secureplan"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// term is what a server has learned since it became the leader. The agents tell it again after each election. The zero
// value is ready, and safe for concurrent use.
type term struct {
	leading   atomic.Pointer[context.Context] // that of Lead; nil if this server has never led
	confirmed secureplan.Confirmations        // of steps
	keys      sync.Map                        // hash of the public key in a certificate from adopt, by node name in lower case
	probes    sync.Map                        // the last probe of each unmanaged agent, by node name in lower case
	present   sync.Map                        // has the names of the nodes that were in the cluster while it changed
}

// probe is how far an agent encrypted its gossip when it was probed.
type probe struct {
	gossip tlsutil.Posture
	at     time.Time
}

// begin forgets the term before. ctx ends when this server no longer leads.
func (t *term) begin(ctx context.Context) {
	t.confirmed.Reset()
	t.keys.Clear()
	t.probes.Clear()
	t.present.Clear()
	t.leading.Store(&ctx)
}

// whileLeading returns a context for work that goes on when the caller has gone. It ends when this server no
// longer leads. cancel releases it. The error is wire.ErrNoLeader if Lead has ended, and has not begun again.
func (t *term) whileLeading(ctx context.Context) (_ context.Context, cancel func(), err error) {
	leading := t.leading.Load()
	if leading == nil {
		ctx, cancel := context.WithCancel(ctx)
		return ctx, cancel, nil
	}
	if (*leading).Err() != nil {
		return nil, nil, wire.ErrNoLeader
	}
	ctx, end := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(*leading, end)
	return ctx, func() { stop(); end() }, nil
}

// bind reports whether node may have a certificate for the key. It gets certificates for one key
// only: a second one is asked for by somebody else at the same address.
func (t *term) bind(node string, key [sha256.Size]byte) bool {
	bound, _ := t.keys.LoadOrStore(wire.Fold(node), key)
	return bound == key
}

// probeOf returns the last probe of a node, or the zero value.
func (t *term) probeOf(node string) probe {
	stored, _ := t.probes.Load(wire.Fold(node))
	last, _ := stored.(probe)
	return last
}

// counts reports whether the cluster has to care about a member. One that has left does not count,
// unless that was during the change: perhaps it only restarts. Without a certificate, it could not
// come back to a cluster that encrypts, and with one not to a cluster that does not.
func (t *term) counts(m *members.Member, lowering bool) bool {
	if m.Status == serf.StatusAlive || m.Status == serf.StatusFailed {
		t.present.Store(m.Name, true)
		return true
	}
	_, present := t.present.Load(m.Name)
	return m.Status == serf.StatusLeft && present && (lowering || !m.Encryption.Issued)
}

// outdated returns the agents whose configuration says less than the cluster has decided.
func (t *term) outdated() (list []wire.SecureOutdated) {
	for _, c := range t.confirmed.All() {
		if len(c.Outdated) > 0 {
			list = append(list, wire.SecureOutdated{Node: c.Node, Lines: c.Outdated})
		}
	}
	slices.SortFunc(list, func(a, b wire.SecureOutdated) int { return strings.Compare(a.Node, b.Node) })
	return list
}
