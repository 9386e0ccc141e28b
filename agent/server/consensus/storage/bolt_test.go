package storage

import (
	"errors"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
)

// If the file stayed open, its lock would make the second attempt fail with ErrInUse.
func TestOpenBoltClosesTheFileAfterAPanic(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	db, err := bbolt.Open(filepath.Join(dir, boltFile), 0o600, &bbolt.Options{NoSync: true})
	noError(t, err)
	noError(t, db.Update(func(tx *bbolt.Tx) error {
		entries, errEntries := tx.CreateBucket(boltEntries)
		_, errState := tx.CreateBucket(boltState)
		if err := errors.Join(errEntries, errState); err != nil {
			return err
		}
		return entries.Put([]byte("short"), nil) // reading this key as an index panics
	}))
	noError(t, db.Close())
	for attempt := 1; attempt <= 2; attempt++ {
		if _, err := openBolt(dir, 0, nil); !errors.Is(err, ErrCorrupt) {
			t.Errorf("attempt %d: %v", attempt, err)
		}
	}
}
