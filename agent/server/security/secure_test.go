package security_test

import (
	"testing"

	"lictor/agent/server/security/certificates"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Every agent waits on Secure.Plan. An answer names the present CA, and does not parse its certificate again.
func TestPlanNamesTheCA(t *testing.T) {
	a := startAuthority(t, nil, func() []wire.EncryptionRow { return nil })
	plan := func() wire.SecurePlanReply {
		return servertest.AnswerTo[wire.SecurePlanReply](t, a.leader.Methods, wire.MethodSecurePlan, &wire.SecurePlanRequest{})
	}
	for range 2 {
		pem := []byte(certificates.ActiveRoot(a.leader.Raft.FSM.State(), nil).RootCert)
		certs, err := tlsutil.ParseCertificates(pem)
		if err != nil {
			t.Fatal(err)
		}
		if want, err := tlsutil.PublicKeyHash(certs[0].PublicKey); err != nil || plan().CA != want {
			t.Errorf("the plan names the CA %x, want %x (%v)", plan().CA, want, err)
		}
		parse := testing.AllocsPerRun(100, func() { tlsutil.ParseCertificates(pem) })
		state := a.leader.Raft.FSM.State()
		if got := testing.AllocsPerRun(100, func() { a.leader.Security.Certificates.SignerHash(state) }); got >= parse {
			t.Errorf("the hash takes %.0f allocations, and parsing the certificate takes %.0f", got, parse)
		}
		servertest.AnswerTo[wire.Empty](t, a.leader.Methods, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
	}
}
