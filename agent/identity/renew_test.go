package identity

import (
	"context"
	"crypto/x509"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/identity/enroll"
	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// failingServer counts renewals, all of which fail.
type failingServer struct {
	Server
	err      error
	renewals atomic.Int32
}

func (s *failingServer) RenewSelf([]*x509.Certificate, []byte) (*wire.Membership, error) {
	s.renewals.Add(1)
	return nil, s.err
}

// An eviction waits 90 seconds for the agents. During that time, an agent does not back off, unless the cluster refuses it.
func TestRenewalWhileEvictionWaits(t *testing.T) {
	t.Parallel()
	cfg, lan := startIssuer(t, nil).newMember(t), lonePool(t)
	for failure, insists := range map[error]bool{wire.ErrNoLeader: true, &enroll.RefusedError{Err: wire.ErrRevoked}: false} {
		synctest.Test(t, func(t *testing.T) {
			server := &failingServer{err: failure}
			k := New(Config{Settings: func() *Settings { return cfg }, LAN: lan, Server: server, Log: hclog.NewNullLogger()})
			renew := k.renewCertificate()
			renewalsIn := func(d time.Duration) int32 {
				ctx, cancel := context.WithTimeout(t.Context(), d)
				defer cancel()
				for sleep.For(ctx, time.Second) {
					renew(t.Context())
				}
				return server.renewals.Swap(0)
			}
			k.RenewSoon()
			if n := renewalsIn(90 * time.Second); (n >= 15) != insists {
				t.Errorf("%v: %d attempts while the eviction waits", failure, n)
			}
			renewalsIn(time.Minute)
			if n := renewalsIn(20 * time.Minute); n == 0 || n > 10 {
				t.Errorf("%v: %d attempts afterwards", failure, n)
			}
		})
	}
}

// Renewals spread over the servers, except after an eviction, when only the leader may be able to issue certificates.
func TestLeaderIsAskedFirstAfterARevocation(t *testing.T) {
	t.Parallel()
	router := rpc.NewRouter("dc1", nil, rpc.RouterOptions{})
	router.SetServers("dc1", []rpc.Target{{Name: "s1", Addr: "a"}, {Name: "s2", Addr: "b"}, {Name: "s3", Addr: "c"}})
	inUse, leader := router.Servers("dc1")[0], router.Servers("dc1")[2]
	router.SetLeader(leader.Name)
	for _, row := range []struct {
		revoked []string
		first   rpc.Target
	}{{nil, inUse}, {[]string{"s4"}, leader}, {[]string{leader.Name}, inUse}} {
		k := New(Config{Router: router})
		k.revoked.nodes = row.revoked
		k.revokedSinceRenewal.Store(len(row.revoked) > 0)
		if got := k.issuerAddrs("dc1"); got[0] != row.first.Addr {
			t.Errorf("%v revoked: %v, want %s first", row.revoked, got, row.first.Addr)
		}
	}
}
