package trust_test

import (
	"crypto/x509"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A month passes. A server and a client renew their certificates in time, and a machine that was
// off for a week comes back. One that was off for too long must join again.
func TestAMonthPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := authority.New("", "")
		root, err := own.LoadOrCreate()
		if err != nil {
			t.Fatal(err)
		}
		issue := func(kind tlsutil.Role, node string) (newcomer, string) {
			n := newNewcomer(t)
			pub, err := tlsutil.RequestedKey(n.request)
			if err != nil {
				t.Fatal(err)
			}
			cert, err := own.Issue(root, pub, authority.Member{Role: kind, Datacenter: "dc1", Domain: "consul", Node: node}, 72*time.Hour)
			if err != nil {
				t.Fatal(err)
			}
			return n, string(cert)
		}
		settings := func(n newcomer, cert string) tlsutil.Config {
			return tlsutil.Config{Datacenter: "dc1", Domain: "consul", Server: true, InternalRPC: tlsutil.Stanza{
				CAPEM: []byte(root.RootCert), CertPEM: []byte(cert), KeyPEM: n.key, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true,
			}}
		}
		serverKey, serverCert := issue(tlsutil.RoleServer, "s1")
		tls, err := tlsutil.New(settings(serverKey, serverCert), nil)
		if err != nil {
			t.Fatal(err)
		}
		c := &servertest.Cluster{}
		raft := servertest.NewFakeRaft(t, c, "a")
		c.Lead(raft)
		if _, err := raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{root}}); err != nil {
			t.Fatal(err)
		}
		pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: tls})
		defer pool.Close()
		e := servertest.New(raft, rpcroute.New("dc1", pool, rpcroute.Options{}), tls,
			servertest.Options{Datacenter: "dc1", Authority: own, Log: hclog.NewNullLogger()})
		// There is no network here. For a key with a row, RenewSelf does the same as Authority.Renew.
		issuer := e.Trust.Certificates
		renew := func(n newcomer, cert string) string {
			m, err := issuer.RenewSelf([]*x509.Certificate{parse(t, cert)}, n.request)
			must(t, err)
			return m.Certificate
		}
		admit := func(node string) (newcomer, string) {
			n, cert := issue(tlsutil.RoleClient, node)
			_, hash, err := certificates.KeyAndHash(n.request)
			must(t, err)
			must(t, issuer.Admit(t.Context(), hash, issuer.NewMember(node, tlsutil.RoleClient), ""))
			return n, cert
		}
		hasRow := func(cert string) bool { return raft.FSM.State().RosterRow(tlsutil.KeyIDOf(parse(t, cert))) != nil }
		raft.See(member("c1", "10.0.0.1"))
		defer background(t, issuer.AgeRows)()

		clientKey, client := admit("c1")
		awayKey, away := admit("c2")
		renewals, begin := 0, time.Now()
		for time.Since(begin) < 30*24*time.Hour {
			now := parse(t, client)
			time.Sleep(time.Until(enroll.RenewAt(now.NotBefore, now.NotAfter, time.Now(), 0.5)))
			for _, cert := range []string{client, serverCert} {
				if left := time.Until(parse(t, cert).NotAfter); renewals > 0 && left < 28*day {
					t.Fatalf("after %s, a certificate is valid for %s", time.Since(begin), left)
				}
			}
			serverCert, client = renew(serverKey, serverCert), renew(clientKey, client)
			must(t, tls.Update(settings(serverKey, serverCert)))
			if renewals++; renewals == 6 { // after more than a week
				away = renew(awayKey, away)
			}
		}
		if renewals < 15 || renewals > 25 {
			t.Errorf("%d renewals in a month", renewals)
		}
		time.Sleep(time.Until(parse(t, away).NotBefore.Add(33*day + time.Hour)))
		if !hasRow(client) || hasRow(away) {
			t.Errorf("the live client has a row: %t; the one that is off: %t", hasRow(client), hasRow(away))
		}
		_, err = issuer.RenewSelf([]*x509.Certificate{parse(t, away)}, awayKey.request)
		if err == nil || !wire.Error(err.Error()).Is(wire.ErrTooLate) {
			t.Errorf("a machine that was off for too long: %v", err)
		}
	})
}
