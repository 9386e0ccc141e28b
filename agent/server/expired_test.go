package server_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"lictor/agent/server/servertest"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A server's certificate expires while its connection is open. The connection stays, but it gets no secret.
func TestEveryMethodForAnExpiredCaller(t *testing.T) {
	t.Parallel()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 9})
	if err != nil {
		t.Fatal(err)
	}
	var ahead atomic.Int64
	stanza := func(role tlsutil.Role, days int) tlsutil.Stanza {
		cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: role, Datacenter: "dc1", Domain: "consul", Days: days})
		if err != nil {
			t.Fatal(err)
		}
		return tlsutil.Stanza{CAPEM: ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true}
	}
	cluster, own := &servertest.Cluster{}, stanza(tlsutil.RoleServer, 8)
	n := servertest.StartNode(t, cluster, "a", servertest.Options{Stanza: own})
	cluster.Lead(n.Raft)
	clock := func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	if err := n.TLS.Update(tlsutil.Config{InternalRPC: own, Datacenter: "dc1", Domain: "consul", Clock: clock}); err != nil {
		t.Fatal(err)
	}
	pools := map[wire.Access]*rpcclient.Pool{}
	roles := map[wire.Access]tlsutil.Role{wire.AllowServer: tlsutil.RoleServer, wire.AllowClient: tlsutil.RoleClient, wire.AllowCLI: tlsutil.RoleCLI}
	for class, role := range roles {
		conf, err := tlsutil.New(tlsutil.Config{InternalRPC: stanza(role, 1), Datacenter: "dc1", Domain: "consul"}, nil)
		if err != nil {
			t.Fatal(err)
		}
		pools[class] = rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
		defer pools[class].Close()
		if err := pools[class].Call(t.Context(), n.Target, wire.MethodStatusPing, wire.Empty{}, nil); err != nil {
			t.Fatal(err)
		}
	}
	ahead.Store(int64(48 * time.Hour))

	check := func(class wire.Access, method string, req any, isGuarded bool) {
		err := pools[class].Call(servertest.Context(t), n.Target, method, req, nil)
		if _, isAnswer := errors.AsType[rpc.RemoteError](err); (err != nil && !isAnswer) || strings.Contains(fmt.Sprint(err), "expired") != isGuarded {
			t.Errorf("%s by a %s: got %v, want a refusal of the certificate: %t", method, class, err, isGuarded)
		}
	}
	for method, m := range methodTable() {
		for class := range pools {
			if m.callers&class != 0 && method != wire.MethodACLTokenRead {
				check(class, method, wire.Empty{}, m.guarded)
			}
		}
	}
	for idType, isGuarded := range map[string]bool{"secret": false, "accessor": true} {
		check(wire.AllowClient, wire.MethodACLTokenRead, &wire.ACLTokenReadRequest{TokenID: someToken, TokenIDType: idType}, isGuarded)
	}
}
