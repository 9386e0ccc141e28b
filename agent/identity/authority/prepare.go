package authority

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"lictor/internal/atomicfile"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file replaces the CA in two stages, because the private key in a file and the certificate in Raft cannot change atomically. A
// new CA is first "prepared": stored beside the current CA. It becomes the current CA when a caller asks for it by the ID in the
// cluster's state.

// PrepareSuccessor makes a new CA for the cluster whose present CA is signer, and prepares it: see Prepare.
func (a *Authority) PrepareSuccessor(signer *wire.CARoot) (*wire.CARoot, error) {
	b, err := a.newCA(ClusterID(signer), " from "+time.Now().UTC().Format(time.RFC3339), nil)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	return a.Prepare(b, signer)
}

// PrepareUnsigned makes a new CA for the cluster, and prepares it: see Prepare. No other CA signs it. This is
// for a cluster whose present CA has lost its private key before any agent needed a certificate.
func (a *Authority) PrepareUnsigned(present *wire.CARoot) (*wire.CARoot, error) {
	b, err := a.newCA(ClusterID(present), "", nil)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	return a.Prepare(b, nil)
}

// Prepare stores a CA that will replace the current CA, and returns its certificate. b has the certificate and the private key
// in PEM. The current CA stays in use until a caller asks for the new CA by its ID, so a crash loses no key. CAs that were
// prepared earlier are kept for at least preparedFor, because Raft may still commit the write that activates one of them.
//
// If signer is not nil, that CA also signs the certificate of the new CA: see tlsutil.CrossSign. Prepare returns ErrNoKey if
// this server does not have the key of signer.
func (a *Authority) Prepare(b []byte, signer *wire.CARoot) (*wire.CARoot, error) {
	root, err := describe(b)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	if signer != nil {
		root.IntermediateCerts = signer.IntermediateCerts // if the new CA is signer itself, it only keeps this chain
		if signer.ID != root.ID {
			old, err := a.keyPair(signer.ID)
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
	if err := validNow(root); err != nil {
		return nil, fmt.Errorf("authority: %w", err)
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
			_ = os.Remove(file) // if this fails, the next call tries again
		}
	}
	if err := store(a.file+nextSuffix+"-"+strings.ReplaceAll(root.ID, ":", "")[:16], b); err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	return &public, nil
}

const (
	// nextSuffix is appended to the name of the key file for prepared CAs.
	nextSuffix = ".next"
	// preparedFor is the minimum time for which a prepared CA is kept. No Raft write takes that long.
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

// useNextLocked replaces the current CA by the prepared CA with this ID, and reports whether it did.
// If no prepared CA has the ID, the error lists the prepared files that could not be read.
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
