package trust

import (
	"context"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

func revocationOf(node string, at time.Time) *wire.Revocation {
	return &wire.Revocation{Node: node, Time: at, Until: at.Add(24 * time.Hour)}
}

// renewWithList renews the certificate of rec at server, whose answer has these revocations.
func renewWithList(rec *Reconciler, server *issuer, revoked []*wire.Revocation) error {
	_, err := rec.cfg.Settings().Self.RenewWith(func(_ []*x509.Certificate, request []byte) (*wire.Membership, error) {
		m, err := server.issue(nil, request)
		m.Revoked = revoked
		return m, err
	})
	rec.revoked.applyStored(rec)
	return err
}

// A revocation reaches the agents before the statement that covers it. A server that was cut off just before goes on answering for some
// seconds, at the same statement as the agents. No kind of agent may lose the revocation that way, through any call.
func TestLaggingServerTakesNoRevocationAway(t *testing.T) {
	t.Parallel()
	type list = []*wire.Revocation
	now := time.Now()
	web, db := revocationOf("web", now), revocationOf("db", now.Add(-time.Hour))
	for name, row := range map[string]struct {
		has, offered list
		age          time.Duration // of the agent's list
		keeps        bool
	}{
		"the first revocation":                {list{web}, nil, 0, true},
		"a further one":                       {list{db, web}, list{db}, 0, true},
		"a second one for a node":             {list{web}, list{revocationOf("web", now.Add(-time.Hour))}, 0, true},
		"one that has removed an expired one": {list{web}, list{revocationOf("old", now.Add(-48*time.Hour))}, 0, true},
		"the leader's clock is wrong":         {list{db}, nil, 0, true},
		"no server lags for that long":        {list{db, web}, list{db}, time.Hour, false},
		"the own clock was set back":          {list{db, web}, list{db}, -time.Hour, false},
		"a thief has left out his entry":      {list{web}, list{db}, 0, false},
	} {
		for _, kind := range []string{
			"plan", "plan after a restart", "plan without a statement", "plan without a membership",
			"renewal", "renewal after a restart", "renewal without a statement",
		} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				server := startIssuer(t, nil)
				if !strings.Contains(kind, "without") {
					server.statement.Store(statementAfter(t, nil, roster.Facts{Revocations: row.offered}))
				}
				rec := clientOf(t, server)
				cfg := rec.cfg.Settings()
				cfg.Enrolled = !strings.HasSuffix(kind, "membership")
				rec.revoked.applyList(rec, &wire.SecurePlanReply{Revoked: row.has})
				rec.revoked.changedAt = time.Now().Add(-row.age)
				must(t, os.Chtimes(filepath.Join(cfg.Self.DataDir, "authority", "revoked.json"), time.Time{}, rec.revoked.changedAt))
				if strings.HasSuffix(kind, "restart") {
					rec = New(rec.cfg)
				}

				if strings.HasPrefix(kind, "renewal") {
					must(t, renewWithList(rec, server, row.offered))
				} else if asksAgain := rec.revoked.applyList(rec, &wire.SecurePlanReply{Revoked: row.offered}); asksAgain != row.keeps {
					t.Errorf("the agent asks again: %t", asksAgain)
				}
				got, want := rec.revoked.list, row.offered
				if cfg.Enrolled {
					got = StoredRevocations(cfg)
				}
				if row.keeps {
					want = row.has
				}
				if authority.RevocationsID(got) != authority.RevocationsID(want) {
					t.Errorf("the agent has the revocations %q, want %q", authority.RevocationsID(got), authority.RevocationsID(want))
				}
			})
		}
	}
}

// If the servers have lost a revocation for good, the agent soon agrees with them. A blocking query would not return for ten minutes.
func TestRefusedRevocationsAreAskedForAgain(t *testing.T) {
	t.Parallel()
	simulateClient(t, 3, func(t *testing.T, c *simulatedClient) {
		c.revoked.applyList(c.Reconciler, &wire.SecurePlanReply{Revoked: []*wire.Revocation{revocationOf("web", time.Now())}})
		c.cfg.Call = func(ctx context.Context, _ string, args, reply any) error {
			if req := args.(*wire.SecurePlanRequest); req.MinQueryIndex > 0 {
				sleep.For(ctx, req.MaxQueryTime)
			}
			reply.(*wire.SecurePlanReply).Index = 1
			return ctx.Err()
		}
		go c.watchPlan(t.Context())
		for _, wantsRevoked := range []bool{true, false} {
			time.Sleep(45 * time.Second)
			if c.WasRevoked("web") != wantsRevoked {
				t.Errorf("the node is revoked: %t", !wantsRevoked)
			}
		}
	})
}

// After a recovery, the Raft state of a server may lack a revocation. The server would renew again and again if it kept that.
func TestServerFollowsItsOwnRevocations(t *testing.T) {
	t.Parallel()
	self := startIssuer(t, nil).newMember(t).Self
	self.Server = true
	for _, offered := range [][]*wire.Revocation{{revocationOf("web", time.Now())}, nil} {
		if verdict, err := self.TakeRevocations(nil, offered); verdict != enroll.Accepted || err != nil {
			t.Errorf("%d revocations get the verdict %d, %v", len(offered), verdict, err)
		}
	}
}

// A server may have answered a renewal just before a revocation. The agent must not store that answer over the revocation.
func TestRevocationDuringRenewal(t *testing.T) {
	t.Parallel()
	server := startIssuer(t, nil)
	rec := clientOf(t, server)
	var before []*wire.Revocation
	for i := range 50 {
		node := fmt.Sprint("c", i)
		after := append(slices.Clone(before), revocationOf(node, time.Now()))
		renewed := make(chan error)
		go func() { renewed <- renewWithList(rec, server, before) }()
		time.Sleep(time.Duration(i) * 50 * time.Microsecond) // real time: meets another part of the renewal in each round
		rec.revoked.applyList(rec, &wire.SecurePlanReply{Revoked: after})
		must(t, <-renewed)
		if stored := StoredRevocations(rec.cfg.Settings()); len(stored) != len(after) || !rec.WasRevoked(node) {
			t.Fatalf("%d of %d revocations are stored; the last one is in use: %t", len(stored), len(after), rec.WasRevoked(node))
		}
		before = after
	}
}

// clientOf returns the Reconciler of a client agent that has joined server.
func clientOf(t *testing.T, server *issuer) *Reconciler {
	t.Helper()
	cfg, log := server.newMember(t), hclog.NewNullLogger()
	conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul"}, log)
	must(t, err)
	conns := rpcclient.NewPool(rpcclient.PoolConfig{})
	t.Cleanup(func() { conns.Close() })
	return New(Config{Settings: func() *Settings { return cfg }, TLS: conf, Conns: conns, CloseRefused: func() {}, Log: log})
}
