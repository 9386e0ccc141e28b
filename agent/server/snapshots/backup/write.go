package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"filippo.io/age"

	"lictor/agent/server/snapshots/archive"
	"lictor/rpc/wire"
)

// errReadBack marks the failure of a backup that the store has already accepted.
var errReadBack = errors.New("read the backup back")

// write saves a snapshot and reads it back. Only a good archive gets its final name. write sets the Index, Name and Size of
// newBackup. encryptTo has the operator's public keys, or is "" for no encryption. For caKey, see fileKey.
//
// A folder gets the file under a temporary name, and the file is renamed after it was read back. A bucket cannot rename, so the
// archive is checked before the upload, which uses the final name. After an error, write removes the file.
func (b *Backups) write(ctx context.Context, dest store, encryptTo string, caKey []byte, newBackup *wire.Backup) (err error) {
	_, unfinished, err := b.listStore(ctx, dest)
	if err != nil {
		return err
	}
	var saved io.ReadCloser
	if newBackup.Index, saved, err = b.cfg.Save(ctx); err != nil {
		return err
	}
	defer saved.Close()
	for _, x := range unfinished { // left by a leader that crashed; a failed removal only wastes space
		if x.Cluster == newBackup.Cluster && x.Index < newBackup.Index {
			dest.remove(ctx, x.Name+partial)
		}
	}
	newBackup.Name = nameOf(b.cfg.Datacenter, *newBackup)
	name, copyArchive := newBackup.Name, b.copyChecked
	renamer, canRename := dest.(renamer)
	if canRename {
		name, copyArchive = newBackup.Name+partial, io.Copy
	}
	key := fileKey{caKey: caKey}
	mayExist := canRename // a failed put can leave a file in a folder, but not in a bucket
	defer func() {
		if err != nil && mayExist {
			dest.remove(ctx, name)
		}
	}()
	err = dest.put(ctx, name, func(w io.Writer) error {
		sealed, err := key.encrypt(w, encryptTo)
		if err != nil {
			return err
		}
		if _, err := copyArchive(sealed, saved); err != nil {
			return err
		}
		return sealed.Close()
	})
	if err != nil {
		return fmt.Errorf("write the backup: %w", err)
	}
	mayExist = true
	if newBackup.Size, err = b.readBack(ctx, dest, name, key.bytes, newBackup.Index); err != nil {
		return fmt.Errorf("%w: %w", errReadBack, err)
	}
	if !canRename {
		return nil
	}
	if err := renamer.rename(ctx, name, newBackup.Name); err != nil {
		return fmt.Errorf("rename the backup: %w", err)
	}
	return nil
}

// copyChecked is like io.Copy, but fails if the archive is damaged.
func (b *Backups) copyChecked(w io.Writer, saved io.Reader) (int64, error) {
	var size counter
	_, err := archive.Check(io.TeeReader(saved, io.MultiWriter(w, &size)))
	return int64(size), err
}

// readBack checks that a file has the snapshot with this index, and returns its size. key is nil for an unencrypted file.
func (b *Backups) readBack(ctx context.Context, source store, name string, key []byte, index uint64) (int64, error) {
	file, err := source.get(ctx, name)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	var size counter
	r := io.TeeReader(file, &size)
	if key != nil {
		if r, err = age.Decrypt(r, age.NewInjectedFileKeyIdentity(key)); err != nil {
			return 0, err
		}
	}
	meta, err := archive.Check(r)
	if err != nil {
		return 0, err
	}
	if meta.Index != index {
		return 0, fmt.Errorf("it contains the snapshot with index %d, not %d", meta.Index, index)
	}
	return int64(size), nil
}

// counter counts the bytes that are written to it.
type counter int64

func (c *counter) Write(p []byte) (int, error) {
	*c += counter(len(p))
	return len(p), nil
}

// fileKey lets the leader read an encrypted backup back, although only the operator has the private keys. The library age
// encrypts each file with a random key, and passes that key to each age.Recipient, which encrypts it for the file's header.
// fileKey is a recipient that wraps the operator's recipients, and keeps a copy of the key. The key opens no other file.
type fileKey struct {
	recipients []age.Recipient
	caKey      []byte // the cluster's CA with its private key, in PEM; Wrap encrypts it into the file's header, unless it is nil
	bytes      []byte // the random key, which Wrap sets; nil if the file is not encrypted
}

// Wrap implements age.Recipient.
func (k *fileKey) Wrap(key []byte) ([]*age.Stanza, error) {
	k.bytes = append([]byte(nil), key...)
	var all []*age.Stanza
	for _, recipient := range k.recipients {
		stanzas, err := recipient.Wrap(key)
		if err != nil {
			return nil, err
		}
		all = append(all, stanzas...)
	}
	if k.caKey == nil {
		return all, nil
	}
	stanza, err := sealCAKey(k.caKey, k.recipients)
	return append(all, stanza), err
}

// encrypt returns a writer that encrypts to w for each of the public keys, which are one on each line. Without keys, it
// does not encrypt. The caller closes the writer, which leaves w open.
func (k *fileKey) encrypt(w io.Writer, publicKeys string) (_ io.WriteCloser, err error) {
	if publicKeys == "" {
		return nopCloser{w}, nil
	}
	//lint:ignore SA1019 configurations with classical keys must keep working
	if k.recipients, err = age.ParseRecipients(strings.NewReader(publicKeys)); err != nil {
		return nil, err
	}
	return age.Encrypt(w, k)
}

type nopCloser struct{ io.Writer }

func (nopCloser) Close() error { return nil }
