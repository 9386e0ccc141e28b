package trust

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/roster"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A client agent renews over its session, and opens a connection only if that cannot work. It asks no server on a session that it would refuse
// on a new connection, also if its TLS settings have not followed its stored statement and revocations yet.
func TestRenewalOverTheSession(t *testing.T) {
	t.Parallel()
	lan := lonePool(t)
	type scene struct {
		*issuer
		cfg  *Settings
		pool *rpcclient.Pool
	}
	for name, row := range map[string]struct {
		prepare               func(scene)
		connections, requests int32
		fails                 bool
	}{
		"a session":  {func(scene) {}, 0, 1, false},
		"no session": {func(s scene) { s.pool.Close() }, 1, 1, false},
		"a server without the method": {func(s scene) {
			s.sessionErr.Store(new(fmt.Errorf("%w %s", wire.ErrNoMethod, wire.MethodAuthorityRenewOnSession)))
		}, 1, 1, false},
		"a refusal of the session": {func(s scene) { s.sessionErr.Store(new(error(wire.ErrPermissionDenied))) }, 1, 1, false},
		"a revoked server": {func(s scene) {
			_, err := s.cfg.Self.TakeRevocations(nil, []*wire.Revocation{{Node: "s1", Time: time.Now().Add(time.Hour)}})
			must(t, err)
		}, 1, 0, true},
		"a server of a retired CA": {func(s scene) {
			statement, err := roster.Next(nil, roster.Facts{StolenCAs: roster.Fingerprints(string(s.ca.Cert))}, "chain")
			must(t, err)
			must(t, s.cfg.Self.SaveStatement(statement))
		}, 1, 0, true},
		"a server at another statement": {func(s scene) {
			first, err := roster.Next(nil, roster.Facts{}, "chain")
			must(t, err)
			second, err := roster.Next(first, roster.Facts{MinNumber: 5}, "")
			must(t, err)
			s.statement.Store(first)
			must(t, s.cfg.Self.SaveStatement(second))
		}, 0, 1, true},
	} {
		var requests atomic.Int32
		s := startIssuer(t, func(context.Context) error { requests.Add(1); return nil })
		cfg := s.newMember(t)
		files := tlsutil.Stanza{CAFile: cfg.Self.CAsFile(), CertFile: cfg.CertFile, KeyFile: cfg.CertFile, VerifyServerHostname: true}
		conf, err := tlsutil.New(tlsutil.Config{InternalRPC: files, Datacenter: "dc1", Domain: "consul"}, nil)
		must(t, err)
		pool, target := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf}), rpcclient.Target{Addr: fmt.Sprint("127.0.0.1:", s.port), Datacenter: "dc1", Name: "s1"}
		defer pool.Close()
		router := rpcroute.New("dc1", pool, rpcroute.Options{})
		router.SetServers("dc1", []rpcclient.Target{target})
		must(t, pool.Call(t.Context(), target, wire.MethodStatusPing, wire.Empty{}, nil))
		rec := New(Config{Settings: func() *Settings { return cfg }, LAN: lan, TLS: conf, Conns: pool, Router: router, Log: hclog.NewNullLogger()})

		row.prepare(scene{s, cfg, pool})
		s.accepted.Store(0)
		_, err = rec.renewAtServers(t.Context(), cfg)
		if n := s.accepted.Load(); n != row.connections || requests.Load() != row.requests || (err != nil) != row.fails {
			t.Errorf("%s: %d connections, %d requests, error %v; want %d, %d, failure %t",
				name, n, requests.Load(), err, row.connections, row.requests, row.fails)
		}
	}
}
