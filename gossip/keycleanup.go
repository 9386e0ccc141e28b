package gossip

import (
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/internal/sleep"
)

// This file drops the keys that the cluster has removed while this node was down. The node would otherwise go on accepting a stolen
// key. It drops only keys that are older than its primary key, because the servers that it meets may be the ones that are behind.
//
// Members of a roster need this, too: a trust statement does not name a key that an operator has installed and removed, but never used.

const (
	// keyCleanupPause is the least time after which a cleanup that has failed is repeated.
	keyCleanupPause = 5 * time.Second
	// A cleanup sends a query, which every member passes on. So if all members start together, about keyCleanupsAtOnce of them ask at once,
	// and then one in each keyCleanupEvery.
	keyCleanupsAtOnce = 20
	keyCleanupEvery   = time.Second
)

// keyCleanup is the state of cleanUpKeys. Only maintain uses it.
type keyCleanup struct {
	due      time.Time           // of the next attempt; zero if none is planned
	running  chan cleanupSubject // has the result of the running attempt: its subject, or the zero value if it must be repeated
	finished cleanupSubject
}

// cleanupSubject says which keyring a cleanup has checked, and how many servers were alive at that time.
type cleanupSubject struct {
	keyring *keys
	servers int
}

// isDue reports whether it is time for an attempt in a pool of this size. The first call for each attempt chooses a random time.
func (c *keyCleanup) isDue(poolSize int, now time.Time) bool {
	if c.due.IsZero() {
		turn := sleep.Jitter(time.Duration(poolSize)*keyCleanupEvery, 0, 1)
		c.due = now.Add(turn - keyCleanupsAtOnce*keyCleanupEvery)
	}
	if now.Before(c.due) {
		return false
	}
	c.due = time.Time{}
	return true
}

// cleanUpKeys starts a cleanup if one is due. That is once for each keyring that no operator's command has confirmed, after this node has
// met a server. It is due again when the node meets more servers, because the first ones may have missed the same rotation.
func (p *Pool) cleanUpKeys(c *keyCleanup) {
	e := p.link.encryption.Load()
	if e.follower == nil || len(e.keys.raw) < 2 || c.running != nil {
		return
	}
	p.keyMu.Lock()
	older := p.history.olderKeys(e.keys)
	p.keyMu.Unlock()
	if len(older) == 0 {
		return
	}
	alive := slices.DeleteFunc(p.shuffledOthers(p.ServerMembers()), func(m Member) bool { return m.Status != serf.StatusAlive })
	isFinished := e.keys == c.finished.keyring && len(alive) <= c.finished.servers
	if len(alive) == 0 || isFinished || !c.isDue(p.NumAlive(), time.Now()) {
		return
	}
	var servers []string
	for _, m := range alive {
		if len(strings.Join(servers, " "))+len(m.Name) <= maxFiltered {
			servers = append(servers, m.Name)
		}
	}
	result := make(chan cleanupSubject, 1)
	c.running = result
	p.loops.Go(func() {
		if answers := p.keysOf(servers); answers.NumResp > 0 && p.dropRemovedKeys(e.keys, older, answers) {
			result <- cleanupSubject{e.keys, len(alive)}
			return
		}
		select {
		case <-p.stop:
		case <-time.After(keyCleanupPause):
			result <- cleanupSubject{}
		}
	})
}

// keysOf asks some members for their keys. It returns the answers that have arrived within retryTimeout.
func (p *Pool) keysOf(names []string) *KeyResult {
	res := newKeyResult()
	params := p.serf().DefaultQueryParams()
	params.FilterNodes, params.Timeout = names, min(params.Timeout, retryTimeout)
	q, err := p.Query(serf.InternalQueryPrefix+keyQueries["list"], message(msgKeyRequest, struct{ Key []byte }{}), params)
	if err != nil {
		return res
	}
	defer q.Close()
	for res.NumResp < len(names) {
		select {
		case <-p.stop:
			return newKeyResult()
		case r, ok := <-q.ResponseCh():
			if !ok {
				return res
			}
			res.add(r)
			res.NumResp++
		}
	}
	return res
}

// dropRemovedKeys removes from the keyring those of the older keys that at least half of the servers lack: the others may have been
// down, too. It changes nothing if the pool has another keyring by now. It returns false if it must be repeated.
func (p *Pool) dropRemovedKeys(keyring *keys, older []string, servers *KeyResult) (done bool) {
	for key, holders := range servers.Keys {
		if holders > servers.NumResp/2 {
			older = slices.DeleteFunc(older, func(fingerprint string) bool { return fingerprint == EncodedFingerprint(key) })
		}
	}
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	current := p.link.encryption.Load()
	if listsAreIncomplete := len(servers.Messages) > 0; listsAreIncomplete || len(older) == 0 || current.keys != keyring {
		return true
	}
	if err := p.setKeysLocked(keyring.withoutFingerprints(older), current.follower); err != nil {
		p.warn("drop keys", "could not remove an old gossip key; will try again", "pool", p.cfg.Kind.String(), "error", err)
		return false
	}
	p.log.Info("removed the gossip keys that the servers no longer have", "pool", p.cfg.Kind.String(), "keys", older)
	return true
}
