// Package authority is the cluster's own certificate authority. It makes the CA, keeps its
// private key, and issues certificates to agents.
//
// The CA's certificate goes to all servers through Raft. Where the private key is depends on the origin of the CA:
//
//   - The key of a CA that Lictor has generated or imported is in a file on each server, which only the agent's user may read.
//     Servers give the key to each other, and put it into encrypted backups. It is in no Raft entry, snapshot, log line, or other
//     answer.
//   - The key of a CA that the cluster has inherited from Consul is in the Raft state, where Consul has put it: see SetConsulCALookup.
//     It moves into the file when the takeover is finished.
//
// A server has one current CA. A CA that will replace it is first stored beside it, as a "prepared" CA: see prepare.go.
package authority

import (
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"uuid"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// validDays is how long a new CA is valid: ten years.
const validDays = 3650

// trustDomainSuffix ends the trust domain of every cluster. It is independent of the agent's domain setting, which may change after
// the CA was made.
const trustDomainSuffix = "consul"

// TrustDomain returns "<clusterID>.consul", which is the host in the SPIFFE IDs of that cluster.
func TrustDomain(clusterID string) string { return clusterID + "." + trustDomainSuffix }

// ClusterID returns the ID of the cluster whose CA is root. Despite its name, root.ExternalTrustDomain holds only that ID, without a
// suffix. The field may be empty if the cluster's first CA was imported. The ID is then a hash of the CA's certificate, in the form
// of a UUID, so that all servers get the same ID.
func ClusterID(root *wire.CARoot) string {
	if root.ExternalTrustDomain != "" {
		return root.ExternalTrustDomain
	}
	sum := sha256.Sum256([]byte(strings.TrimSpace(root.RootCert)))
	return uuid.UUID(sum[:16]).String()
}

// Authority holds the CA of this server. Its methods may be called from any goroutine.
type Authority struct {
	file    string // certificate and key; "" keeps them in memory
	options Options
	// configured is the CA in options, or nil. If that CA is invalid, configuredErr says why.
	configured    *ca
	configuredErr error
	// consulCA returns the certificate and private key of a CA that Consul has left in the cluster's state, or "". All servers
	// have that key.
	consulCA func(id string) string

	mu       sync.Mutex // guards the fields below
	ca       *ca        // the current CA; nil until it is loaded or created
	prepared []*ca      // the prepared CAs (see Prepare), if the authority has no file
}

// ca is a CA with its private key.
type ca struct {
	pem  []byte // certificate and key
	root *wire.CARoot
}

// New returns the authority that keeps its key below dataDir, or in memory if dataDir is
// "". A new CA is for the cluster clusterID; "" gives it a random one. New reads and
// makes nothing.
func New(dataDir, clusterID string) *Authority {
	a := &Authority{options: Options{ClusterID: clusterID}}
	if dataDir != "" {
		a.file = filepath.Join(dataDir, "authority", "ca-key.pem")
	}
	return a
}

// SetConsulCALookup sets the function that looks up a CA inherited from Consul in the Raft state. find returns the certificate and the private
// key in PEM, or "". Call SetConsulCALookup before all other methods.
func (a *Authority) SetConsulCALookup(find func(id string) string) { a.consulCA = find }

// LoadOrCreate returns the certificate of this server's current CA. It creates the CA if there is none.
func (a *Authority) LoadOrCreate() (*wire.CARoot, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	err := a.loadLocked()
	if errors.Is(err, fs.ErrNotExist) {
		err = a.createLocked()
	}
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	root := *a.ca.root
	root.ExternalTrustDomain = cmp.Or(root.ExternalTrustDomain, a.options.ClusterID)
	return &root, nil
}

// Current is like LoadOrCreate, but returns ErrNoKey if this server has no CA. The cluster may have replaced that CA.
func (a *Authority) Current() (*wire.CARoot, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch err := a.loadLocked(); {
	case errors.Is(err, fs.ErrNotExist):
		return nil, ErrNoKey
	case err != nil:
		return nil, fmt.Errorf("authority: %w", err)
	}
	root := *a.ca.root
	return &root, nil
}

// ErrNoKey means that this server does not have the private key of the CA in question.
var ErrNoKey = errors.New("authority: this server does not have the private key of the cluster's CA")

// findLocked returns the certificate and private key, in PEM, of the CA with this wire.CARoot ID. It returns ErrNoKey if this server does
// not have that CA. It looks in this order: the CAs that Consul has left in the state, the configured CA, the current CA, and the prepared
// CAs.
//
// findLocked changes no key. If the CA must become the current one before it is used, makeCurrent does that. Otherwise makeCurrent is nil.
func (a *Authority) findLocked(id string) (caPEM []byte, makeCurrent func() error, _ error) {
	if a.consulCA != nil {
		if ca := a.consulCA(id); ca != "" {
			return []byte(ca), nil, nil
		}
	}
	err := a.loadLocked()
	configured := a.configured != nil && a.configured.root.ID == id
	switch {
	case configured && errors.Is(err, fs.ErrNotExist):
		// Store a copy, so that the operator can remove the key from the configuration.
		return a.configured.pem, func() error { return a.useLocked(a.configured) }, nil
	case configured:
		// Do not overwrite the file: it may have the successor of the configured CA.
		return a.configured.pem, nil, nil
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return nil, nil, fmt.Errorf("authority: %w", err)
	case err == nil && a.ca.root.ID == id:
		return a.ca.pem, nil, nil
	}
	switch prepared, file, err := a.findPreparedLocked(id); {
	case err != nil:
		return nil, nil, fmt.Errorf("authority: %w", err)
	case prepared == nil:
		return nil, nil, ErrNoKey
	default:
		return prepared.pem, func() error { return a.promoteLocked(prepared, file) }, nil
	}
}

// find is like findLocked, for callers that do not use the private key.
func (a *Authority) find(id string) ([]byte, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	caPEM, _, err := a.findLocked(id)
	return caPEM, err
}

// useKeyPair is like MakeCurrent, and returns the certificate and private key in PEM.
func (a *Authority) useKeyPair(id string) ([]byte, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	caPEM, makeCurrent, err := a.findLocked(id)
	if makeCurrent != nil {
		err = makeCurrent()
	}
	if err != nil {
		return nil, err
	}
	return caPEM, nil
}

// Has reports whether this server has the private key of the CA with this ID. It changes no key. A prepared CA counts, although signing
// with it fails if the key file cannot be replaced. So a caller that is about to sign calls MakeCurrent instead.
func (a *Authority) Has(id string) bool {
	_, err := a.find(id)
	return err == nil
}

// MakeCurrent returns nil once this server can sign with the CA with this ID, and ErrNoKey if it does not have the private key.
//
// A prepared CA becomes the current CA, which destroys the previous key. So pass only the ID of a CA that Raft has committed. The
// configured CA is stored if this server has no CA yet. Export and all methods that sign do the same first.
func (a *Authority) MakeCurrent(id string) error {
	_, err := a.useKeyPair(id)
	return err
}

// Export returns the certificate and the private key of the CA with this ID, for another server or an encrypted backup. The caller must
// make sure that nobody else gets it. Like MakeCurrent, it replaces the current CA by a prepared one.
func (a *Authority) Export(id string) ([]byte, error) {
	caPEM, err := a.useKeyPair(id)
	return slices.Clone(caPEM), err
}

// Adopt stores a CA that another server has sent, as the current CA. caPEM has the certificate and the private key. id is the ID of
// the CA that the caller expects: if caPEM has another CA, Adopt returns an error and changes nothing.
func (a *Authority) Adopt(id string, caPEM []byte) error {
	adopted, err := parseReceived(id, caPEM)
	if err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.useLocked(adopted)
}

// Install stores a CA from a copy of a server's key file, as the current CA. It does not replace another CA.
func (a *Authority) Install(caPEM []byte) error {
	root, err := describe(caPEM)
	if err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	switch err := a.loadLocked(); {
	case errors.Is(err, fs.ErrNotExist):
		return a.useLocked(&ca{slices.Clone(caPEM), root})
	case err == nil && a.ca.root.ID != root.ID:
		return fmt.Errorf("%s has the key of another CA: move that file away", a.file)
	default:
		return err
	}
}

// parseReceived parses a CA that another server has sent. Its certificate must have this ID.
func parseReceived(id string, caPEM []byte) (*ca, error) {
	root, err := describe(caPEM)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	if root.ID != id {
		return nil, fmt.Errorf("authority: another server sent CA %s instead of %s", root.ID, id)
	}
	return &ca{slices.Clone(caPEM), root}, nil
}

// useLocked stores c as the current CA.
func (a *Authority) useLocked(c *ca) error {
	if err := a.storeLocked(c); err != nil {
		return fmt.Errorf("authority: %w", err)
	}
	a.discardInheritedLocked()
	return nil
}

// loadLocked reads the current CA from the file, unless it is in memory already. The error is fs.ErrNotExist if there is no CA.
func (a *Authority) loadLocked() (err error) {
	switch {
	case a.ca != nil: // loaded already
	case a.file == "":
		err = fs.ErrNotExist
	default:
		a.ca, err = load(a.file)
	}
	return err
}

func load(file string) (*ca, error) {
	caPEM, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	root, err := describe(caPEM)
	if err != nil {
		return nil, fmt.Errorf("%s: %w; put an intact copy in its place, or remove it so that another server sends its copy",
			file, err)
	}
	return &ca{caPEM, root}, nil
}

func (a *Authority) createLocked() error {
	c, err := a.firstCA()
	if err != nil {
		return err
	}
	return a.storeLocked(c)
}

// newCA makes a CA for a cluster, and returns its certificate and private key. An empty clusterID means a random one. nameSuffix is
// appended to the CA's name. key is the private key in PEM, or nil for a new one.
func (a *Authority) newCA(clusterID, nameSuffix string, key []byte) ([]byte, error) {
	if clusterID == "" {
		clusterID = uuid.NewV4().String()
	}
	p, err := tlsutil.CreateCA(tlsutil.CARequest{
		Domain: trustDomainSuffix, CommonName: namePrefix + clusterID + nameSuffix, Days: a.options.days(), ClusterID: clusterID,
		Key: key, KeyType: a.options.KeyType, KeyBits: a.options.KeyBits,
	})
	if err != nil {
		return nil, err
	}
	return slices.Concat(p.Cert, p.Key), nil
}

// storeLocked makes c the current CA, if it can be stored.
func (a *Authority) storeLocked(c *ca) error {
	if a.file != "" {
		if err := store(a.file, c.pem); err != nil {
			return err
		}
	}
	a.ca = c
	return nil
}

// describe returns the public facts about a CA: its certificate, and values that are read
// from it.
func describe(ca []byte) (*wire.CARoot, error) {
	cert, err := tlsutil.ParseCA(ca)
	if err != nil {
		return nil, err
	}
	root := &wire.CARoot{
		ID: idOf(cert), Name: cert.Subject.CommonName, SerialNumber: cert.SerialNumber.Uint64() & math.MaxInt64,
		SigningKeyID: colonHex(cert.SubjectKeyId), NotBefore: cert.NotBefore, NotAfter: cert.NotAfter,
		RootCert: certPEM(cert),
		Active:   true,
	}
	root.PrivateKeyType, root.PrivateKeyBits = tlsutil.KeyTypeAndBits(cert)
	certs, err := tlsutil.ParseCertificates(ca)
	if err != nil {
		return nil, err
	}
	// The chain has every certificate that is not self-signed, the CA's own first. So an intermediate CA is a part of its own chain,
	// because peers may trust only the root above it.
	for _, c := range slices.Concat([]*x509.Certificate{cert}, slices.DeleteFunc(certs, cert.Equal)) {
		if !tlsutil.IsSelfSigned(c) {
			root.IntermediateCerts = append(root.IntermediateCerts, certPEM(c))
		}
	}
	if len(cert.URIs) == 1 {
		root.ExternalTrustDomain = strings.TrimSuffix(cert.URIs[0].Host, "."+trustDomainSuffix)
	}
	return root, nil
}

// idOf returns the ID of a CA in the Raft state.
func idOf(ca *x509.Certificate) string {
	sum := sha256.Sum256(ca.Raw)
	return colonHex(sum[:])
}

// Fingerprint returns the fingerprint of a CA, or "" if root is nil or has no certificate. Unlike the ID, it depends only on the CA's key.
func Fingerprint(root *wire.CARoot) string {
	if root == nil {
		return ""
	}
	fingerprint, _ := tlsutil.CAFingerprint([]byte(root.RootCert))
	return fingerprint
}

func certPEM(c *x509.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}))
}

// colonHex formats bytes in the usual form of fingerprints: "1f:a0:...".
func colonHex(b []byte) string { return strings.ReplaceAll(fmt.Sprintf("% x", b), " ", ":") }

// namePrefix starts the name of each CA that a cluster has made for itself.
const namePrefix = "Lictor CA "

// IsGeneratedByLictor reports whether a server of Lictor has generated the CA, judging by its name. Any other CA is from the operator
// or from Consul, and the operator may have issued certificates with it.
func IsGeneratedByLictor(root *wire.CARoot) bool { return strings.HasPrefix(root.Name, namePrefix) }
