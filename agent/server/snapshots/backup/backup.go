// Package backup makes the leader save a snapshot at each interval, to a folder or to a bucket.
//
// A backup is checked before it gets its final name, and is read back from its destination. Only then does the leader
// record it in a note in Raft (state.Backups), and delete old backups. The note lets the next leader continue the
// schedule.
//
// Each file name contains an ID of the cluster, which a restore does not change. A cluster deletes only files with its
// own ID. A new cluster that finds the backups of another cluster makes no backups until it is restored: its empty
// state must not become the latest backup. Each restore is followed by a backup, and so is each eviction: see due.go.
package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/state"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// Settings is the backup block of the configuration. The zero value turns backups off.
type Settings struct {
	Interval  time.Duration
	Keep      int
	EncryptTo string // public keys for the encryption tool "age", one on each line, or ""

	Path string // either this is set, or Bucket

	Bucket, Endpoint, Region, Prefix string
	AddressingStyle                  string // "path" or "virtual"; "" lets the bucket decide
	// These go with each upload, because the policy of a bucket may demand them.
	ServerSideEncryption, KMSKeyID, ACL string
}

func (s Settings) enabled() bool { return s.Path != "" || s.Bucket != "" }

// destination names the folder or the bucket.
func (s Settings) destination() string {
	if s.Bucket != "" {
		return "s3://" + s.Bucket + "/" + s.Prefix
	}
	return s.Path
}

// target identifies where a backup goes, the keys to which it is encrypted, and the CA that it contains. If the target differs from
// that of the last backup, a new backup is due at once.
func (s Settings) target(ca CAKey) string {
	return s.Endpoint + " " + s.destination() + " " + s.EncryptTo + ca.ID
}

// isPlaceOf reports whether a result of target is that of these settings, with any CA.
func (s Settings) isPlaceOf(target string) bool {
	return strings.HasPrefix(target, s.target(CAKey{}))
}

// Server is a server of this datacenter.
type Server struct{ Name, Addr string }

// Config configures Backups.
type Config struct {
	Datacenter, Node string
	TempDir          string // where a backup waits for its upload; "" is the system's folder
	State            func() *state.Store
	// Save takes a snapshot on the leader, and returns its index and its archive.
	Save func(ctx context.Context) (uint64, io.ReadCloser, error)
	// CAKey returns the cluster's CA, whose private key goes into an encrypted backup, or the zero value if the cluster needs none. It may be nil.
	CAKey func() (CAKey, error)
	// WriteNote writes the leader's note to Raft. The note is the record about backups in the state: the schedule, the last good
	// backup and the last error. MayWriteNote returns false while some server would be unable to read the note.
	WriteNote    func(ctx context.Context, note state.Backups) error
	MayWriteNote func() bool
	// Others returns the other servers. Ask sends one of them a request about its own backups (req.Local is true).
	Others func() []Server
	Ask    func(ctx context.Context, addr string, req *wire.SnapshotRequest) (io.ReadCloser, error)
	// ServerMembers returns the gossip members of the servers in the cluster. It may be nil.
	ServerMembers func() []serf.Member
	Log           hclog.Logger
}

// Pauses and timeouts.
const (
	retryPause     = time.Minute      // after a failure, unless the interval is shorter
	maxUploadPause = time.Hour        // see nextUploadPause
	attemptTimeout = 15 * time.Minute // for one backup in a folder, unless the interval is longer
	listTimeout    = 20 * time.Second // for the list of a folder or a bucket
)

// Backups makes, lists and reads the backups of one server. Its methods are safe for concurrent use.
type Backups struct {
	cfg  Config
	open func(context.Context, Settings) (store, error)
	busy chan struct{} // has a value while a call of detach runs

	mu       sync.Mutex // guards the fields below
	settings Settings
	since    time.Time          // when these settings took effect
	restart  context.CancelFunc // cancels the current round of Lead; nil until Lead has run
	// plaintextAllowedAfter is set if the operator has allowed backups without encryption (AllowLowerSecurity). It has the
	// Settings.target of the last backup at that time, and the permission holds while that is still the last target.
	plaintextAllowedAfter *string
	// uploadPause is the last result of nextUploadPause. A good backup or new settings reset it.
	uploadPause time.Duration
}

// New returns Backups that are off. It starts no goroutine.
func New(cfg Config) *Backups {
	b := &Backups{cfg: cfg, busy: make(chan struct{}, 1)}
	b.open = func(ctx context.Context, s Settings) (store, error) {
		if s.Bucket != "" {
			return openBucket(ctx, s, cfg.TempDir)
		}
		return folder(s.Path), nil
	}
	return b
}

// Use replaces the settings. If they have changed, a running backup is canceled.
func (b *Backups) Use(s Settings) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if s == b.settings {
		return
	}
	b.settings, b.since, b.uploadPause = s, time.Now(), 0
	if s.EncryptTo != "" {
		b.plaintextAllowedAfter = nil
	}
	if b.restart != nil {
		b.restart()
	}
}

func (b *Backups) current() (Settings, time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.settings, b.since
}

// Lead makes backups until ctx ends. It does not wait for a disk or a bucket that hangs.
func (b *Backups) Lead(ctx context.Context) {
	for ctx.Err() == nil {
		round, cancel := context.WithCancel(ctx)
		b.mu.Lock()
		s := b.settings
		b.restart = cancel
		b.mu.Unlock()
		for round.Err() == nil {
			before := removalsIn(b.cfg.State(), nil)
			b.pause(round, b.step(round, s), before)
		}
		cancel()
	}
}

var errCannotWriteNote = errors.New(
	"backups begin when all servers run this release and the takeover from Consul is finished. Until then, use: lictor snapshot save")

// step makes a backup if one is due, and returns how long to wait for the next step.
func (b *Backups) step(ctx context.Context, s Settings) time.Duration {
	if !s.enabled() {
		b.stepWithoutSettings(ctx)
		return retryPause
	}
	retry := min(retryPause, s.Interval)
	if !b.cfg.MayWriteNote() {
		b.cfg.Log.Warn(errCannotWriteNote.Error())
		return retry
	}
	err := b.recordSchedule(ctx, s.Interval)
	if err == nil {
		ca, caErr := b.caKey(s)
		noneFound := b.lookForBackups(ctx, s)
		note := b.cfg.State().Backups()
		kind, wait := nextBackup(b.cfg.State(), s, ca, noneFound)
		if wait > 0 {
			return min(wait, retryPause) // so that a new CA does not wait for the end of the interval
		}
		if caErr != nil {
			b.cfg.Log.Warn("the backup will lack the private key of the CA: copy data_dir/authority/ca-key.pem from another server",
				"error", caErr)
		}
		err = b.attempt(ctx, s, note, ca, kind)
	}
	if err == nil || ctx.Err() != nil {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.uploadPause = 0
		return 0 // the next step computes when a backup is due
	}
	if s.Bucket != "" && errors.Is(err, errReadBack) {
		retry = b.nextUploadPause(s.Interval)
	}
	b.cfg.Log.Error("backup failed, will try again", "to", s.destination(), "in", retry, "error", err)
	b.recordFailure(ctx, err)
	return retry
}

// recordSchedule writes the interval into the leader's note. The first time, it also creates the ID of the cluster for the file
// names.
func (b *Backups) recordSchedule(ctx context.Context, interval time.Duration) error {
	return b.updateNote(ctx, func(note *state.Backups) {
		if note.Cluster == "" {
			note.Cluster = newClusterID()
		}
		if wereOff := note.Interval == 0; wereOff {
			note.Since = time.Now().UTC()
		}
		note.Interval = interval
	})
}

// nextUploadPause returns how long to wait after an upload that could not be read back. The pause doubles, because a bucket with
// versions or Object Lock keeps each of these uploads.
func (b *Backups) nextUploadPause(interval time.Duration) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.uploadPause = sleep.Backoff{First: retryPause, Limit: min(interval, maxUploadPause)}.After(b.uploadPause)
	return b.uploadPause
}

// caKey returns the CA that goes into a backup. Only encrypted backups contain the CA.
func (b *Backups) caKey(s Settings) (CAKey, error) {
	if s.EncryptTo == "" || b.cfg.CAKey == nil {
		return CAKey{}, nil
	}
	return b.cfg.CAKey()
}

func newClusterID() string {
	var id [6]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

// updateNote applies edit to the leader's note, and writes the note to Raft if it has changed.
func (b *Backups) updateNote(ctx context.Context, edit func(*state.Backups)) error {
	before := b.cfg.State().Backups()
	note := before
	edit(&note)
	if note == before {
		return nil
	}
	return b.cfg.WriteNote(ctx, note)
}

// recordFailure writes into the leader's note why no backup was made, and whether backups are suspended on purpose (Held).
func (b *Backups) recordFailure(ctx context.Context, cause error) {
	isOnPurpose := errors.Is(cause, errForeignBackups) || errors.Is(cause, errLessEncrypted)
	err := b.updateNote(ctx, func(note *state.Backups) { note.Error, note.Held = cause.Error(), isOnPurpose })
	if err != nil && ctx.Err() == nil {
		b.cfg.Log.Warn("could not record why there is no backup", "error", err)
	}
}

// stepWithoutSettings runs in place of a backup if the leader's configuration has no backup block. It turns backups off only if
// no server has such a block.
func (b *Backups) stepWithoutSettings(ctx context.Context) {
	if b.cfg.State().Backups().Interval == 0 {
		return
	}
	switch list, err := b.list(ctx, Settings{}, leaderListRequest); {
	case err != nil: // the next step tries again
	case list.Place != "": // another server has a backup block
		err := fmt.Errorf("the leader, %s, has no backup block: give all servers the same one", b.cfg.Node)
		b.cfg.Log.Error("backup failed", "error", err)
		b.recordFailure(ctx, err)
	case len(list.Missing) == 0: // all servers have answered, and none has a backup block
		if b.updateNote(ctx, func(note *state.Backups) { note.Interval, note.Error, note.Held = 0, "", false }) == nil {
			b.cfg.Log.Info("backups are off")
		}
	}
}

// errForeignBackups means that backups are suspended on purpose, because a new cluster has found the backups of another cluster.
var errForeignBackups = errors.New("this cluster is new, and will not store backups next to those of another cluster")

// attempt makes one backup, and then deletes old ones.
func (b *Backups) attempt(ctx context.Context, s Settings, note state.Backups, ca CAKey, kind backupKind) error {
	if err := b.checkOtherServers(s); err != nil {
		return err
	}
	if s.Bucket == "" { // each request to a bucket has a watchdog instead, so a slow upload can finish
		limit := max(attemptTimeout, s.Interval)
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, limit, fmt.Errorf("%s did not accept the backup within %s", s.destination(), limit))
		defer cancel()
	}
	// Read these before the snapshot is taken, so that a restore or an eviction in between gets its own backup.
	restores, removal := b.cfg.State().Restores(), b.cfg.State().LastRemoval(nil)
	newBackup := wire.Backup{Time: time.Now().UTC(), Cluster: note.Cluster, Encrypted: s.EncryptTo != "", Restored: b.cfg.State().WasRestored()}
	var dest store
	err := b.detach(ctx, func() (err error) {
		isFirstOfNewCluster := note.Newest == "" && !newBackup.Restored
		if isFirstOfNewCluster {
			if err := b.checkFirstBackup(ctx, s, note); err != nil {
				return err
			}
		}
		if dest, err = b.open(ctx, s); err != nil {
			return err
		}
		if err := b.checkLastBackup(ctx, dest, s, note); err != nil {
			return err
		}
		return b.write(ctx, dest, s.EncryptTo, ca.PEM, &newBackup)
	})
	if err != nil {
		return err
	}
	var lastRegular time.Time
	if kind == extra {
		lastRegular = cmp.Or(note.LastRegular, note.LastGood)
	}
	// Writing the note also proves that this server is still the leader, before it deletes anything.
	if err := b.updateNote(ctx, func(note *state.Backups) {
		note.LastGood, note.Newest, note.Target, note.Restore = newBackup.Time, newBackup.Name, s.target(ca), restores.Last
		note.NewestFollowsRestore, note.Removal, note.LastRegular = kind == afterRestore, removal, lastRegular
		note.Error, note.Held = "", false
	}); err != nil {
		return err
	}
	b.cfg.Log.Info("saved a backup and read it back", "to", s.destination(), "name", newBackup.Name, "bytes", newBackup.Size)
	deleteOld := func() error {
		var err error
		if kind.replacesNewest(note) && s.isPlaceOf(note.Target) && note.Newest != newBackup.Name {
			err = removeReplaced(ctx, dest, note.Newest)
		}
		if kind == regular {
			err = cmp.Or(err, b.prune(ctx, dest, newBackup, s.Keep))
		}
		return err
	}
	if err := b.detach(ctx, deleteOld); err != nil && !errors.Is(err, context.Canceled) {
		b.cfg.Log.Warn("could not delete old backups", "from", s.destination(), "error", err)
	}
	return nil
}

// detach runs work in a goroutine, and returns when work returns or ctx ends. This is needed because a call to a disk
// that hangs cannot be interrupted. Only one work function runs at a time, so that hung goroutines do not pile up.
func (b *Backups) detach(ctx context.Context, work func() error) error {
	select {
	case b.busy <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	done := make(chan error, 1)
	go func() {
		defer func() { <-b.busy }()
		done <- work()
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// checkFirstBackup returns an error if this cluster must not write its first backup yet, because the destination has, or may
// have, the backups of another cluster.
func (b *Backups) checkFirstBackup(ctx context.Context, s Settings, note state.Backups) error {
	list, err := b.list(ctx, s, leaderListRequest)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(list.Backups, func(x wire.Backup) bool { return x.Cluster != note.Cluster }) {
		return fmt.Errorf("%w in %s. To continue with their data: lictor snapshot restore latest. "+
			"Otherwise, set another backup.path or backup.s3.prefix",
			errForeignBackups, s.destination())
	}
	// Wait only for a while: an unreachable server must not prevent all backups.
	if len(list.Missing) > 0 && time.Since(note.Since) < retryPause {
		return fmt.Errorf("the first backup is waiting for the backup list from %s", list.Missing[0])
	}
	return nil
}
