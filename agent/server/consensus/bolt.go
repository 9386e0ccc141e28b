package consensus

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
)

// boltLog is the log, the term and the vote in one file. Older releases of Consul keep them so, and can
// read nothing else: a server that finds such a file goes on with it.
type boltLog struct{ db *bbolt.DB }

var (
	boltEntries = []byte("logs") // by index, big-endian
	boltState   = []byte("conf")
)

var boltHandle = func() *codec.MsgpackHandle {
	var h codec.MsgpackHandle
	h.TimeNotBuiltin = true
	return &h
}()

// openBolt opens the log, and passes the commands after newest, which have yet to be applied, to check.
func openBolt(dir string, newest uint64, check func(entry []byte) error) (_ *boltLog, err error) {
	path := filepath.Join(dir, boltFile)
	defer func() {
		if p := recover(); p != nil { // bbolt panics on some damaged pages
			err = corrupt(dir, path, "%v", p)
		}
	}()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: lockWait})
	if errors.Is(err, bbolterrors.ErrTimeout) {
		return nil, fmt.Errorf("consensus: %s is %w", path, ErrInUse)
	}
	if errors.Is(err, bbolterrors.ErrInvalid) || errors.Is(err, bbolterrors.ErrChecksum) || errors.Is(err, bbolterrors.ErrVersionMismatch) {
		return nil, corrupt(dir, path, "%v", err)
	}
	if err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	defer func() {
		if err != nil {
			db.Close()
		}
	}()
	b := &boltLog{db}
	err = db.View(func(tx *bbolt.Tx) error {
		if tx.Bucket(boltEntries) == nil || tx.Bucket(boltState) == nil {
			return corrupt(dir, path, "it lacks a part")
		}
		at := tx.Bucket(boltEntries).Cursor()
		for k, v := at.Seek(boltKey(newest + 1)); k != nil; k, v = at.Next() {
			var e raft.Log
			if err := decodeBolt(v, &e); err != nil || e.Index != binary.BigEndian.Uint64(k) {
				return corrupt(dir, path, "entry %d cannot be read", binary.BigEndian.Uint64(k))
			}
			if e.Type == raft.LogCommand && len(e.Extensions) == 0 {
				if err := check(e.Data); err != nil {
					return unreadable(fmt.Sprintf("log entry %d in %s", e.Index, path), err)
				}
			}
		}
		return nil
	})
	return b, err
}

// boltUnchanged reports whether the log in dir still ends where it ended when Lictor stopped. Old releases of Consul leave
// server_metadata.json as it is, and all of them have this kind of log. It returns true if nothing is known.
func boltUnchanged(dir string) (bool, error) {
	path := filepath.Join(dir, boltFile)
	stopped, err := os.ReadFile(filepath.Join(dir, endFile))
	if _, missing := os.Lstat(path); errors.Is(err, os.ErrNotExist) || errors.Is(missing, os.ErrNotExist) {
		return true, nil
	}
	var e end
	if err != nil || json.Unmarshal(stopped, &e) != nil { // checkEnd reports a damaged file
		return true, err
	}
	b, err := openBolt(dir, math.MaxUint64-1, nil)
	if err != nil {
		return false, err
	}
	last, err := b.LastIndex()
	return last == e.LastIndex, errors.Join(err, b.Close())
}

func boltKey(index uint64) []byte { return binary.BigEndian.AppendUint64(nil, index) }

func decodeBolt(b []byte, e *raft.Log) error { return codec.NewDecoderBytes(b, boltHandle).Decode(e) }

// Close closes the file.
func (b *boltLog) Close() error { return b.db.Close() }

// FirstIndex implements raft.LogStore.
func (b *boltLog) FirstIndex() (uint64, error) { return b.end((*bbolt.Cursor).First) }

// LastIndex implements raft.LogStore.
func (b *boltLog) LastIndex() (uint64, error) { return b.end((*bbolt.Cursor).Last) }

func (b *boltLog) end(of func(*bbolt.Cursor) (k, v []byte)) (index uint64, err error) {
	err = b.db.View(func(tx *bbolt.Tx) error {
		if k, _ := of(tx.Bucket(boltEntries).Cursor()); k != nil {
			index = binary.BigEndian.Uint64(k)
		}
		return nil
	})
	return index, err
}

// GetLog implements raft.LogStore.
func (b *boltLog) GetLog(index uint64, e *raft.Log) error {
	return b.db.View(func(tx *bbolt.Tx) error {
		v := tx.Bucket(boltEntries).Get(boltKey(index))
		if v == nil {
			return raft.ErrLogNotFound
		}
		return decodeBolt(v, e)
	})
}

// StoreLog implements raft.LogStore.
func (b *boltLog) StoreLog(e *raft.Log) error { return b.StoreLogs([]*raft.Log{e}) }

// StoreLogs implements raft.LogStore.
func (b *boltLog) StoreLogs(entries []*raft.Log) error {
	return b.db.Update(func(tx *bbolt.Tx) error {
		for _, e := range entries {
			var v []byte
			if err := codec.NewEncoderBytes(&v, boltHandle).Encode(e); err != nil {
				return err
			}
			if err := tx.Bucket(boltEntries).Put(boltKey(e.Index), v); err != nil {
				return err
			}
		}
		return nil
	})
}

// DeleteRange implements raft.LogStore.
func (b *boltLog) DeleteRange(first, last uint64) error {
	return b.db.Update(func(tx *bbolt.Tx) error {
		at := tx.Bucket(boltEntries).Cursor()
		for k, _ := at.Seek(boltKey(first)); k != nil && binary.BigEndian.Uint64(k) <= last; k, _ = at.Next() {
			if err := at.Delete(); err != nil {
				return err
			}
		}
		return nil
	})
}

// errNotFound is what Raft expects for a value that was never set.
var errNotFound = errors.New("not found")

// Set implements raft.StableStore.
func (b *boltLog) Set(key, value []byte) error {
	return b.db.Update(func(tx *bbolt.Tx) error { return tx.Bucket(boltState).Put(key, value) })
}

// Get implements raft.StableStore.
func (b *boltLog) Get(key []byte) (value []byte, err error) {
	err = b.db.View(func(tx *bbolt.Tx) error {
		v := tx.Bucket(boltState).Get(key)
		if v == nil {
			return errNotFound
		}
		value = append([]byte{}, v...)
		return nil
	})
	return value, err
}

// SetUint64 implements raft.StableStore.
func (b *boltLog) SetUint64(key []byte, value uint64) error { return b.Set(key, boltKey(value)) }

// GetUint64 implements raft.StableStore.
func (b *boltLog) GetUint64(key []byte) (uint64, error) {
	v, err := b.Get(key)
	if err != nil {
		return 0, err
	}
	if len(v) != 8 {
		return 0, fmt.Errorf("%s: %d bytes are no number", key, len(v))
	}
	return binary.BigEndian.Uint64(v), nil
}
