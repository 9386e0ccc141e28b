package authority

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lictor/atomicfile"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// PrepareSuccessor makes a new CA for the cluster whose present CA is signer, and prepares it: see Prepare.
func (a *Authority) PrepareSuccessor(signer *wire.CARoot) (*wire.CARoot, error) {
	b, err := newCA(ClusterID(signer), " from "+time.Now().UTC().Format(time.RFC3339))
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	return a.Prepare(b, signer)
}

// PrepareUnsigned makes a new CA for the cluster, and prepares it: see Prepare. No other CA signs it. This is
// for a cluster whose present CA has lost its private key before any agent needed a certificate.
func (a *Authority) PrepareUnsigned(present *wire.CARoot) (*wire.CARoot, error) {
	b, err := newCA(ClusterID(present), "")
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	return a.Prepare(b, nil)
}

// Prepare returns the certificate of a CA that will take the place of the present one, and keeps
// its private key. b has both in PEM. The present CA stays in use until somebody asks for the
// new one by its ID. A crash therefore loses no key. A second call keeps the key of the first one,
// because Raft may still finish the write that makes the first CA active.
//
// If signer is not nil, that CA also signs the certificate of the new one: see
// tlsutil.CrossSign. Prepare returns ErrNoKey if this server does not have the key of signer.
func (a *Authority) Prepare(b []byte, signer *wire.CARoot) (*wire.CARoot, error) {
	root, err := describe(b)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	if signer != nil {
		root.IntermediateCerts = signer.IntermediateCerts // also if it is the same CA again
		if signer.ID != root.ID {
			old, err := a.held(signer.ID)
			if err != nil {
				return nil, err
			}
			cross, err := tlsutil.CrossSign(&tlsutil.Pair{Cert: old, Key: old}, []byte(root.RootCert))
			if err != nil {
				return nil, fmt.Errorf("authority: %w", err)
			}
			root.IntermediateCerts = append([]string{string(cross)}, signer.IntermediateCerts...)
		}
		b = slices.Concat(b, []byte("\n"), []byte(strings.Join(root.IntermediateCerts, "")))
	}
	if now := time.Now(); now.After(root.NotAfter) || now.Before(root.NotBefore) {
		return nil, fmt.Errorf("authority: the CA is valid from %s to %s, and not now", root.NotBefore.UTC().Format(time.RFC3339), root.NotAfter.UTC().Format(time.RFC3339))
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	public := *root
	if a.file == "" {
		a.next = append(a.next, &ca{slices.Clone(b), root})
		return &public, nil
	}
	for _, file := range a.nextFiles() {
		if info, err := os.Lstat(file); err == nil && time.Since(info.ModTime()) > preparedFor {
			_ = os.Remove(file) // if it stays, the next call tries again
		}
	}
	if err := store(a.file+nextSuffix+"-"+strings.ReplaceAll(root.ID, ":", "")[:16], b); err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	return &public, nil
}

const (
	// nextSuffix follows the name of the key's file in the names of prepared ones.
	nextSuffix = ".next"
	// preparedFor is how long a prepared CA is kept at least. No write of Raft takes so long.
	preparedFor = time.Hour
)

// nextFiles returns the files of the prepared CAs.
func (a *Authority) nextFiles() (files []string) {
	if a.file == "" {
		return nil
	}
	dir, name := filepath.Split(a.file)
	entries, _ := os.ReadDir(dir) // without the folder there are none
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), name+nextSuffix) {
			files = append(files, filepath.Join(dir, e.Name()))
		}
	}
	return files
}

// useNextLocked puts a CA of Prepare in the place of the present one if it has this ID, and
// reports whether it did.
func (a *Authority) useNextLocked(id string) (bool, error) {
	if i := slices.IndexFunc(a.next, func(c *ca) bool { return c.root.ID == id }); i >= 0 {
		a.ca = a.next[i]
		a.next = slices.Delete(a.next, i, i+1)
		return true, nil
	}
	var damaged error
	for _, file := range a.nextFiles() {
		next, err := load(file)
		if err != nil || next.root.ID != id {
			damaged = errors.Join(damaged, err)
			continue
		}
		if err := os.Rename(file, a.file); err != nil {
			return false, err
		}
		a.ca = next
		return true, nil
	}
	return false, damaged
}

func store(file string, b []byte) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(file, b, tlsutil.KeyMode)
}
