package tlsutil

import (
	"strings"
	"testing"
)

// DNS names have no case, and people write capital letters into the keys domain and datacenter.
func TestIssueWithCapitalLetters(t *testing.T) {
	t.Parallel()
	ca, err := CreateCA(CARequest{Domain: "Corp.Example", Days: 1, NameConstraint: true})
	if err != nil {
		t.Fatal(err)
	}
	for _, role := range []Role{RoleServer, RoleClient, RoleCLI} {
		cert, err := IssueCertificate(ca, CertRequest{Kind: role, Datacenter: "DC1", Domain: "Corp.Example", Days: 1})
		if err != nil {
			t.Fatal(err)
		}
		if got, want := leafOf(t, cert).DNSNames[0], role.String()+".dc1.corp.example"; got != want {
			t.Errorf("the name is %s, want %s", got, want)
		}
	}
	const kelvinSign = "\u212a" // its lower case is k
	if _, err := IssueCertificate(ca, CertRequest{Kind: RoleClient, Datacenter: kelvinSign, Domain: "Corp.Example", Days: 1}); err == nil {
		t.Error("a letter outside ASCII is accepted")
	}
}

func TestRenewRefusesCAs(t *testing.T) {
	t.Parallel()
	root := mustCA(t)
	intermediate := caFor(t, root, "intermediate", always)
	for name, ca := range map[string]*Pair{"root": root, "intermediate": intermediate} {
		if _, err := Renew(root, ca.Cert, 1); err == nil || !strings.Contains(err.Error(), "tls ca create") {
			t.Errorf("%s: %v, want the advice to create a CA", name, err)
		}
	}
	chain := append(mustIssue(t, root, RoleServer, "dc1").Cert, root.Cert...)
	if _, err := Renew(root, chain, 1); err != nil {
		t.Errorf("a server's certificate, followed by its CA: %v", err)
	}
}
