package authority

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Options configure the first CA of a cluster (connect.ca_config). With the zero value, the cluster generates a CA.
type Options struct {
	ClusterID string // "" means a random one
	// Cert and Key are a CA of the operator, in PEM. If there is only Key, the cluster makes a certificate for it.
	Cert, Key []byte
	// KeyType, KeyBits and Lifetime apply to every CA that the cluster generates. See tlsutil.CARequest for KeyType and
	// KeyBits. Lifetime is rounded up to days; 0 means ten years.
	KeyType  string
	KeyBits  int
	Lifetime time.Duration
}

// NewWith is like New, but takes all options.
func NewWith(dataDir string, o Options) *Authority {
	a := New(dataDir, o.ClusterID)
	a.options = o
	if len(o.Cert) > 0 {
		b := slices.Concat(o.Cert, []byte("\n"), o.Key)
		root, err := describe(b)
		a.configuredErr = err
		if err == nil {
			a.configured = &ca{b, root}
		}
	}
	return a
}

// Configured returns the certificate of the CA in Options, or nil if Options has no valid CA.
func (a *Authority) Configured() *wire.CARoot {
	if a.configured == nil {
		return nil
	}
	root := *a.configured.root
	return &root
}

// IsConfigured reports whether root has the certificate of the CA in Options. It compares certificates, because Consul gives
// the same certificate another ID.
func (a *Authority) IsConfigured(root *wire.CARoot) bool {
	certs, err := tlsutil.ParseCertificates([]byte(root.RootCert))
	same := func(c *x509.Certificate) bool { return certPEM(c) == a.configured.root.RootCert }
	return err == nil && a.configured != nil && slices.ContainsFunc(certs, same)
}

// StoreConfigured writes the configured CA (the one in Options) to this server's key file. Operators copy that file for a restore, so
// it must have the key that signs certificates. activeCA signs the cluster's certificates, and replacedCAs are its predecessors.
//
// The file is overwritten only if the configured CA is the active one, and the CA in the file is among replacedCAs. Any other CA in the
// file stays: a starting server replays old states, and the file may have the only key of a later CA.
func (a *Authority) StoreConfigured(activeCA *wire.CARoot, replacedCAs []*wire.CARoot) error {
	if a.configured == nil || a.configured.root.ID != activeCA.ID {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	// If this server has imported the configured CA, Prepare has written that CA to a file of its own, which only needs to be renamed.
	// The error is ignored, because it may be about other prepared files that are damaged.
	if prepared, file, _ := a.findPreparedLocked(activeCA.ID); prepared != nil && a.promoteLocked(prepared, file) == nil {
		return nil
	}
	if err := a.loadLocked(); err != nil {
		return err
	}
	if a.ca.root.ID == activeCA.ID {
		return nil
	}
	if !slices.ContainsFunc(replacedCAs, func(r *wire.CARoot) bool { return r.ID == a.ca.root.ID }) {
		return nil
	}
	return a.useLocked(a.configured)
}

// First is like LoadOrCreate, for the CA with which a cluster begins. That CA must pass a trial. One from the configuration passes it before
// it is stored, so that a corrected configuration can replace it.
func (a *Authority) First(t Trial) (*wire.CARoot, error) {
	if _, err := a.Current(); errors.Is(err, ErrNoKey) && a.configured != nil {
		if err := t.Admit(a.configured.pem); err != nil {
			return nil, fmt.Errorf("connect.ca_config: %w", err)
		}
	}
	root, err := a.LoadOrCreate()
	if err != nil {
		return nil, err
	}
	return root, a.Try(root, t)
}

// firstCA returns the first CA of a cluster. If the operator has configured an unusable CA, firstCA does not generate a
// substitute: programs would refuse the substitute's certificates, and a corrected configuration would not replace it.
func (a *Authority) firstCA() (*ca, error) {
	if a.configuredErr != nil {
		return nil, fmt.Errorf("connect.ca_config: %w", a.configuredErr)
	}
	if a.configured != nil {
		return a.configured, nil
	}
	b, err := a.newCA(a.options.ClusterID, "", a.options.Key)
	if err != nil {
		return nil, err
	}
	root, err := describe(b)
	return &ca{b, root}, err
}

// HasExpired reports whether a CA has expired. root may be nil.
func HasExpired(root *wire.CARoot) bool { return root != nil && CheckExpiry(root.NotAfter) != nil }

// CheckExpiry returns an error with the way back if the cluster's CA, which is valid until notAfter, has expired. The zero time means that
// the date is not known.
func CheckExpiry(notAfter time.Time) error {
	now := time.Now()
	if notAfter.IsZero() || !now.After(notAfter) {
		return nil
	}
	return fmt.Errorf("the cluster's CA expired at %s (now %s), and can sign nothing. To give the servers a new CA and keep the data, "+
		"follow guides/expired-ca.md in the manual", notAfter.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
}

// days returns how long a new CA is valid.
func (o Options) days() int {
	const day = 24 * time.Hour
	if o.Lifetime <= 0 {
		return validDays
	}
	return int((o.Lifetime-1)/day) + 1
}
