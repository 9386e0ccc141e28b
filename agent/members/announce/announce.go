// Package announce keeps this agent's gossip tags up to date. It decides when a change is announced, and what happens if the tags do not
// fit. The agent supplies their content.
package announce

import (
	"errors"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/internal/sleep"
)

// Announcer sets this agent's tags in its gossip pools. It is safe for concurrent use.
type Announcer struct {
	log            hclog.Logger
	requested      chan struct{} // see Requested
	warnedTagsFull atomic.Bool   // the warning that the posture does not fit into the tags was logged
	lanSize        atomic.Int64  // size of the LAN pool at the last update

	mu       sync.Mutex          // held while the tags change; guards the fields below
	schedule members.TagSchedule // decides when a change of the LAN tags is announced
	stopped  bool
}

// New returns an Announcer. It starts nothing.
func New(log hclog.Logger) *Announcer { return &Announcer{log: log, requested: make(chan struct{}, 1)} }

// Soon requests an immediate update. It does not wait for the update.
func (n *Announcer) Soon() { sleep.Wake(n.requested) }

// Requested returns a channel that receives a value after Soon. It supports only one receiver, which must call Update.
func (n *Announcer) Requested() <-chan struct{} { return n.requested }

// Update sets the tags that wanted yields for each pool. It keeps tags that an operator has set. A client agent in a large LAN pool
// postpones most changes: see members.TagsMayLag. Only one update at a time reads wanted, so old tags never replace newer ones.
func (n *Announcer) Update(lan *gossip.Pool, wanted iter.Seq2[*gossip.Pool, members.Tags]) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.stopped {
		return nil // SetTags would wait for pools that send nothing any more
	}
	n.lanSize.Store(int64(members.PoolSize(lan)))
	var errs []error
	for pool, tags := range wanted {
		if pool.Leaving() {
			continue // memberlist ignores new tags then, and Serf's SetTags would wait in vain for their broadcast
		}
		errs = append(errs, pool.UpdateTags(func(current map[string]string) map[string]string {
			next := n.replaceTags(current, tags)
			if pool == lan && !n.schedule.IsDue(current, next, pool.NumAlive(), time.Now()) {
				return current
			}
			return next
		}))
	}
	return errors.Join(errs...)
}

// Stop waits for a running update, and makes later ones do nothing. It must be called before the pools stop.
func (n *Announcer) Stop() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stopped = true
}

// replaceTags returns the tags to announce in place of the current tags. If the tags exceed their size limit, it drops optional
// tags. If the posture is among them, it logs a warning once.
func (n *Announcer) replaceTags(current map[string]string, tags members.Tags) map[string]string {
	next, someTagsDropped := tags.Replace(current)
	postureDropped := someTagsDropped && tags.Encryption.Known() && next[members.EncryptionTag] == ""
	if postureDropped && !n.warnedTagsFull.Swap(true) {
		n.log.Warn("the gossip tags have no room for this agent's encryption step, so other agents do not see it",
			"tag", members.EncryptionTag)
	}
	return next
}

// KeyOf returns the fingerprint of the gossip key that a member announces. It returns "" if the member announces none, or is a
// client agent in a large pool, whose tag may be out of date.
func (n *Announcer) KeyOf(m gossip.Member) string {
	tags := members.ParseTags(m.Tags)
	if members.TagsMayLag(tags.Role, int(n.lanSize.Load())) {
		return ""
	}
	return tags.Encryption.Key
}
