package tlsutil

import (
	"bytes"
	"encoding/pem"
	"slices"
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

// A renewed certificate has the intermediate CAs that lead to the root, whether they were in the CA's file or in the old certificate's.
func TestRenewKeepsTheChain(t *testing.T) {
	t.Parallel()
	root := mustCA(t)
	upper := caFor(t, root, "upper", always)
	lower := caFor(t, upper, "lower", always)
	unrelated := caFor(t, mustCA(t), "unrelated", always)
	for name, row := range map[string]struct {
		caFile   []*Pair // the first one signs
		oldChain []*Pair // what follows the old certificate
		want     []*Pair // what follows the new one
	}{
		"a root":                            {[]*Pair{root}, nil, nil},
		"a root in both files":              {[]*Pair{root}, []*Pair{root}, nil},
		"an intermediate with its root":     {[]*Pair{upper, root}, nil, []*Pair{upper}},
		"an intermediate in both files":     {[]*Pair{upper}, []*Pair{upper}, []*Pair{upper}},
		"an intermediate that peers trust":  {[]*Pair{upper}, nil, []*Pair{upper}},
		"two intermediates in the CA file":  {[]*Pair{lower, upper, root}, []*Pair{lower, upper}, []*Pair{lower, upper}},
		"the upper one only in the old one": {[]*Pair{lower}, []*Pair{lower, upper, root}, []*Pair{lower, upper}},
		"the chain of another CA":           {[]*Pair{lower}, []*Pair{unrelated}, []*Pair{lower}},
	} {
		t.Run(name, func(t *testing.T) {
			signer := &Pair{Cert: certsOf(row.caFile), Key: row.caFile[0].Key}
			old := slices.Concat(mustIssue(t, row.caFile[0], RoleServer, "dc1").Cert, certsOf(row.oldChain))
			renewed, err := Renew(signer, old, 1)
			if err != nil {
				t.Fatal(err)
			}
			_, chain := pem.Decode(renewed)
			if !bytes.Equal(chain, certsOf(row.want)) {
				t.Errorf("the chain is\n%s\nwant\n%s", chain, certsOf(row.want))
			}
		})
	}
}

// certsOf returns the certificates of pairs as the text of one file.
func certsOf(pairs []*Pair) (file []byte) {
	for _, p := range pairs {
		file = append(file, p.Cert...)
	}
	return file
}
