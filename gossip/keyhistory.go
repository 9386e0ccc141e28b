package gossip

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/internal/atomicfile"
	"lictor/internal/sleep"
)

// This file remembers which keys a pool has had, and in which order. That is how the pool tells a new configured key from one
// that a rotation has removed, without any date.

// keyHistory lists the fingerprints of the keys that have been in a pool's keyring, the oldest first. A value is never changed.
// The history is empty if the keyring file was written by Consul, or by a build of Lictor that kept no history.
type keyHistory []string

// maxKeyHistory limits a keyHistory. With a rotation every day, it covers eleven years.
const maxKeyHistory = 4096

// with returns h with the keys of a keyring, which may be nil. Of the keys that are new to h, the primary one counts as the oldest:
// their order is unknown, and a key that counts as older may be dropped. If h gets too long, it forgets the oldest keys, but never the configured key.
func (h keyHistory) with(keyring *keys, configured []byte) keyHistory {
	if keyring == nil {
		return h
	}
	h = slices.Clone(h)
	for _, key := range keyring.raw {
		if fingerprint := Fingerprint(key); !slices.Contains(h, fingerprint) {
			h = append(h, fingerprint)
		}
	}
	if excess := len(h) - maxKeyHistory; excess > 0 {
		if fingerprint := Fingerprint(configured); slices.Contains(h[:excess], fingerprint) {
			h[excess] = fingerprint
		}
		h = h[excess:]
	}
	return h
}

// olderKeys returns the fingerprints of the keys of a keyring that the pool got before its primary key.
func (h keyHistory) olderKeys(keyring *keys) (fingerprints []string) {
	before := h[:max(0, slices.Index(h, Fingerprint(keyring.primary())))]
	for _, key := range keyring.raw[1:] {
		if fingerprint := Fingerprint(key); slices.Contains(before, fingerprint) {
			fingerprints = append(fingerprints, fingerprint)
		}
	}
	return fingerprints
}

// keyWasRemoved reports whether the configured key has been in use, and is not in the keyring any more.
func (k KeyringConfig) keyWasRemoved(keyring *keys, h keyHistory) bool {
	fingerprint := Fingerprint(k.Key)
	return !keyring.has(k.Key) && (slices.Contains(h, fingerprint) || slices.Contains(k.Replaced, fingerprint))
}

// Advice for an agent whose configured key is not the one of the cluster.
const (
	adviceChangeAll = "To switch all agents to a new key, run lictor keyring -install KEY, and then lictor keyring -use KEY"
	adviceKeyInUse  = "set encrypt to the key that this command prints on a working agent: lictor keyring -list-primary -show-keys"
)

// ignoredKeyNote explains why the configured key is not in the keyring. The pool encrypts with the primary key of keyring.
func (k KeyringConfig) ignoredKeyNote(keyring *keys, h keyHistory) string {
	configured, primary := Fingerprint(k.Key), Fingerprint(keyring.primary())
	if !k.keyWasRemoved(keyring, h) {
		return fmt.Sprintf("the key in encrypt (%s) is not in the keyring, so this agent encrypts with %s until the servers refuse that. "+
			"If the key is old or mistyped, "+adviceKeyInUse+". "+adviceChangeAll, configured, primary)
	}
	steps := "restart this agent"
	if k.Path != "" {
		steps = "stop this agent, remove " + k.Path + ", and start it"
	}
	return fmt.Sprintf("encrypt is ignored: its key %s was removed from the keyring, and this agent encrypts with %s. "+
		"If the cluster uses the removed key again, %s. Otherwise, "+adviceKeyInUse, configured, primary, steps)
}

// historyPath returns the file of the keyHistory, which has one fingerprint in each line. It is "" if the pool keeps no keyring file.
func (k KeyringConfig) historyPath() string {
	if k.Path == "" {
		return ""
	}
	return strings.TrimSuffix(k.Path, filepath.Ext(k.Path)) + ".key-history"
}

// readHistory returns the stored history. A file that is damaged or cannot be read counts as missing: the pool then treats a
// configured key with more suspicion, and writes the file again.
func (k KeyringConfig) readHistory() keyHistory {
	b, _ := os.ReadFile(k.historyPath())
	h := strings.Fields(string(b))
	if slices.ContainsFunc(h, func(line string) bool { return !fingerprintPattern.MatchString(line) }) {
		return nil
	}
	return h
}

// historyInMarker returns what the marker file shows about the configured key, if a build without a history has stored it. That file
// names the primary key of the last start.
func (c Config) historyInMarker() keyHistory {
	if mark, _ := c.readMarker(); mark != "" && mark == Fingerprint(c.Keyring.Key) {
		return keyHistory{mark}
	}
	return nil
}

// recordChange adds the keys before and after a change of the keyring to the history. Either may be nil. The caller holds keyMu, and has
// written the keyring file: after a crash, a key that is only in the history would count as removed.
//
// If this is the first entry, a configured key that was not in the keyring counts as the oldest: it has most likely been removed. So a pool
// that follows a stale server to that key keeps the key that it had, and can switch back.
func (p *Pool) recordChange(before, after *keys) {
	isOperatorsKey := len(p.configuredKey) > 0 && !p.cfg.Keyring.KeyIsRecorded
	if len(p.history) == 0 && isOperatorsKey && before != nil && !before.has(p.configuredKey) {
		p.history = keyHistory{Fingerprint(p.configuredKey)}
	}
	p.history = p.history.with(before, p.configuredKey).with(after, p.configuredKey)
	p.saveHistory()
}

// saveHistory writes the history to its file if it has changed. A failure does not stop a change of keys, and maintain tries again.
// The caller holds keyMu.
func (p *Pool) saveHistory() {
	path := p.cfg.Keyring.historyPath()
	if path == "" || slices.Equal(p.history, p.savedHistory) {
		return
	}
	var err error
	if len(p.history) == 0 {
		err = removeFile(path)
	} else {
		err = atomicfile.Write(path, []byte(strings.Join(p.history, "\n")+"\n"), 0o600)
	}
	if err == nil {
		p.savedHistory = p.history
	} else if p.link.limit.Allow("key history", "") {
		p.log.Error("cannot record which gossip keys this agent has had; will try again", "file", path, "error", err)
	}
}

// With the history, the pool also drops the keys that the cluster has removed while this node was down. The node would otherwise go on
// accepting a stolen key. It drops only keys that are older than its primary key, because the servers that it meets may be the ones that
// are behind.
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
