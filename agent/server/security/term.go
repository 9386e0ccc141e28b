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

// term holds what a server has learned since it became the leader. After each election, the agents report to the new leader
// again. The zero value is ready, and safe for concurrent use.
type term struct {
	leading   atomic.Pointer[context.Context] // the context of Lead; nil if this server has never led
	confirmed secureplan.Confirmations        // the agents' confirmations of steps
	keys      sync.Map                        // hash of the public key that adopt has certified, by node name in lower case
	probes    sync.Map                        // the last probe of each unmanaged agent, by node name in lower case
	present   sync.Map                        // the last status of each member that was alive or failed during a change, by name
}

// probe is the gossip posture that a probe of an agent has found.
type probe struct {
	gossip tlsutil.Posture
	at     time.Time
}

// begin clears the state of the previous term. ctx ends when this server no longer leads.
func (t *term) begin(ctx context.Context) {
	t.confirmed.Reset()
	t.keys.Clear()
	t.probes.Clear()
	t.present.Clear()
	t.leading.Store(&ctx)
}

// whileLeading returns a context for work that continues after the caller has disconnected. The context ends when this server
// no longer leads, and cancel releases it. The error is wire.ErrNoLeader if Lead has ended, and has not begun again. If Lead has
// never run on this server, the context ends with ctx.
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

// bind ties a node name to the first key that asks for it, and reports whether key is that key. A request with a second key
// comes from another user at the same address.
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

// counts reports whether the steps must wait for a member. It also records the status of each member that is alive or failed, and
// such a member always counts.
//
// A member that has left counts only if it left during the change, because it may just be restarting, and only if it could not come
// back. While the encryption is lowered, that is true of every member. While it is raised, that is true of a member without a
// certificate from the cluster. The exception is a client with an adoption key (see leftbehind.go) that went from failed to left:
// only an operator causes that change, so the client was removed on purpose.
func (t *term) counts(m *members.Member, lowering bool) bool {
	if m.Status == serf.StatusAlive || m.Status == serf.StatusFailed {
		t.present.Store(m.Name, m.Status)
		return true
	}
	last, present := t.present.Load(m.Name)
	if m.Status != serf.StatusLeft || !present {
		return false
	}
	removedByOperator := last == serf.StatusFailed && m.AdoptionKey != ""
	mayLackCertificate := !m.Encryption.Issued && !removedByOperator
	return lowering || mayLackCertificate
}

// outdated returns the agents whose configuration files have weaker settings than the plan.
func (t *term) outdated() (list []wire.SecureOutdated) {
	for _, c := range t.confirmed.All() {
		if len(c.Outdated) > 0 {
			list = append(list, wire.SecureOutdated{Node: c.Node, Lines: c.Outdated})
		}
	}
	slices.SortFunc(list, func(a, b wire.SecureOutdated) int { return strings.Compare(a.Node, b.Node) })
	return list
}
