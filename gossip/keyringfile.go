package gossip

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"lictor/internal/atomicfile"
)

// This file decides which keys a pool starts with, and writes them to disk.
//
// The keyring file takes precedence over the configured key, because key rotations change the file. An old key in the
// configuration would undo a rotation, and cut the agent off. But the configured key replaces the keys of the file in two cases:
//   - No other member has used any of the keys, so they may have been wrong from the start. Such keys are called "untried".
//   - The pool has since run in plaintext because of encrypt_allow_plaintext (see markPlaintext). The keys then count as untried
//     again, even if other members have used them before.
//
// In all other cases, a configured key that is not in the file stays out of the keyring. If the pool has had it before, it is ignored
// (keyhistory.go). If not, the pool switches to it when the cluster turns out to use it (keyfollower.go).

// ErrKeyMissing means that this node had a gossip key and is now started without one. The
// error that wraps it names the old key and the setting that permits plaintext.
var ErrKeyMissing = errors.New("gossip: refusing to start without encryption")

// maxKeyringBytes bounds a keyring file: some hundreds of keys.
const maxKeyringBytes = 64 << 10

// markerPath returns the path of the marker file, which records how this pool was encrypted. The marker is beside Serf's
// snapshot. If the keyring file is lost, the marker still keeps the pool from starting in plaintext. It has one line,
// in one of three forms:
//   - the fingerprint of the primary key;
//   - that fingerprint followed by markUntried, if no other member has used a key of the pool yet;
//   - markPlaintext, if a keyring file exists but is not in use because of encrypt_allow_plaintext.
func (c Config) markerPath() string {
	base := c.SnapshotPath
	if base == "" {
		base = c.Keyring.Path
	}
	if base == "" {
		return ""
	}
	return strings.TrimSuffix(base, filepath.Ext(base)) + ".encrypted"
}

const (
	markUntried   = " untried"
	markPlaintext = "plaintext"
)

// readMarker returns the line in the marker, or "" if there is no marker.
func (c Config) readMarker() (string, error) {
	path := c.markerPath()
	if path == "" {
		return "", nil
	}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("%s is there and cannot be read (%w)", path, err)
	}
	return strings.TrimSpace(string(b)), nil
}

// hadKey reports whether the file at HadKeyPath exists, or may exist.
func (c Config) hadKey() bool {
	_, err := os.Lstat(c.HadKeyPath)
	return c.HadKeyPath != "" && !errors.Is(err, fs.ErrNotExist)
}

// setHadKey creates or removes the file at HadKeyPath.
func (c Config) setHadKey(hasKey bool) error {
	if c.HadKeyPath == "" || c.hadKey() == hasKey {
		return nil
	}
	if !hasKey {
		return removeFile(c.HadKeyPath)
	}
	if err := atomicfile.Write(c.HadKeyPath, []byte("This agent does not start without a gossip key.\n"), 0o600); err != nil {
		return fmt.Errorf("write %s: %w", c.HadKeyPath, err)
	}
	return nil
}

// loadKeys returns the keys that the pool starts with, nil for none, and whether they are untried. It writes nothing.
func (c Config) loadKeys(log hclog.Logger) (_ *keys, untried bool, err error) {
	k := c.Keyring
	if len(k.Key) == 0 {
		return c.loadKeysFromDisk(log)
	}
	if err := memberlist.ValidateKey(k.Key); err != nil {
		return nil, false, fmt.Errorf("gossip: encrypt: %w", err)
	}
	stored, untried, err := c.storedKeys()
	if err != nil {
		return nil, false, err
	}
	if untried {
		return newKeys(k.Key), true, nil
	}
	return stored, false, nil
}

// storedKeys returns the keys in the keyring file, nil if there is no file. untried reports whether the configured key may
// replace the keys. It is true in both cases that the top of this file lists, and if there is no file.
func (c Config) storedKeys() (_ *keys, untried bool, err error) {
	stored, err := c.Keyring.stored()
	if stored == nil || err != nil {
		return nil, true, err
	}
	mark, _ := c.readMarker() // a keyring that another program has written has no marker
	return stored, mark == markPlaintext || strings.HasSuffix(mark, markUntried), nil
}

// ForgetKeys lets the configured key replace those in a keyring file at the next start of a pool, as if no
// other member had ever used them. It does nothing if there is no such file.
func ForgetKeys(keyring string) error {
	c := Config{Keyring: KeyringConfig{Path: keyring}}
	stored, err := c.Keyring.stored()
	if stored == nil || err != nil {
		return err
	}
	return c.writeMarker(Fingerprint(stored.primary()) + markUntried)
}

// ReplaceKeys makes key the only key in a keyring file, for a pool that is not running. The key counts as used by other members, so it
// takes precedence over the configured key at the next start.
func ReplaceKeys(keyring string, key []byte) error {
	if err := memberlist.ValidateKey(key); err != nil {
		return fmt.Errorf("gossip: keyring %s: %w", keyring, err)
	}
	if err := os.MkdirAll(filepath.Dir(keyring), 0o700); err != nil {
		return err
	}
	return Config{Keyring: KeyringConfig{Path: keyring}}.persist(keysToStore{keys: newKeys(key)})
}

// loadKeysFromDisk is loadKeys for a pool without a configured key. The first case that applies decides:
//   - encrypt_allow_plaintext is set: no keys.
//   - The pool has a keyring file that is not marked as plaintext: the keys of that file.
//   - Another pool has a keyring file (KeyringConfig.Others): the keys of that file, as untried keys.
//   - The pool had a key before, or its marker cannot be read: ErrKeyMissing.
//   - The pool has no sign of an earlier key: no keys.
func (c Config) loadKeysFromDisk(log hclog.Logger) (_ *keys, untried bool, err error) {
	k := c.Keyring
	stored, untried, err := c.storedKeys()
	if err != nil {
		return nil, false, err
	}
	mark, markErr := c.readMarker()
	keyEvidence := "" // says why this node is known to have had a key, for messages
	switch {
	case stored != nil:
		keyEvidence = fmt.Sprintf("%s holds a key (fingerprint %s)", k.Path, Fingerprint(stored.primary()))
	case markErr != nil:
		keyEvidence = markErr.Error()
	case mark != "" && mark != markPlaintext:
		keyEvidence = fmt.Sprintf("%s says that this agent had one (fingerprint %.16q)", c.markerPath(), mark)
	case c.hadKey():
		keyEvidence = c.HadKeyPath + " says that this agent had one"
	}
	hadKey := keyEvidence != ""
	switch {
	case k.AllowPlaintext && hadKey:
		log.Warn("GOSSIP IS PLAINTEXT because encrypt_allow_plaintext says so, although this agent had a key",
			"pool", c.Kind.String(), "was", keyEvidence)
		return nil, false, nil
	case k.AllowPlaintext:
		return nil, false, nil
	case stored != nil && mark != markPlaintext:
		return stored, untried, nil
	}
	// The pool has no keyring file, or its file is marked as plaintext. A marked file supplies no keys, but still shows that the
	// pool had a key.
	for _, path := range k.Others {
		otherPoolKeys, err := KeyringConfig{Path: path}.stored()
		if err != nil {
			return nil, false, err
		}
		if otherPoolKeys != nil {
			log.Info("encrypt is not set, and this pool has no keyring file: starting with another pool's keys",
				"pool", c.Kind.String(), "file", path, "key", Fingerprint(otherPoolKeys.primary()))
			return otherPoolKeys, true, nil
		}
	}
	if hadKey {
		return nil, false, fmt.Errorf("%w: encrypt is not set, but %s; "+
			"set encrypt, or encrypt_allow_plaintext = true to lower the security of this agent to plaintext gossip",
			ErrKeyMissing, keyEvidence)
	}
	return nil, false, nil
}

// onDisk reports whether the next start without a configured key finds this primary key. The pool's own keyring file always has
// the key, because every change of the keys is written to it.
func (k KeyringConfig) onDisk(primary []byte) bool {
	return k.Path != "" || slices.ContainsFunc(k.Others, func(path string) bool {
		stored, _ := KeyringConfig{Path: path}.stored()
		return stored != nil && bytes.Equal(stored.primary(), primary)
	})
}

// stored returns the keys in the keyring file, nil if there is no file. It refuses a file
// that is not regular or that is malformed. Such a file is never overwritten.
func (k KeyringConfig) stored() (*keys, error) {
	path := k.Path
	if path == "" {
		return nil, nil
	}
	st, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	fail := func(format string, args ...any) (*keys, error) {
		return nil, fmt.Errorf("gossip: keyring %s: "+format, append([]any{path}, args...)...)
	}
	switch {
	case err != nil:
		return nil, err
	case !st.Mode().IsRegular():
		return fail("not a plain file (symlinks are not followed)")
	case st.Size() > maxKeyringBytes:
		return fail("%d bytes is too large for a keyring", st.Size())
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var encoded []string
	if err := json.Unmarshal(b, &encoded); err != nil {
		return fail("not a JSON list of base64 keys; restore it, or move it away to start from encrypt")
	}
	if len(encoded) == 0 {
		return fail("there is no key in it; move it away to start from encrypt")
	}
	var raw [][]byte
	for i, e := range encoded {
		key, err := base64.StdEncoding.DecodeString(e)
		if err != nil || memberlist.ValidateKey(key) != nil {
			return fail("entry %d is not a base64 key of 16, 24 or 32 bytes; restore it, or move it away to start from encrypt", i+1)
		}
		// Drop duplicates: a later removal of the key would remove only one copy.
		if !slices.ContainsFunc(raw, func(have []byte) bool { return bytes.Equal(have, key) }) {
			raw = append(raw, key)
		}
	}
	return newKeys(raw...), nil
}

// keysToStore is what the files of a pool must say about its keys.
type keysToStore struct {
	keys    *keys // nil for a pool without encryption
	untried bool  // no other member has used any of the keys yet
	// allowPlaintext matters only without keys. It permits changing the files that say that the pool has a key.
	allowPlaintext bool
}

// persist updates the file at HadKeyPath, the keyring file unless it has the same keys already, and then the marker file.
//
// Without keys, the keyring file is never changed. The other two are then changed only with allowPlaintext. The marker gets
// markPlaintext if a keyring file exists, and is removed if none exists.
func (c Config) persist(s keysToStore) error {
	keys := s.keys
	if keys == nil && !s.allowPlaintext {
		return nil
	}
	if err := c.setHadKey(keys != nil); err != nil {
		return err
	}
	stored, err := c.Keyring.stored()
	switch {
	case err != nil:
		return err
	case keys == nil && stored == nil:
		return c.writeMarker("")
	case keys == nil:
		return c.writeMarker(markPlaintext)
	}
	isUpToDate := stored != nil && slices.EqualFunc(stored.raw, keys.raw, bytes.Equal)
	if c.Keyring.Path != "" && !isUpToDate {
		if err := atomicfile.WritePrepared(c.Keyring.Path, encodeKeyring(keys), 0o600); err != nil {
			return fmt.Errorf("write keyring: %w", err)
		}
		// Pool.Keys reports the file's modification time as the time of the last key change, by which a scheduled rotation becomes
		// due. So a new file gets the time at which the cluster began to use the key.
		if since := c.Keyring.Since; stored == nil && !since.IsZero() {
			backdate(c.Keyring.Path, since)
		}
	}
	mark := Fingerprint(keys.primary())
	// Without a keyring file, each start calls its keys untried. If the marker knows better, it stays, and needs no room on the disk.
	if present, _ := c.readMarker(); s.untried && (c.Keyring.Path != "" || present != mark) {
		mark += markUntried
	}
	return c.writeMarker(mark)
}

// writeMarker replaces the line in the marker file. If line is "", it removes the file.
func (c Config) writeMarker(line string) error {
	path := c.markerPath()
	if path == "" {
		return nil
	}
	if line == "" {
		return removeFile(path)
	}
	if err := atomicfile.Write(path, []byte(line+"\n"), 0o600); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// savedFile is the content of a file before a change, nil if there was no file.
type savedFile struct {
	path    string
	content []byte
}

// saveFiles reads the files into memory, so that restoreFiles can undo a change. It writes nothing.
func saveFiles(paths ...string) ([]savedFile, error) {
	var files []savedFile
	for _, path := range paths {
		if path == "" {
			continue
		}
		content, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		files = append(files, savedFile{path, content})
	}
	return files, nil
}

func restoreFiles(files []savedFile) error {
	var errs []error
	for _, f := range files {
		if f.content != nil {
			errs = append(errs, atomicfile.WritePrepared(f.path, f.content, 0o600))
		} else {
			errs = append(errs, removeFile(f.path))
		}
	}
	return errors.Join(errs...)
}

// removeFile removes a file if it exists.
func removeFile(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// encodeKeyring returns the content of a keyring file: a JSON list of base64 keys, the
// primary one first.
func encodeKeyring(keys *keys) []byte {
	b, _ := json.Marshal(keys.raw) // a list of byte strings can always be encoded
	return b
}

// backdate sets the modification time of a keyring file. A share may refuse that, and the keys then count as changed when they were
// written.
func backdate(path string, changedAt time.Time) { _ = os.Chtimes(path, changedAt, changedAt) }

// secureDir creates the folder of the pool's files with mode 0700, and the snapshot with mode 0600. Serf would create
// world-readable files. secureDir also restricts the mode of the keyring file, which an operator may have copied here.
func (c Config) secureDir(log hclog.Logger) error {
	for _, path := range []string{c.SnapshotPath, c.Keyring.Path} {
		if path == "" {
			continue
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return err
		}
		st, err := os.Lstat(path)
		if err == nil && st.Mode()&os.ModeSymlink != 0 {
			return fmt.Errorf("gossip: %s is a symlink, which is not followed", path)
		}
		if path == c.Keyring.Path && err == nil && isExposed(st) {
			log.Warn("other users could read the gossip keys. If one of them may have done that, change the key: lictor keyring -rotate",
				"file", path, "mode", st.Mode())
			if err := restrictToOwner(path); err != nil {
				log.Warn("other users can still read the gossip keys: give the file to the agent's user, and chmod 600 it", "file", path, "error", err)
			}
		}
	}
	if c.SnapshotPath == "" {
		return nil
	}
	f, err := os.OpenFile(c.SnapshotPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_ = restrictToOwner(c.SnapshotPath) // a share may refuse that, and the snapshot has no secrets
	return f.Close()
}

// restrictToOwner lets only the owner of a file read it. path is "" if the pool keeps no such file.
func restrictToOwner(path string) error {
	if path == "" {
		return nil
	}
	st, err := os.Lstat(path)
	if err != nil || !isExposed(st) {
		return nil // there is nothing to do
	}
	return os.Chmod(path, 0o600)
}

// isExposed reports whether users other than the owner may use a file.
func isExposed(st os.FileInfo) bool {
	return st.Mode().IsRegular() && st.Mode().Perm()&0o077 != 0 && runtime.GOOS != "windows"
}
