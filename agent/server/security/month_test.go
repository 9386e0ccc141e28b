package security_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/identity/authority"
	"lictor/agent/identity/enroll"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A month passes. A server and a client renew their certificates in time, and a machine that was
// off for a week comes back. One that was off for too long must join again.
func TestAMonthPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own := authority.New("", "")
		root, err := own.Root()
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
		pool := rpc.NewPool(rpc.PoolConfig{TLS: tls})
		defer pool.Close()
		e := servertest.New(raft, rpc.NewRouter("dc1", pool, rpc.RouterOptions{}), tls, servertest.Options{Datacenter: "dc1", Authority: own, Log: hclog.NewNullLogger()})
		renew := func(cert string) (newcomer, string, error) {
			n := newNewcomer(t)
			certs, err := tlsutil.ParseCertificates([]byte(cert))
			if err != nil {
				t.Fatal(err)
			}
			m, err := e.Security.Certificates.RenewSelf(certs, n.request)
			if err != nil {
				return n, "", err
			}
			return n, m.Certificate, nil
		}

		_, client := issue(tlsutil.RoleClient, "c1")
		_, away := issue(tlsutil.RoleClient, "c2")
		renewals, begin := 0, time.Now()
		for time.Since(begin) < 30*24*time.Hour {
			now := parse(t, client)
			time.Sleep(time.Until(enroll.RenewAt(now.NotBefore, now.NotAfter, time.Now(), 0.5)))
			for _, cert := range []string{client, serverCert} {
				if left := time.Until(parse(t, cert).NotAfter); left < 24*time.Hour {
					t.Fatalf("after %s, a certificate is valid for %s", time.Since(begin), left)
				}
			}
			if serverKey, serverCert, err = renew(serverCert); err != nil {
				t.Fatal(err)
			}
			if err := tls.Update(settings(serverKey, serverCert)); err != nil {
				t.Fatal(err)
			}
			if _, client, err = renew(client); err != nil {
				t.Fatal(err)
			}
			if renewals++; renewals == 6 { // after more than a week
				if _, away, err = renew(away); err != nil {
					t.Errorf("a machine that was off for %s: %v", time.Since(begin), err)
				}
			}
		}
		if renewals < 15 || renewals > 25 {
			t.Errorf("%d renewals in a month", renewals)
		}
		time.Sleep(20 * 24 * time.Hour)
		if _, _, err := renew(away); err == nil || !wire.Error(err.Error()).Is(wire.ErrTooLate) {
			t.Errorf("a machine that was off for too long: %v", err)
		}
	})
}
