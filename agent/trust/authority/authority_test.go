package authority_test

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

const clusterID = "11111111-2222-3333-4444-555555555555"

func root(t *testing.T, a *authority.Authority) *wire.CARoot {
	t.Helper()
	r, err := a.LoadOrCreate()
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestCAStaysTheSame(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	a := authority.New(dir, clusterID)
	first := root(t, a)
	if again := root(t, a); !reflect.DeepEqual(again, first) {
		t.Errorf("asked again: %+v, want %+v", again, first)
	}
	if restarted := root(t, authority.New(dir, "")); !reflect.DeepEqual(restarted, first) {
		t.Errorf("after a restart: %+v, want %+v", restarted, first)
	}
	if first.ExternalTrustDomain != clusterID || authority.TrustDomain(clusterID) != clusterID+".consul" {
		t.Errorf("cluster %s", first.ExternalTrustDomain)
	}
	certs, err := tlsutil.ParseCertificates([]byte(first.RootCert))
	if err != nil || len(certs) != 1 || !certs[0].IsCA || !certs[0].NotAfter.Equal(first.NotAfter) || time.Until(first.NotAfter) < 9*365*24*time.Hour {
		t.Errorf("%+v, %v", certs, err)
	}
}

// The private key is in the file and nowhere else.
func TestPrivateKeyStaysInItsFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	r := root(t, authority.New(dir, ""))
	if strings.Contains(r.RootCert, "PRIVATE KEY") {
		t.Error("the cluster is told the private key")
	}
	file := filepath.Join(dir, "authority", "ca-key.pem")
	if b, err := os.ReadFile(file); err != nil || !bytes.Contains(b, []byte("PRIVATE KEY")) {
		t.Errorf("%s: %v", file, err)
	}
	if runtime.GOOS == "windows" {
		return // Windows has no such modes
	}
	for path, want := range map[string]os.FileMode{file: 0o600, filepath.Dir(file): 0o700} {
		if st, err := os.Stat(path); err != nil || st.Mode().Perm() != want {
			t.Errorf("%s: %v, %v, want %o", path, st.Mode(), err, want)
		}
	}
}

func TestCAInMemory(t *testing.T) {
	t.Parallel()
	a := authority.New("", "")
	first := root(t, a)
	if again := root(t, a); again.ID != first.ID {
		t.Error("asked twice, it made two CAs")
	}
	if other := root(t, authority.New("", "")); other.ID == first.ID || other.ExternalTrustDomain == first.ExternalTrustDomain {
		t.Error("two clusters have the same CA")
	}
}

// A damaged file is not replaced: the cluster may trust the CA in it.
func TestDamagedFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	root(t, authority.New(dir, ""))
	file := filepath.Join(dir, "authority", "ca-key.pem")
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, b[:len(b)/2], 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := authority.New(dir, "").LoadOrCreate(); err == nil || !strings.Contains(err.Error(), file) {
		t.Errorf("%v, want an error that names %s", err, file)
	}
}

// A server has the CAs whose keys all servers know, besides its own CA.
func TestSharedCA(t *testing.T) {
	t.Parallel()
	a := authority.New("", clusterID)
	a.SetConsulCALookup(func(id string) string { return map[string]string{"shared": "certificate and key"}[id] })
	if got, err := a.Export("shared"); err != nil || string(got) != "certificate and key" {
		t.Errorf("the shared CA: %q, %v", got, err)
	}
	if got, err := a.Export(root(t, a).ID); err != nil || !bytes.Contains(got, []byte("PRIVATE KEY")) {
		t.Errorf("its own CA has %d bytes: %v", len(got), err)
	}
	if a.Has("unknown") {
		t.Error("it has an unknown CA")
	}
}
