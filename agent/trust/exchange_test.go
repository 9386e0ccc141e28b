package trust

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/enroll"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// restrictedCA returns a new CA with these extended key usages.
func restrictedCA(t *testing.T, usages ...x509.ExtKeyUsage) *tlsutil.Pair {
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	must(t, err)
	cert, err := tlsutil.ParseCA(slices.Concat(ca.Cert, ca.Key))
	must(t, err)
	key, err := tlsutil.ParseKey(ca.Key)
	must(t, err)
	cert.ExtKeyUsage = usages
	der, err := x509.CreateCertificate(rand.Reader, cert, cert, key.Public(), key)
	must(t, err)
	return &tlsutil.Pair{Cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), Key: ca.Key}
}

// answerFrom returns the answer of servers that sign with ca, and trust others too, to a certificate request.
func answerFrom(t *testing.T, ca *tlsutil.Pair, others []byte, role tlsutil.Role, request []byte) *wire.Membership {
	pub, err := tlsutil.RequestedKey(request)
	must(t, err)
	cert, err := tlsutil.IssueForKey(ca, pub, tlsutil.CertRequest{Kind: role, Datacenter: "dc1", Domain: "consul", Node: "n1", Days: 1})
	must(t, err)
	return &wire.Membership{Datacenter: "dc1", Domain: "consul", Certificate: string(cert), Roots: string(ca.Cert) + string(others)}
}

func adoptFrom(t *testing.T, self enroll.Agent, ca *tlsutil.Pair, role tlsutil.Role) error {
	return self.AdoptVerified(func(req *wire.AdoptRequest, reply *wire.AdoptReply) error {
		reply.Membership = *answerFrom(t, ca, nil, role, req.Request)
		return nil
	}, nil, func([]byte) error { return nil })
}

// An earlier build has activated a restricted CA. An agent takes a certificate from it only if that loses nothing.
func TestAgentKeepsAWorkingCertificate(t *testing.T) {
	t.Parallel()
	good, forServers, forClients := restrictedCA(t), restrictedCA(t, x509.ExtKeyUsageServerAuth), restrictedCA(t, x509.ExtKeyUsageClientAuth)
	newAgent := func(role tlsutil.Role) enroll.Agent {
		return enroll.Agent{DataDir: t.TempDir(), Node: "n1", Server: role == tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul"}
	}
	renews := func(role tlsutil.Role) func(from, to *tlsutil.Pair) bool {
		return func(from, to *tlsutil.Pair) bool {
			self := newAgent(role)
			must(t, adoptFrom(t, self, from, role))
			before, err := os.ReadFile(self.CertFile())
			must(t, err)
			_, err = self.RenewWith(func(_ []*x509.Certificate, request []byte) (*wire.Membership, error) {
				return answerFrom(t, to, from.Cert, role, request), nil
			})
			if after, _ := os.ReadFile(self.CertFile()); slices.Equal(before, after) != (err != nil) {
				t.Errorf("the file does not agree with the error %v", err)
			}
			return err == nil
		}
	}
	autoEncrypts := func(from, to *tlsutil.Pair) bool {
		e := NewAutoEncrypt(nil, func() error { return nil }, nil, hclog.NewNullLogger())
		_, request, err := tlsutil.NewRequest()
		must(t, err)
		for _, ca := range []*tlsutil.Pair{from, to} {
			m := answerFrom(t, ca, from.Cert, tlsutil.RoleClient, request)
			next := &issued{cert: []byte(m.Certificate), issuers: []byte(m.Roots)}
			if err := e.use(&Settings{Self: newAgent(tlsutil.RoleClient)}, next); err != nil || e.issued.Load() != next {
				return false
			}
		}
		return true
	}
	for name, exchanges := range map[string]func(from, to *tlsutil.Pair) bool{
		"a server": renews(tlsutil.RoleServer), "a client": renews(tlsutil.RoleClient), "auto_encrypt": autoEncrypts,
	} {
		if !exchanges(good, restrictedCA(t)) || exchanges(good, forServers) || exchanges(good, forClients) {
			t.Errorf("%s takes a certificate that fails, or refuses one that works", name)
		}
	}
	if !renews(tlsutil.RoleClient)(forClients, forClients) || !autoEncrypts(forClients, forClients) || !autoEncrypts(forServers, good) {
		t.Error("a client refuses a certificate that is no worse than its own")
	}
	for _, role := range []tlsutil.Role{tlsutil.RoleServer, tlsutil.RoleClient} {
		if self := newAgent(role); adoptFrom(t, self, forServers, role) == nil || self.IsMember() {
			t.Errorf("lictor secure has given a %s a certificate with which it cannot call", role)
		}
	}
}

// A client was down when the operator dropped the cross-signatures, and perhaps the old CA too. It renews once, and only then.
func TestRenewalAfterMissedDropOfCrossSignatures(t *testing.T) {
	t.Parallel()
	oldCA, ca, lan := restrictedCA(t), restrictedCA(t), lonePool(t)
	cross, err := tlsutil.CrossSign(oldCA, ca.Cert)
	must(t, err)
	cfg := &Settings{Enrolled: true, Self: enroll.Agent{DataDir: t.TempDir(), Node: "n1", Datacenter: "dc1", Domain: "consul"}}
	cfg.CertFile = cfg.Self.CertFile()
	must(t, cfg.Self.AdoptVerified(func(req *wire.AdoptRequest, reply *wire.AdoptReply) error {
		reply.Membership = *answerFrom(t, ca, nil, tlsutil.RoleClient, req.Request)
		reply.Membership.Certificate += string(cross)
		return nil
	}, nil, func([]byte) error { return nil }))
	files := tlsutil.Stanza{CAFile: cfg.Self.CAsFile(), CertFile: cfg.CertFile, KeyFile: cfg.CertFile}
	conf, err := tlsutil.New(tlsutil.Config{InternalRPC: files, Datacenter: "dc1", Domain: "consul"}, nil)
	must(t, err)
	signer, err := conf.SignerHash()
	must(t, err)
	for _, caFile := range []string{cfg.Self.CAsFile(), "own-ca.pem"} {
		for intermediates, want := range []int{1, 0} {
			cfg.CAFile = caFile
			rec := New(Config{Settings: func() *Settings { return cfg }, LAN: lan, TLS: conf, Log: hclog.NewNullLogger()})
			answer := &wire.SecurePlanReply{CA: signer, Roots: []string{"new"}, Intermediates: intermediates}
			rec.answers.newest.Store(answer)
			r, renewals := rec.memberRenewal(), 0
			r.renew = func(context.Context) error { renewals++; return nil }
			r.validity = func() (_, _ time.Time) { return time.Now().Add(-time.Minute), time.Now().Add(time.Hour) }
			for range 3 {
				if r.check() != nil {
					must(t, r.attempt(t.Context()))
				}
			}
			if sparesRenewal := rec.isFromOnlyCA(answer); renewals != want || sparesRenewal != (want == 0) {
				t.Errorf("%s, %d intermediates: %d renewals, want %d. A drop of the old CA spares it: %t", caFile, intermediates, renewals, want, sparesRenewal)
			}
		}
	}
}
