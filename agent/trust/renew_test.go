package trust

import (
	"context"
	"crypto/x509"
	"errors"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/enroll"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// failingServer counts renewals, all of which fail.
type failingServer struct {
	Server
	err      error
	renewals atomic.Int32
}

func (s *failingServer) MemberTrust() string { return "" }

func (s *failingServer) RenewSelf([]*x509.Certificate, []byte) (*wire.Membership, error) {
	s.renewals.Add(1)
	return nil, s.err
}

// attendFor runs the agent's loop for a time, without the query for the plan.
func attendFor(t *testing.T, rec *Reconciler, length time.Duration, duties ...*duty) {
	for end := time.Now().Add(length); time.Now().Before(end); {
		pause, err := rec.pass(t.Context(), duties)
		must(t, err)
		time.Sleep(min(pause, time.Until(end)))
	}
}

// An eviction waits 90 seconds for the agents. A server begins at once, and hardly backs off in that time, unless the cluster refuses it.
func TestRenewalWhileEvictionWaits(t *testing.T) {
	t.Parallel()
	cfg, lan, issuedAt := startIssuer(t, nil).newMember(t), lonePool(t), time.Now()
	for failure, insists := range map[error]bool{wire.ErrNoLeader: true, &enroll.RefusedError{Err: wire.ErrRevoked}: false} {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Until(issuedAt))
			server := &failingServer{err: failure}
			rec := New(Config{Settings: func() *Settings { return cfg }, LAN: lan, TLS: clientTLS(t), Server: server, Log: hclog.NewNullLogger()})
			duties := rec.memberDuties()
			renewalsIn := func(d time.Duration) int32 {
				attendFor(t, rec, d, duties...)
				return server.renewals.Swap(0)
			}
			for want, cas := range [][]string{{"old"}, {"new", "old"}} {
				rec.answers.newest.Store(&wire.SecurePlanReply{Roots: cas})
				if n := renewalsIn(time.Millisecond); int(n) != want {
					t.Errorf("%v: %d attempts at once with the CAs %v", failure, n, cas)
				}
			}
			if n := renewalsIn(90 * time.Second); (n >= 15) != insists {
				t.Errorf("%v: %d attempts while the eviction waits", failure, n)
			}
			renewalsIn(time.Minute)
			if n := renewalsIn(20 * time.Minute); n == 0 || n > 15 {
				t.Errorf("%v: %d attempts afterwards", failure, n)
			}
		})
	}
}

// The answers to the query for the plan bring revocations, so those need no renewal: thousands of needless handshakes would hold up an
// eviction. Other CAs cause exactly one, also if they are only in the configuration of the servers.
func TestRenewalsAfterAChangeOfTrust(t *testing.T) {
	t.Parallel()
	issuer, lan := startIssuer(t, nil), lonePool(t)
	for news, want := range map[string]int{"revoked": 0, "newCA": 1, "ca_file": 1, "revoked newCA ca_file": 1} {
		if got := renewalsAfter(t, issuer.newMember(t), lan, news); got != want {
			t.Errorf("%s: %d renewals, want %d", news, got, want)
		}
	}
}

// renewalsAfter tells a client agent the news, all before its slot, and counts its renewals.
func renewalsAfter(t *testing.T, cfg *Settings, lan *gossip.Pool, news string) (renewals int) {
	cfg.CAFile = cfg.Self.CAsFile()
	conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul"}, hclog.NewNullLogger())
	must(t, err)
	revoked := []*wire.Revocation{{Node: "c2", Time: time.Now()}}
	issuedAt := time.Now()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(issuedAt)) // the simulated clock starts before the certificate
		conns := rpcclient.NewPool(rpcclient.PoolConfig{})
		defer conns.Close()
		rec := New(Config{
			Settings: func() *Settings { return cfg }, LAN: lan, TLS: conf, Conns: conns, CloseRefused: func() {},
			Router: rpcroute.New("dc1", conns, rpcroute.Options{}), Log: hclog.NewNullLogger(),
		})
		rec.revoked.applyList(rec, &wire.SecurePlanReply{})
		r := rec.memberRenewal()
		r.cas = []string{"old", ""}
		r.renew = func(context.Context) error { renewals++; return nil }
		renew := &duty{check: r.check, attempt: r.attempt}
		for item := range strings.FieldsSeq(news) {
			switch item {
			case "revoked":
				rec.revoked.applyList(rec, &wire.SecurePlanReply{Revoked: revoked})
			case "newCA":
				rec.answers.newest.Store(&wire.SecurePlanReply{CA: [32]byte{1}, Roots: []string{"new", "old"}})
			case "ca_file":
				rec.answers.newest.Store(&wire.SecurePlanReply{Roots: []string{"old"}, ConfiguredCAs: "new"})
			}
			attendFor(t, rec, time.Millisecond, renew)
		}
		attendFor(t, rec, checkEvery, renew)
	})
	return renewals
}

// A certificate from a time when the clock was ahead is replaced at once.
func TestRenewalAfterTheClockWasSetBack(t *testing.T) {
	t.Parallel()
	cfg, lan, issuedAt := startIssuer(t, nil).newMember(t), lonePool(t), time.Now()
	cfg.RetryJoin = Addresses{} // there is no other server to ask
	for setBack, want := range map[time.Duration]int32{0: 0, tlsutil.Backdate / 2: 0, 96 * time.Hour: 1} {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Until(issuedAt) - setBack)
			server := &failingServer{err: wire.ErrNoLeader}
			router := rpcroute.New("dc1", nil, rpcroute.Options{})
			rec := New(Config{Settings: func() *Settings { return cfg }, LAN: lan, Router: router, Server: server, Log: hclog.NewNullLogger()})
			attendFor(t, rec, time.Millisecond, rec.memberDuties()...)
			if got := server.renewals.Load(); got != want {
				t.Errorf("set back by %s: %d renewals, want %d", setBack, got, want)
			}
		})
	}
}

// An agent that starts at a new address does not wait for the age of its certificate. Behind NAT, the servers leave the address out, so
// it asks only once.
func TestRenewalAtANewAddress(t *testing.T) {
	t.Parallel()
	issuer, lan := startIssuer(t, nil), lonePool(t)
	for addr, want := range map[string]int{"127.0.0.1": 0, "127.0.0.2": 0, "10.0.0.9": 1, "fd00::9": 1} {
		cfg := issuer.newMember(t)
		cfg.Self.Addr = netip.MustParseAddr(addr)
		if got := renewalsAfter(t, cfg, lan, ""); got != want {
			t.Errorf("at %s: %d renewals, want %d", addr, got, want)
		}
	}
}

// A renewal that keeps failing is reported long before the certificate expires, and until an attempt succeeds.
func TestOverdueRenewal(t *testing.T) {
	t.Parallel()
	const month = 720 * time.Hour
	member := startIssuer(t, nil).newMember(t)
	for name, row := range map[string]struct {
		isMember, usesAutoEncrypt bool
		lifetime, overdueAfter    time.Duration
		isReported                bool
	}{
		"a member":                          {true, false, month, 48 * time.Hour, true},
		"a short certificate_ttl":           {true, false, 3 * time.Hour, 2 * time.Hour, true},
		"auto_encrypt":                      {false, true, 72 * time.Hour, 48 * time.Hour, true},
		"auto_encrypt, which a member left": {true, true, 72 * time.Hour, 48 * time.Hour, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg := *member
			cfg.Enrolled = row.isMember
			rec := New(Config{Settings: func() *Settings { return &cfg }, Server: &failingServer{}, Log: hclog.NewNullLogger()})
			issuedAt, failure := time.Now(), error(wire.ErrNoLeader)
			r := &renewal{rec: rec, overdue: &rec.overdue.member, inUse: func() bool { return true }}
			if row.usesAutoEncrypt {
				r.overdue = &rec.overdue.autoEncrypt
			}
			r.validity = func() (_, _ time.Time) { return issuedAt, issuedAt.Add(row.lifetime) }
			r.renew = func(context.Context) error {
				if failure == nil {
					issuedAt = time.Now()
				}
				return failure
			}
			reportAfter := func(d time.Duration) error {
				time.Sleep(d)
				if r.check() == nil {
					t.Errorf("%s: no renewal is due after %s", name, time.Since(issuedAt))
				}
				r.attempt(t.Context())
				return rec.OverdueRenewal()
			}
			r.check()
			if err := reportAfter(row.overdueAfter - time.Minute); err != nil {
				t.Errorf("%s: reported too early: %v", name, err)
			}
			if err := reportAfter(2 * time.Minute); errors.Is(err, wire.ErrNoLeader) != row.isReported {
				t.Errorf("%s: got %v, want a report: %t", name, err, row.isReported)
			}
			failure = nil
			if err := reportAfter(0); err != nil {
				t.Errorf("%s: after the renewal: %v", name, err)
			}
		})
	}
}

// By a clock that is days ahead, each new certificate is overdue already. The agent still renews no more often than the others.
func TestRenewalWithAClockThatIsAhead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		rec := New(Config{Settings: func() *Settings { return &Settings{} }, Log: hclog.NewNullLogger()})
		issuedAt := time.Now().Add(-96 * time.Hour)
		r := &renewal{rec: rec, overdue: &rec.overdue.member, inUse: func() bool { return true }, renew: func(context.Context) error { return nil }}
		r.validity = func() (_, _ time.Time) { return issuedAt, issuedAt.Add(720 * time.Hour) }
		if r.check() == nil {
			t.Error("the overdue certificate is not renewed at once")
		}
		must(t, r.attempt(t.Context()))
		for _, step := range []struct {
			after time.Duration
			isDue bool
		}{{35 * time.Hour, false}, {9 * time.Hour, true}} {
			time.Sleep(step.after)
			if isDue := r.check() != nil; isDue != step.isDue {
				t.Errorf("after another %s, due is %t", step.after, isDue)
			}
		}
	})
}
