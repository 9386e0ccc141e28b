package tlsutil

import (
	"cmp"
	"slices"
	"testing"
	"time"
)

func clientPair(t *testing.T, ca *Pair, since time.Time) *Pair {
	t.Helper()
	pair, err := IssueCertificate(ca, CertRequest{Kind: RoleClient, Datacenter: "dc1", Domain: "consul", Days: 1, Since: since})
	if err != nil {
		t.Fatal(err)
	}
	return pair
}

func caPair(t *testing.T) *Pair {
	t.Helper()
	ca, err := CreateCA(CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

// Only a certificate that Lictor has signed is dated later than its start.
func TestMemberSinceOfAnotherCA(t *testing.T) {
	t.Parallel()
	ca := caPair(t)
	for _, since := range []time.Time{{}, time.Now().AddDate(70, 0, 0)} {
		certs, err := ParseCertificates(clientPair(t, ca, since).Cert)
		if err != nil {
			t.Fatal(err)
		}
		cert := certs[0]
		if got, want := MemberSince(cert), cmp.Or(since, cert.NotBefore.Add(Backdate)); !got.Equal(want) {
			t.Errorf("our own: %s, want %s", got, want)
		}
		for _, cert.SubjectKeyId = range [][]byte{nil, cert.SubjectKeyId[:20]} {
			if got := MemberSince(cert); !got.Equal(cert.NotBefore) {
				t.Errorf("with the key ID %x: %s, want %s", cert.SubjectKeyId, got, cert.NotBefore)
			}
		}
	}
}

func TestWhichChangesNeedAnotherDial(t *testing.T) {
	t.Parallel()
	ca := caPair(t)
	own, renewed := clientPair(t, ca, time.Time{}), clientPair(t, ca, time.Time{})
	settingsAfter := func(change func(*Stanza)) Settings {
		stanza := Stanza{CAPEM: ca.Cert, CertPEM: own.Cert, KeyPEM: own.Key, VerifyOutgoing: true}
		change(&stanza)
		conf, err := New(Config{InternalRPC: stanza, Datacenter: "dc1", Domain: "consul"}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return conf.RPC()
	}
	for name, row := range map[string]struct {
		change func(*Stanza)
		same   bool
	}{
		"verify_incoming":        {func(s *Stanza) { s.VerifyIncoming = true }, true},
		"another CA":             {func(s *Stanza) { s.CAPEM = slices.Concat(ca.Cert, caPair(t).Cert) }, true},
		"another certificate":    {func(s *Stanza) { s.CertPEM, s.KeyPEM = renewed.Cert, renewed.Key }, false},
		"verify_outgoing":        {func(s *Stanza) { s.VerifyOutgoing = false }, false},
		"verify_server_hostname": {func(s *Stanza) { s.VerifyServerHostname = true }, false},
	} {
		if got := settingsAfter(func(*Stanza) {}).DialsLike(settingsAfter(row.change)); got != row.same {
			t.Errorf("%s: dials alike: %t", name, got)
		}
	}
}
