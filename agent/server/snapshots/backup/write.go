package backup

import (
	"context"
	"fmt"
	"io"
	"strings"

	"filippo.io/age"

	"lictor/agent/server/snapshots/archive"
	"lictor/rpc/wire"
)

// write saves a snapshot and reads it back. Only a good file gets its final name. write sets made.Index, made.Name and made.Size.
func (b *Backups) write(ctx context.Context, to store, encryptTo string, made *wire.Backup) (err error) {
	_, unfinished, err := b.files(ctx, to)
	if err != nil {
		return err
	}
	var saved io.ReadCloser
	if made.Index, saved, err = b.cfg.Save(ctx); err != nil {
		return err
	}
	defer saved.Close()
	for _, x := range unfinished { // of a leader that has died. If one stays, it only takes room
		if x.Cluster == made.Cluster && x.Index < made.Index {
			to.remove(ctx, x.Name+partial)
		}
	}
	made.Name = nameOf(b.cfg.Datacenter, *made)
	temporary := made.Name + partial
	defer func() {
		if err != nil {
			to.remove(ctx, temporary)
		}
	}()
	var key fileKey
	err = to.put(ctx, temporary, func(w io.Writer) error {
		if encryptTo != "" {
			return key.encrypt(w, saved, encryptTo)
		}
		_, err := io.Copy(w, saved)
		return err
	})
	if err != nil {
		return fmt.Errorf("write the backup: %w", err)
	}
	if made.Size, err = b.readBack(ctx, to, temporary, key.bytes, made.Index); err != nil {
		return fmt.Errorf("read the backup back: %w", err)
	}
	if err := to.rename(ctx, temporary, made.Name); err != nil {
		return fmt.Errorf("give the backup its name: %w", err)
	}
	return nil
}

// readBack checks that a file has the snapshot with this index, and returns its size. key is nil if it is not encrypted.
func (b *Backups) readBack(ctx context.Context, from store, name string, key []byte, index uint64) (int64, error) {
	file, err := from.get(ctx, name)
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
	meta, err := archive.Check(r, b.cfg.MaxState)
	if err != nil {
		return 0, err
	}
	if meta.Index != index {
		return 0, fmt.Errorf("it has the snapshot with the index %d, and not %d", meta.Index, index)
	}
	return int64(size), nil
}

// counter counts the bytes that are written to it.
type counter int64

func (c *counter) Write(p []byte) (int, error) {
	*c += counter(len(p))
	return len(p), nil
}

// fileKey remembers the random key with which age encrypts one file. With it, the leader can read that file back, and no
// other. The file itself has the key only in a form that the operator's private key opens.
type fileKey struct {
	to    age.Recipient
	bytes []byte
}

// Wrap implements age.Recipient.
func (k *fileKey) Wrap(key []byte) ([]*age.Stanza, error) {
	k.bytes = append([]byte(nil), key...)
	return k.to.Wrap(key)
}

func (k *fileKey) encrypt(w io.Writer, r io.Reader, publicKey string) error {
	recipients, err := age.ParseRecipients(strings.NewReader(publicKey))
	if err != nil {
		return err
	}
	k.to = recipients[0]
	sealed, err := age.Encrypt(w, k)
	if err != nil {
		return err
	}
	if _, err := io.Copy(sealed, r); err != nil {
		return err
	}
	return sealed.Close()
}
