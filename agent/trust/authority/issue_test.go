package authority_test

import (
	"bytes"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// issue returns the certificate for an agent with a new key.
func issue(t *testing.T, a *authority.Authority, ca *wire.CARoot, m authority.Member) *x509.Certificate {
	t.Helper()
	_, request, err := tlsutil.NewRequest()
	if err != nil {
		t.Fatal(err)
	}
	pub, err := tlsutil.RequestedKey(request)
	if err != nil {
		t.Fatal(err)
	}
	b, err := a.Issue(ca, pub, m, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	certs, err := tlsutil.ParseCertificates(b)
	if err != nil || len(certs) != 1 {
		t.Fatal(len(certs), err)
	}
	return certs[0]
}

// Every node name is in the URI, so that a renewal finds it again. Only a name that fits is
// also a part of a DNS name.
func TestIssuedNames(t *testing.T) {
	t.Parallel()
	a := authority.New("", clusterID)
	ca := root(t, a)
	for _, row := range []struct {
		role           tlsutil.Role
		node, dns, uri string
	}{
		{tlsutil.RoleClient, "Web-1", "web-1.client.dc1.consul", "/agent/client/dc/dc1/id/Web-1"},
		{tlsutil.RoleServer, "a.example", "a.example.server.dc1.consul", "/agent/server/dc/dc1/id/a.example"},
		{tlsutil.RoleClient, "a=b%2f..", "", "/agent/client/dc/dc1/id/a=b%252f.."},
		{tlsutil.RoleClient, "*", "", "/agent/client/dc/dc1/id/%2A"},
		{tlsutil.RoleClient, "wor\u212a", "", "/agent/client/dc/dc1/id/wor%E2%84%AA"}, // its lower case is "work"
		{tlsutil.RoleClient, "x/dc/dc1/id/y", "", "/agent/client/dc/dc1/id/x%2Fdc%2Fdc1%2Fid%2Fy"},
	} {
		cert := issue(t, a, ca, authority.Member{Role: row.role, Datacenter: "dc1", Domain: "consul", Node: row.node})
		want := []string{row.role.String() + ".dc1.consul", "localhost"}
		if row.dns != "" {
			want = append([]string{row.dns}, want...)
		}
		if !slices.Equal(cert.DNSNames, want) || cert.IsCA {
			t.Errorf("%q: names %q, want %q; CA %t", row.node, cert.DNSNames, want, cert.IsCA)
		}
		if len(cert.URIs) != 1 || cert.URIs[0].String() != "spiffe://"+clusterID+".consul"+row.uri {
			t.Errorf("%q: %v, want %s", row.node, cert.URIs, row.uri)
		}
		if got := authority.NodeName(cert, row.role, "dc1", "consul"); got != row.node {
			t.Errorf("%q: read as %q", row.node, got)
		}
		if got := authority.NodeName(cert, row.role, "dc2", "consul"); got != "" {
			t.Errorf("%q: the node has the name %q in another datacenter", row.node, got)
		}
	}
	byHand := &x509.Certificate{DNSNames: []string{"client.dc1.consul", "Web.client.dc1.consul"}}
	if got := authority.NodeName(byHand, tlsutil.RoleClient, "dc1", "consul"); got != "web" {
		t.Errorf("a certificate that was made by hand: %q", got)
	}
	if got := authority.IssuedName(byHand, tlsutil.RoleClient, "dc1", "consul"); got != "" {
		t.Errorf("a certificate that was made by hand counts as issued to %q", got)
	}
}

// A server takes over the CA of the cluster, and no other.
func TestAdopt(t *testing.T) {
	t.Parallel()
	first, other := authority.New("", ""), authority.New("", "")
	ca, otherCA := root(t, first), root(t, other)
	key, err := first.Export(ca.ID)
	if err != nil {
		t.Fatal(err)
	}
	if b, err := first.Export(otherCA.ID); !errors.Is(err, authority.ErrNoKey) || b != nil {
		t.Errorf("exported another CA than asked: %v", err)
	}
	otherKey, err := other.Export(otherCA.ID)
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	second := authority.New(dir, "")
	if _, err := second.Export(ca.ID); !errors.Is(err, authority.ErrNoKey) || second.Has(ca.ID) {
		t.Errorf("a server without a key: %v", err)
	}
	mixed := append([]byte(ca.RootCert), otherKey[bytes.Index(otherKey, []byte("-----BEGIN EC")):]...)
	for name, b := range map[string][]byte{"another CA": otherKey, "no key": []byte(ca.RootCert), "a key that does not fit": mixed, "nothing": nil} {
		if err := second.Adopt(ca.ID, b); err == nil || second.Has(ca.ID) || second.Has(otherCA.ID) {
			t.Errorf("%s was adopted: %v", name, err)
		}
	}
	file := filepath.Join(dir, "authority", "ca-key.pem")
	if _, err := os.Stat(file); !os.IsNotExist(err) {
		t.Errorf("a refused CA has left a file: %v", err)
	}
	// It replaces what is left of a damaged file.
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, key[:100], 0o600); err != nil {
		t.Fatal(err)
	}
	if err := second.Adopt(ca.ID, key); err != nil {
		t.Fatal(err)
	}
	if restarted := authority.New(dir, ""); !restarted.Has(ca.ID) {
		t.Error("the key is gone after a restart")
	}
	if st, err := os.Stat(file); err != nil || runtime.GOOS != "windows" && st.Mode().Perm()&0o077 != 0 {
		t.Errorf("%v, %v", st.Mode(), err)
	}
	issue(t, second, ca, authority.Member{Role: tlsutil.RoleClient, Datacenter: "dc1", Domain: "consul", Node: "web"})
}
