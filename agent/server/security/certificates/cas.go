package certificates

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/agent/server/security/authority"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Errors of the methods that need the cluster's CA.
var (
	// ErrNoAuthority has a fixed text, which clients match.
	ErrNoAuthority = errors.New("Connect must be enabled in order to use this endpoint")
	ErrNoCA        = errors.New("the cluster has no CA yet: try again in a few seconds")
	errNotTrusted  = errors.New("the servers do not trust the cluster's own CA. Give the cluster the CA of your certificates: lictor authority import CA.pem CA-key.pem. " +
		"If you do not have its key, run lictor authority create, add the certificate that it writes to the file in tls.internal_rpc.ca_file of every agent, and reload the agents")
	errPlaintext = errors.New("the servers call each other without TLS, so secrets would cross the network in plaintext: " +
		"run lictor secure, or set tls.internal_rpc.verify_outgoing = true on all servers and reload them")
)

func (iss *Issuer) checkAuthority(*wire.DCSpecificRequest) error {
	if iss.cfg.Authority == nil {
		return ErrNoAuthority
	}
	return nil
}

func caRoots(s *state.Store, ws state.WatchSet, _ *wire.DCSpecificRequest, reply *wire.IndexedCARoots) (idx uint64, _ error) {
	idx, reply.Roots = s.CARoots(ws)
	for _, r := range reply.Roots {
		if r.Active {
			reply.ActiveRootID, reply.TrustDomain = r.ID, authority.TrustDomain(authority.ClusterID(r))
		}
	}
	return idx, nil
}

// ActiveRoot returns the CA that signs new certificates, or nil if there is none yet.
func ActiveRoot(s *state.Store, ws state.WatchSet) *wire.CARoot {
	_, roots := s.CARoots(ws)
	for _, r := range roots {
		if r.Active {
			return r
		}
	}
	return nil
}

// Signer returns the CA that signs new certificates.
func (iss *Issuer) Signer() (*wire.CARoot, error) {
	if iss.cfg.Authority == nil {
		return nil, ErrNoAuthority
	}
	root := ActiveRoot(iss.cfg.State(), nil)
	if root == nil {
		return nil, ErrNoCA
	}
	return root, nil
}

// MemberSigner is like Signer, for certificates of members. It returns an error if the cluster
// would not accept them.
func (iss *Issuer) MemberSigner() (*wire.CARoot, error) {
	root, err := iss.Signer()
	if err != nil {
		return nil, err
	}
	if !iss.cfg.TLS.Trusts(root.Bundle()) {
		return nil, errNotTrusted
	}
	return root, nil
}

// memberCAs returns the CAs that the members of the cluster must trust, in PEM. signer is the CA of
// their own certificate; it is nil for other agents.
func (iss *Issuer) memberCAs(signer *wire.CARoot) ([]byte, error) {
	_, roots := iss.cfg.State().CARoots(nil)
	bundles := [][]byte{iss.cfg.ManualCAs()}
	for _, r := range roots {
		if iss.cfg.TLS.Trusts(r.Bundle()) || signer != nil && r.ID == signer.ID {
			bundles = append(bundles, []byte(r.RootCert))
		}
	}
	return tlsutil.MergeCAs(bundles...)
}

// MemberTrust returns the fingerprint of what a member of the cluster trusts after it has joined or
// renewed its certificate: see authority.Trust. It is "" if the cluster has no CA.
func (iss *Issuer) MemberTrust() string {
	root, err := iss.Signer()
	if err != nil {
		return ""
	}
	cas, err := iss.memberCAs(root)
	if err != nil {
		return ""
	}
	t, err := tlsutil.TrustIn([]byte(root.RootCert), cas)
	if err != nil {
		return ""
	}
	_, revoked := iss.cfg.State().Revocations(nil)
	return authority.Trust(t, revoked)
}

// SharedCA returns the certificate and the private key of a CA, in PEM, if Consul has
// left the key in the state of the cluster.
func SharedCA(s *state.Store, id string) string {
	_, roots := s.CARoots(nil)
	for _, r := range roots {
		if r.ID == id {
			if key := s.SharedCAKey(r); key != "" {
				return r.RootCert + key
			}
		}
	}
	return ""
}

// signerFor returns the CA that signs the certificates of agents with this role. Servers that
// issue certificates to client agents (auto_config, auto_encrypt) accept these agents although
// their ca_file has another CA.
func (iss *Issuer) signerFor(role tlsutil.Role) (*wire.CARoot, error) {
	if root, err := iss.Signer(); err != nil || role == tlsutil.RoleClient && iss.cfg.TLS.AcceptsClients([]byte(root.RootCert)) {
		return root, err
	}
	return iss.MemberSigner()
}

// AcceptsHandMade reports whether certificates that were made by hand are valid here.
func (iss *Issuer) AcceptsHandMade() bool {
	_, roots := iss.cfg.State().CARoots(nil)
	return len(iss.cfg.ManualCAs()) > 0 || slices.ContainsFunc(roots, func(r *wire.CARoot) bool { return !authority.MadeHere(r) })
}

// AwaitCA waits until the cluster has a CA. The leader of a new cluster makes it at once, but an
// operator who has just started the first server may still be faster.
func (iss *Issuer) AwaitCA(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, iss.cfg.Router.HoldTimeout())
	defer cancel()
	state.Await(ctx, iss.cfg.State, func(s *state.Store, ws state.WatchSet) bool {
		return iss.cfg.Authority == nil || ActiveRoot(s, ws) != nil
	})
}

// CertificatesEnd returns when the last certificate that exists now becomes useless. None is
// valid for longer than its CA, and an agent can renew it for some time after that.
func (iss *Issuer) CertificatesEnd() (end time.Time, err error) {
	bundle, err := iss.memberCAs(nil)
	if err != nil {
		return end, err
	}
	cas, err := tlsutil.ParseCertificates(bundle)
	if err != nil {
		return end, fmt.Errorf("the servers have no CA, so there are no certificates to revoke: %w", err)
	}
	for _, ca := range cas {
		if ca.NotAfter.After(end) {
			end = ca.NotAfter
		}
	}
	return end.Add(iss.cfg.RenewExpiredFor).UTC(), nil
}

// RenewableFor returns how long an agent can come back with a certificate after it was issued.
func (iss *Issuer) RenewableFor() time.Duration {
	return iss.cfg.CertificateTTL + iss.cfg.RenewExpiredFor
}

// hashedCA is the certificate of a CA in PEM, with its PublicKeyHash.
type hashedCA struct {
	cert string
	hash [sha256.Size]byte
}

// SignerHash returns the PublicKeyHash of the CA that signs new certificates. It computes the hash once for each CA:
// every agent asks for it with the plan, and parsing the certificate would be most of the work for an answer.
func (iss *Issuer) SignerHash(s *state.Store) (hash [sha256.Size]byte, err error) {
	root := ActiveRoot(s, nil)
	if root == nil {
		return hash, nil // the leader is about to make it
	}
	if known := iss.lastSigner.Load(); known != nil && known.cert == root.RootCert {
		return known.hash, nil
	}
	if hash, err = keyHash(root); err == nil {
		iss.lastSigner.Store(&hashedCA{root.RootCert, hash})
	}
	return hash, err
}

// keyHash returns the PublicKeyHash of a CA.
func keyHash(root *wire.CARoot) (hash [sha256.Size]byte, err error) {
	certs, err := tlsutil.ParseCertificates([]byte(root.RootCert))
	if err != nil {
		return hash, err
	}
	return tlsutil.PublicKeyHash(certs[0].PublicKey)
}
