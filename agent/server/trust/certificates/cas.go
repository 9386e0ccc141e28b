package certificates

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/agent/server/state"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file reads the cluster's CAs from the state: which CA signs new certificates, and which CAs members must trust.

// Errors of the methods that need the cluster's CA.
var (
	// ErrNoAuthority has a fixed text, which clients match.
	ErrNoAuthority = wire.Error("Connect must be enabled in order to use this endpoint")
	ErrNoCA        = errors.New("the cluster has no CA yet: try again in a few seconds")
	errNotTrusted  = errors.New("the servers do not trust the cluster's own CA. " +
		"Import the CA that signed your certificates: lictor authority import CA.pem CA-key.pem. " +
		"If you do not have its key, run lictor authority create, " +
		"add the certificate that it writes to the file in tls.internal_rpc.ca_file of every agent, and reload the agents")
	errPlaintext = errors.New("the servers call each other without TLS, so secrets would cross the network in plaintext: " +
		"run lictor secure, or set tls.internal_rpc.verify_outgoing = true on all servers and reload them. " +
		"For a -dev agent, set LICTOR_DEV_PLAINTEXT=false")
)

func (iss *Issuer) checkAuthority(*wire.DCSpecificRequest) error {
	if iss.cfg.Authority == nil {
		return ErrNoAuthority
	}
	return nil
}

func (iss *Issuer) caRoots(s *state.Store, ws state.WatchSet, _ *wire.DCSpecificRequest, reply *wire.IndexedCARoots) (idx uint64, _ error) {
	idx, reply.Roots = s.CARoots(ws)
	for _, r := range reply.Roots {
		if r.Active {
			reply.ActiveRootID, reply.TrustDomain = r.ID, authority.TrustDomain(authority.ClusterID(r))
			reply.CrossSignatures, reply.Exposed = CrossSignatures(s, r), iss.IsExposed(r)
		}
	}
	reply.Former = ListedFormerCAs(s)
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

// FormerCAs returns the CAs that the cluster has dropped.
func FormerCAs(s *state.Store) []*state.FormerCA {
	_, roots := s.CARoots(nil)
	return slices.DeleteFunc(s.FormerCAs(), func(former *state.FormerCA) bool {
		return slices.ContainsFunc(roots, func(r *wire.CARoot) bool { return Fingerprint(r) == former.Fingerprint })
	})
}

// ListedFormerCAs returns the former CAs from which services may still have certificates.
func ListedFormerCAs(s *state.Store) (roots []*wire.CARoot) {
	for _, former := range FormerCAs(s) {
		if time.Now().Before(former.ListedUntil) && !authority.HasExpired(former.Root) {
			roots = append(roots, former.Root)
		}
	}
	return roots
}

// CrossSignatures is like authority.CrossSignatures, but returns none for a record of Consul, which only Consul may change.
func CrossSignatures(s *state.Store, root *wire.CARoot) []wire.CrossSignature {
	if root == nil || len(root.IntermediateCerts) == 0 || IsFromConsul(s, root) {
		return nil
	}
	return authority.CrossSignatures(root)
}

// CrossSigners returns the former CAs that have made a cross-signature of the active CA.
func CrossSigners(s *state.Store, ws state.WatchSet) []*state.FormerCA {
	root := ActiveRoot(s, ws)
	if root == nil || len(root.IntermediateCerts) == 0 {
		return nil
	}
	return slices.DeleteFunc(FormerCAs(s), func(former *state.FormerCA) bool { return !authority.HasCrossSigned(former.Root, root) })
}

// CAs returns the fingerprints of the cluster's CAs.
func (iss *Issuer) CAs() (fingerprints []string) {
	_, roots := iss.cfg.State().CARoots(nil)
	for _, r := range roots {
		fingerprints = append(fingerprints, Fingerprint(r))
	}
	return fingerprints
}

// ConfiguredCAs returns the fingerprints of the CAs in this server's own configuration.
func (iss *Issuer) ConfiguredCAs() []string { return roster.Fingerprints(string(iss.cfg.ManualCAs())) }

// Fingerprint is authority.Fingerprint.
func Fingerprint(root *wire.CARoot) string { return authority.Fingerprint(root) }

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

// MemberSigner is like Signer, for certificates of members. It returns an error if this server does not trust the CA, and so would
// refuse those certificates.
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

// memberCAs returns the CAs that members must trust, in PEM. These are the CAs from this server's configuration, the cluster's CAs
// that this server trusts, and signer. signer is the CA that signs the member's certificate, or nil.
func (iss *Issuer) memberCAs(signer *wire.CARoot) ([]byte, error) {
	_, roots := iss.cfg.State().CARoots(nil)
	bundles := [][]byte{iss.cfg.ManualCAs()}
	for _, r := range roots {
		isSigner := signer != nil && r.ID == signer.ID
		if iss.cfg.TLS.Trusts(r.Bundle()) || isSigner {
			bundles = append(bundles, []byte(r.RootCert))
		}
	}
	return tlsutil.MergeCAs(bundles...)
}

// MemberTrust returns the fingerprint of the CAs and revocations that a member has after it has joined or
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

// ConsulCAKeyPair returns the certificate and the private key of the CA with this ID, in PEM, if the key is in the Raft state, which all
// servers share. Otherwise it returns "".
func ConsulCAKeyPair(s *state.Store, id string) string {
	_, roots := s.CARoots(nil)
	for _, r := range roots {
		if r.ID == id {
			return s.SharedCAKey(r)
		}
	}
	return ""
}

// IsFromConsul reports whether root is a record that Consul has made. Lictor's record of the same certificate has another ID.
func IsFromConsul(s *state.Store, root *wire.CARoot) bool {
	_, records := s.ConsulObjects(nil, state.KindCARoot)
	return slices.ContainsFunc(records, func(r *state.ConsulObject) bool { return r.Key == root.ID })
}

// IsExposed reports whether root is the CA that the cluster has kept from Consul, and the operator has not chosen it since, by an import
// or in connect.ca_config. Snapshots from the time of Consul contain its key.
func (iss *Issuer) IsExposed(root *wire.CARoot) bool {
	exposed := iss.cfg.State().ExposedCA()
	return exposed != "" && exposed == Fingerprint(root) && !iss.cfg.Authority.IsConfigured(root)
}

// signerFor returns the CA that signs the certificates of agents with this role. It is like MemberSigner, with one exception. A
// server that issues certificates to client agents (auto_config, auto_encrypt) accepts client agents with a certificate from the
// cluster's CA, even if the server's own ca_file has only another CA.
func (iss *Issuer) signerFor(role tlsutil.Role) (*wire.CARoot, error) {
	root, err := iss.Signer()
	if err != nil {
		return nil, err
	}
	acceptedAsClient := role == tlsutil.RoleClient && iss.cfg.TLS.AcceptsClients([]byte(root.RootCert))
	if acceptedAsClient {
		return root, nil
	}
	return iss.MemberSigner()
}

// AcceptsHandMade reports whether this server may accept certificates that an operator has issued without the cluster, with the key of
// a CA. That is so if the server's configuration names CAs of its own, or if a CA of the cluster was imported or inherited from Consul.
func (iss *Issuer) AcceptsHandMade() bool {
	_, roots := iss.cfg.State().CARoots(nil)
	return len(iss.cfg.ManualCAs()) > 0 || slices.ContainsFunc(roots, func(r *wire.CARoot) bool { return !authority.IsGeneratedByLictor(r) })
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

// LastUsableTime returns the time after which no existing certificate can be used or renewed. No certificate is valid for
// longer than its CA, and an agent can renew an expired certificate for no longer than it may stay away.
func (iss *Issuer) LastUsableTime() (expiry time.Time, err error) {
	bundle, err := iss.memberCAs(nil)
	if err != nil {
		return expiry, err
	}
	cas, err := tlsutil.ParseCertificates(bundle)
	if err != nil {
		return expiry, fmt.Errorf("the servers have no CA, so there are no certificates to revoke: %w", err)
	}
	for _, ca := range cas {
		if ca.NotAfter.After(expiry) {
			expiry = ca.NotAfter
		}
	}
	return expiry.Add(iss.cfg.Lifetimes.Absence()).UTC(), nil
}

// RenewableFor returns for how long after its issue a certificate can be renewed, even if it has expired meanwhile.
func (iss *Issuer) RenewableFor() time.Duration {
	return iss.lifetimes().RenewableFor()
}

// ServicesNeedCAFor returns for how long after its replacement services need a CA among the roots. As in Consul, that is twice the
// lifetime of their certificates.
func (iss *Issuer) ServicesNeedCAFor() time.Duration { return 2 * iss.lifetimes().Leaf() }

// hashedCA is the certificate of a CA in PEM, with its PublicKeyHash.
type hashedCA struct {
	cert string
	hash [sha256.Size]byte
}

// SignerHash returns the PublicKeyHash of the CA that signs new certificates. The hash is in each reply to the RPC Secure.Plan,
// with which every agent watches the datacenter's encryption settings (wire.SecurePlan). Parsing the certificate would be most of
// the work for a reply, so SignerHash computes the hash once for each CA.
func (iss *Issuer) SignerHash(s *state.Store) (hash [sha256.Size]byte, err error) {
	root := ActiveRoot(s, nil)
	if root == nil {
		return hash, nil // the leader is about to create the CA
	}
	if cached := iss.lastSigner.Load(); cached != nil && cached.cert == root.RootCert {
		return cached.hash, nil
	}
	hash, err = keyHash(root)
	if err == nil {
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
