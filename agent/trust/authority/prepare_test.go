package authority_test

import (
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

func TestPrepare(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	a := authority.New(dir, clusterID)
	before := root(t, a)
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	other, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	for what, b := range map[string][]byte{
		"without its key":      ca.Cert,
		"without certificate":  ca.Key,
		"with another key":     slices.Concat(ca.Cert, other.Key),
		"that is no CA":        slices.Concat(leaf.Cert, leaf.Key),
		"that is half written": slices.Concat(ca.Cert, ca.Key[:len(ca.Key)/2]),
		"that is empty":        nil,
	} {
		_, err := a.Prepare(b, nil)
		if err == nil || strings.Contains(err.Error(), "PRIVATE") {
			t.Errorf("a CA %s: %v", what, err)
		}
		if got := root(t, authority.New(dir, "")); got.ID != before.ID {
			t.Errorf("a CA %s has replaced the old one", what)
		}
	}

	prepared, err := a.Prepare(slices.Concat(ca.Cert, ca.Key), nil)
	if err != nil {
		t.Fatal(err)
	}
	if prepared.RootCert != string(ca.Cert) || time.Until(prepared.NotAfter) > 49*time.Hour {
		t.Errorf("prepared %+v", prepared)
	}
	// Both keys outlive a restart, until the new one is needed.
	for _, id := range []string{before.ID, before.ID, prepared.ID, prepared.ID} {
		if authority.New(dir, "").MakeCurrent(id) != nil {
			t.Errorf("the key of %s is lost", id)
		}
	}
	if authority.New(dir, "").Has(before.ID) {
		t.Error("the key of the old CA is still there")
	}
}

// A leader prepares a second CA while Raft still works on the first one, for example because its duties begin again. The
// cluster may get the first, or both, one after the other.
func TestPrepareTwice(t *testing.T) {
	t.Parallel()
	for _, dir := range []string{"", t.TempDir()} {
		a := authority.New(dir, clusterID)
		present := root(t, a)
		first, err := a.PrepareSuccessor(present)
		if err != nil {
			t.Fatal(err)
		}
		second, err := a.PrepareUnsigned(present)
		if err != nil {
			t.Fatal(err)
		}
		if dir != "" {
			a = authority.New(dir, "") // after a restart
		}
		for i, r := range []*wire.CARoot{present, first, second} {
			if a.MakeCurrent(r.ID) != nil {
				t.Errorf("in %q, the key of CA %d is lost", dir, i)
			}
		}
	}
}

// Keys of CAs that the cluster has not taken do not pile up. One that an earlier build has prepared is found.
func TestPreparedFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	a := authority.New(dir, clusterID)
	present := root(t, a)
	prepare := func() (*wire.CARoot, string) {
		r, err := a.PrepareUnsigned(present)
		files, _ := filepath.Glob(filepath.Join(dir, "authority", "*.next*"))
		if err != nil || len(files) != 1 {
			t.Fatalf("%q, %v", files, err)
		}
		return r, files[0]
	}
	_, file := prepare()
	if err := os.Chtimes(file, time.Time{}, time.Now().Add(-2*time.Hour)); err != nil {
		t.Fatal(err)
	}
	last, file := prepare()
	if err := os.Rename(file, filepath.Join(dir, "authority", "ca-key.pem.next")); err != nil {
		t.Fatal(err)
	}
	if authority.New(dir, "").MakeCurrent(last.ID) != nil {
		t.Error("the key is lost")
	}
}

// An operator may import a CA again, for example if the answer was lost. Agents that know only the
// CA before it still accept its certificates.
func TestPrepareAgain(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	a := authority.New(dir, clusterID)
	before := root(t, a)
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	first, err := a.Prepare(slices.Concat(ca.Cert, ca.Key), before)
	if err != nil || a.MakeCurrent(first.ID) != nil {
		t.Fatal(first, err)
	}
	again, err := a.Prepare(slices.Concat(ca.Cert, ca.Key), first)
	if err != nil || !slices.Equal(again.IntermediateCerts, first.IntermediateCerts) {
		t.Errorf("the old CA has not signed the new one any more: %v", err)
	}
	if files := authority.KeyFiles(dir); len(files) != 1 {
		t.Errorf("the key is in %q, want one file", files)
	}
}

// Agents that know only the old CA accept a certificate from the next one, and from the one
// after that.
func TestOldCASignsTheNext(t *testing.T) {
	t.Parallel()
	a := authority.New(t.TempDir(), clusterID)
	first := root(t, a)
	present := first
	for range 2 {
		next, err := a.PrepareSuccessor(present)
		if err != nil {
			t.Fatal(err)
		}
		if next.ExternalTrustDomain != clusterID || next.Name == present.Name && next.ID == present.ID {
			t.Errorf("the next CA is %+v", next)
		}
		_, request, err := tlsutil.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		pub, err := tlsutil.RequestedKey(request)
		if err != nil {
			t.Fatal(err)
		}
		chain, err := a.Issue(next, pub, authority.Member{Role: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Node: "n1"}, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		certs, err := tlsutil.ParseCertificates(chain)
		if err != nil {
			t.Fatal(err)
		}
		for _, known := range []*wire.CARoot{first, present, next} {
			roots, between := x509.NewCertPool(), x509.NewCertPool()
			roots.AppendCertsFromPEM([]byte(known.RootCert))
			for _, c := range certs[1:] {
				between.AddCert(c)
			}
			if _, err := certs[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: between}); err != nil {
				t.Errorf("an agent that knows %s: %v", known.Name, err)
			}
		}
		present = next
	}
	strict, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.Prepare(slices.Concat(strict.Cert, strict.Key), first); !errors.Is(err, authority.ErrNoKey) {
		t.Errorf("signed with a key that is gone: %v", err)
	}
}
