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
// new CA is first "prepared": stored beside the current CA. It becomes the current CA after Raft has committed its ID: see
// MakeCurrent.

// PrepareSuccessor makes a new CA for the cluster whose current CA is signer, and prepares it with a cross-signature from signer: see
// Prepare.
func (a *Authority) PrepareSuccessor(signer *wire.CARoot) (*wire.CARoot, error) {
	b, err := a.newCA(ClusterID(signer), " from "+time.Now().UTC().Format(time.RFC3339), nil)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	return a.Prepare(b, signer)
}

// PrepareUnsigned is like PrepareSuccessor, but currentCA does not cross-sign the new CA. This is for a current CA whose private key
// this server lacks, or on which no agent relies.
func (a *Authority) PrepareUnsigned(currentCA *wire.CARoot) (*wire.CARoot, error) {
	b, err := a.newCA(ClusterID(currentCA), "", nil)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	return a.Prepare(b, nil)
}

// Prepare stores a CA that will replace the current CA, and returns its certificate. caPEM has the certificate and the private key in
// PEM. The current CA stays in use until MakeCurrent is called for the new one, so a crash loses no key. CAs that were prepared
// earlier are kept for at least preparedRetention, because Raft may still commit the write that activates one of them.
//
// If signer is not nil, that CA also signs the certificate of the new CA: see tlsutil.CrossSign. Prepare returns ErrNoKey if
// this server does not have the key of signer.
func (a *Authority) Prepare(caPEM []byte, signer *wire.CARoot) (*wire.CARoot, error) {
	root, err := describe(caPEM)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	if signer != nil {
		chain, err := a.chainBelow(signer, root)
		if err != nil {
			return nil, err
		}
		ownChain := slices.DeleteFunc(root.IntermediateCerts, func(cert string) bool { return slices.Contains(chain, cert) })
		root.IntermediateCerts = slices.Concat(chain, ownChain)
		caPEM = slices.Concat(caPEM, []byte("\n"), []byte(strings.Join(chain, "")))
	}
	rootCopy := *root
	return &rootCopy, a.storePrepared(&ca{slices.Clone(caPEM), root}, preparedSuffix+"-"+strings.ReplaceAll(root.ID, ":", "")[:16])
}

// storePrepared stores a prepared CA beside the key file, with a suffix to its name.
func (a *Authority) storePrepared(prepared *ca, suffix string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if isCurrent := a.loadLocked() == nil && a.ca.root.ID == prepared.root.ID; isCurrent {
		return nil // a second file would outlive this CA, and replace its successor when a starting server replays its log
	}
	if a.file == "" { // the CAs are kept only in memory
		a.prepared = append(a.prepared, prepared)
		return nil
	}
	for _, file := range a.preparedFiles() {
		if info, err := os.Lstat(file); err == nil && time.Since(info.ModTime()) > preparedRetention {
			_ = os.Remove(file) // if this fails, the next call tries again
		}
	}
	if err := store(a.file+suffix, prepared.pem); err != nil {
		return fmt.Errorf("authority: %w", err)
	}
	_ = os.Chtimes(a.file+suffix, time.Time{}, time.Now()) // the retention begins again if the file was there already
	return nil
}

// chainBelow cross-signs newCA, and returns the certificates that lead from it to signer and to the CAs before that one.
func (a *Authority) chainBelow(signer, newCA *wire.CARoot) ([]string, error) {
	if signer.ID == newCA.ID {
		return signer.IntermediateCerts, nil
	}
	signerPEM, err := a.useKeyPair(signer.ID)
	if err != nil {
		return nil, err
	}
	crossCert, err := tlsutil.CrossSign(&tlsutil.Pair{Cert: signerPEM, Key: signerPEM}, []byte(newCA.RootCert))
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	chain := append([]string{string(crossCert)}, signer.IntermediateCerts...)
	return chain[:min(len(chain), maxCrossSignatures)], nil
}

// PrepareInherited prepares the CA that Consul has left in the state, so that its key can leave the state. The prepared CA has the ID of
// OwnRecord. The error is ErrNoKey unless the state has a key that can sign as the root itself, which only a primary datacenter has.
func (a *Authority) PrepareInherited(root *wire.CARoot) error {
	caPEM, err := a.useKeyPair(root.ID)
	if err != nil {
		return err
	}
	caPEM = slices.Concat(caPEM, []byte("\n"), []byte(strings.Join(root.IntermediateCerts, "")))
	signer, err := describe(caPEM)
	if err != nil {
		return fmt.Errorf("authority: %w", err)
	}
	if signer.ID != OwnRecord(root).ID || time.Now().After(signer.NotAfter) {
		return ErrNoKey
	}
	return a.storePrepared(&ca{caPEM, signer}, inheritedSuffix)
}

// discardInheritedLocked removes the file of PrepareInherited when this server gets another CA. A server that was down while that CA was
// active would otherwise keep the file, and a replay of its log could put it in the place of the later key.
func (a *Authority) discardInheritedLocked() {
	if a.file != "" {
		_ = os.Remove(a.file + inheritedSuffix) // usually there is none
	}
}

// OwnRecord returns Lictor's record of a CA from Consul. It differs from Consul's record in the ID.
func OwnRecord(root *wire.CARoot) *wire.CARoot {
	own := *root
	own.ExternalTrustDomain = ClusterID(root)
	if certs, err := tlsutil.ParseCertificates([]byte(root.RootCert)); err == nil {
		own.ID = idOf(certs[0])
	}
	return &own
}

const (
	// preparedSuffix is appended to the name of the key file for prepared CAs.
	preparedSuffix = ".next"
	// inheritedSuffix is that of the CA from Consul.
	inheritedSuffix = preparedSuffix + "-consul"
	// preparedRetention is the minimum time for which a prepared CA is kept. No Raft write takes that long.
	preparedRetention = time.Hour
)

// preparedFiles returns the files of the prepared CAs.
func (a *Authority) preparedFiles() (files []string) {
	if a.file == "" {
		return nil
	}
	dir, name := filepath.Split(a.file)
	entries, _ := os.ReadDir(dir) // without the folder there are none
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), name+preparedSuffix) {
			files = append(files, filepath.Join(dir, e.Name()))
		}
	}
	return files
}

// findPreparedLocked returns the prepared CA with this ID, and its file if the authority has files. If no prepared CA has the ID, the
// result is nil, and the error lists the prepared files that could not be read.
func (a *Authority) findPreparedLocked(id string) (_ *ca, file string, _ error) {
	if i := slices.IndexFunc(a.prepared, func(c *ca) bool { return c.root.ID == id }); i >= 0 {
		return a.prepared[i], "", nil
	}
	var loadErrs error
	for _, file := range a.preparedFiles() {
		prepared, err := load(file)
		if err == nil && prepared.root.ID == id {
			return prepared, file, nil
		}
		loadErrs = errors.Join(loadErrs, err)
	}
	return nil, "", loadErrs
}

// promoteLocked replaces the current CA by a result of findPreparedLocked. The previous key is lost.
func (a *Authority) promoteLocked(prepared *ca, file string) error {
	if file != "" {
		if err := os.Rename(file, a.file); err != nil {
			return fmt.Errorf("authority: %w", err)
		}
	}
	a.ca = prepared
	a.prepared = slices.DeleteFunc(a.prepared, func(c *ca) bool { return c == prepared })
	a.discardInheritedLocked()
	return nil
}

func store(file string, b []byte) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(file, b, tlsutil.KeyMode)
}

// KeyFiles returns the files below dataDir that have the private key of a CA.
func KeyFiles(dataDir string) []string {
	a := New(dataDir, "")
	if _, err := os.Lstat(a.file); err != nil {
		return a.preparedFiles()
	}
	return append(a.preparedFiles(), a.file)
}
