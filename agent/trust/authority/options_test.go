package authority_test

import (
	"crypto/x509"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

func operatorsCA(t *testing.T, keyType string, bits int) *tlsutil.Pair {
	t.Helper()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2, KeyType: keyType, KeyBits: bits})
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

// A cluster signs with the CA that its options describe. Programs that trust only the operator's root accept the certificates.
func TestOptions(t *testing.T) {
	t.Parallel()
	ec, rsa, p384 := operatorsCA(t, "", 0), operatorsCA(t, "rsa", 0), operatorsCA(t, "ec", 384)
	below, err := tlsutil.CrossSign(ec, p384.Cert)
	if err != nil {
		t.Fatal(err)
	}
	for name, row := range map[string]struct {
		options authority.Options
		trusted []byte // nil means the CA that the cluster shows
		keyType string
		bits    int
	}{
		"a root":                     {authority.Options{Cert: ec.Cert, Key: ec.Key}, ec.Cert, "ec", 256},
		"a root with an RSA key":     {authority.Options{Cert: rsa.Cert, Key: rsa.Key}, rsa.Cert, "rsa", 2048},
		"an intermediate":            {authority.Options{Cert: below, Key: p384.Key}, ec.Cert, "ec", 384},
		"an intermediate after root": {authority.Options{Cert: slices.Concat(ec.Cert, below), Key: p384.Key}, ec.Cert, "ec", 384},
		"only a key":                 {authority.Options{Key: rsa.Key}, nil, "rsa", 2048},
		"a type of key":              {authority.Options{KeyType: "ec", KeyBits: 521, Lifetime: 36 * time.Hour}, nil, "ec", 521},
	} {
		row.options.ClusterID = "id"
		a := authority.NewWith(t.TempDir(), row.options)
		root, err := a.LoadOrCreate()
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if root.PrivateKeyType != row.keyType || root.PrivateKeyBits != row.bits || authority.ClusterID(root) != "id" {
			t.Errorf("%s: %+v", name, root)
		}
		if strings.Contains(string(root.Bundle()), "PRIVATE") {
			t.Errorf("%s: the private key would go into Raft", name)
		}
		if row.options.Lifetime > 0 && time.Until(root.NotAfter) > 50*time.Hour {
			t.Errorf("%s: valid until %s", name, root.NotAfter)
		}
		if row.trusted == nil {
			row.trusted = []byte(root.RootCert)
		}
		key, _ := tlsutil.ParseKey(ec.Key)
		issued, err := a.Issue(root, key.Public(), authority.Member{Role: tlsutil.RoleClient, Datacenter: "dc1", Domain: "consul"}, time.Hour)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		chain, _ := tlsutil.ParseCertificates(issued)
		roots, _ := tlsutil.ParseCertificates(row.trusted)
		if _, err := chain[0].Verify(x509.VerifyOptions{Roots: tlsutil.Pool(roots...), Intermediates: tlsutil.Pool(chain[1:]...)}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The cluster makes no CA of its own in the place of one that it cannot use.
func TestUnusableOptions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		expired := operatorsCA(t, "", 0)
		time.Sleep(72 * time.Hour)
		ca := operatorsCA(t, "", 0)
		leaf, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1})
		if err != nil {
			t.Fatal(err)
		}
		for want, o := range map[string]authority.Options{
			"expired":                 {Cert: expired.Cert, Key: expired.Key},
			"does not match":          {Cert: ca.Cert, Key: expired.Key},
			"no private key":          {Cert: ca.Cert},
			"is not a CA certificate": {Cert: leaf.Cert, Key: leaf.Key},
			"it must be PEM":          {Key: []byte("/etc/ca-key.pem")},
		} {
			trial := authority.Trial{Kinds: authority.ForServices, Datacenter: "dc1", Domain: "consul"}
			if _, err := authority.NewWith("", o).First(trial); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%v, want %q", err, want)
			}
		}
	})
}

// Each server with the CA in its configuration has the key, and keeps it without the configuration. The configuration never
// replaces the key of a later CA.
func TestConfiguredKeyOnOtherServers(t *testing.T) {
	t.Parallel()
	ca, dir := operatorsCA(t, "", 0), t.TempDir()
	o := authority.Options{Cert: ca.Cert, Key: ca.Key}
	a := authority.NewWith(dir, o)
	first := a.Configured()
	if a.MakeCurrent(first.ID) != nil || !authority.New(dir, "").Has(first.ID) {
		t.Fatal("the server does not have the key")
	}
	next, err := a.PrepareSuccessor(first)
	if err != nil || a.MakeCurrent(next.ID) != nil {
		t.Fatal(err)
	}
	restarted := authority.NewWith(dir, o)
	if !restarted.Has(first.ID) || !restarted.Has(next.ID) || !authority.New(dir, "").Has(next.ID) {
		t.Error("the server has lost a key")
	}
}

// After an import of the configured CA, the file that operators copy has its key. An old state does not replace a later key.
func TestStoreConfigured(t *testing.T) {
	t.Parallel()
	ca, dir := operatorsCA(t, "", 0), t.TempDir()
	other, err := authority.New(dir, "").LoadOrCreate()
	if err != nil {
		t.Fatal(err)
	}
	a := authority.NewWith(dir, authority.Options{Cert: ca.Cert, Key: ca.Key})
	own := a.Configured()
	for i, row := range []struct {
		active   *wire.CARoot
		replaced []*wire.CARoot
		want     *wire.CARoot
	}{
		{own, nil, other},
		{other, []*wire.CARoot{own}, other},
		{own, []*wire.CARoot{other}, own},
	} {
		if err := a.StoreConfigured(row.active, row.replaced); err != nil || !authority.New(dir, "").Has(row.want.ID) {
			t.Errorf("state %d: the file has the wrong CA: %v", i, err)
		}
	}
}
