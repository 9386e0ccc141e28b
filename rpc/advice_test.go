package rpc_test

import (
	"io"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// A refused caller gets what the advice says, and is then accepted. The datacenter is not the default of "tls cert create", so that advice
// which forgets -dc fails.
func TestAdviceForRefusedRole(t *testing.T) {
	const dc = "east"
	good := rpctest.NewCA(t)
	config := func(cert *tlsutil.Pair, verifiesIncoming bool) tlsutil.Config {
		return tlsutil.Config{InternalRPC: good.Stanza(cert, verifiesIncoming, cert != nil, cert != nil), Datacenter: dc, Domain: "consul"}
	}
	own, client := good.Issue(t, tlsutil.RoleServer, dc), good.Issue(t, tlsutil.RoleClient, dc)
	for name, row := range map[string]struct {
		cert           *tlsutil.Pair // the caller's
		method, advice string
		isOnCaller     bool // the advice is in the caller's log
		becomesStrict  bool // the server turns verify_incoming on while the connection is open
	}{
		"Raft":        {cert: client, method: "raft", advice: "give this agent a certificate that makes it a server", isOnCaller: true},
		"wrong role":  {cert: client, method: "For.Server", advice: "give it a certificate for that role"},
		"no role":     {cert: good.Issue(t, tlsutil.RoleClient, "dc1"), method: "For.Server", advice: "Give it a certificate with a role"},
		"plaintext":   {method: "For.Server", advice: "Set cert_file, key_file and verify_outgoing on the peer"},
		"verify late": {method: "For.Server", advice: "set cert_file and key_file on the peer, so that it shows", becomesStrict: true},
	} {
		t.Run(name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			serverTLS, err := tlsutil.New(config(own, false), nil)
			must(err)
			callerTLS, err := tlsutil.New(config(row.cert, false), nil)
			must(err)
			var serverLog, callerLog book
			echoByte := func(c net.Conn, _ rpcserver.Peer) { io.Copy(c, c); c.Close() }
			_, target := rpctest.Serve(t, rpcserver.Config{TLS: serverTLS, Log: serverLog.logger(), Raft: echoByte})
			target.Datacenter = dc
			p := rpcclient.NewPool(rpcclient.PoolConfig{TLS: callerTLS, Log: callerLog.logger()})
			defer p.Close()
			if row.becomesStrict {
				must(call(t, p, target, ""))
				must(serverTLS.Update(config(own, true)))
			}

			if call(t, p, target, row.method) == nil {
				t.Fatal("the caller was accepted")
			}
			log := &serverLog
			if row.isOnCaller {
				log = &callerLog
			}
			expect.Eventually(t, "the advice", func() bool { return strings.Contains(log.String(), row.advice) })
			cert := own // for advice that names only the settings
			if flags := regexp.MustCompile(row.advice + ` \(tls cert create (.*?)\)`).FindStringSubmatch(log.String()); flags != nil {
				if !strings.HasPrefix(flags[1], "-server -dc=DATACENTER") {
					t.Fatalf("%q gives no certificate for a server of %s", flags[1], dc)
				}
				cert = good.Issue(t, tlsutil.RoleServer, dc)
			}
			must(callerTLS.Update(config(cert, false)))
			p.Recheck()
			must(call(t, p, target, row.method))
		})
	}
}

// The server's clock is wrong, so only the server finds that the caller's certificate has expired.
func TestAdviceForWrongClock(t *testing.T) {
	good := rpctest.NewCA(t)
	serverTLS, serverClock := rpctest.Clocked(t, good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true), "dc1")
	serverClock.Ahead.Store(int64(36 * time.Hour))
	_, target := rpctest.Serve(t, rpcserver.Config{TLS: serverTLS})
	p := rpctest.Pool(t, rpctest.Configurator(t, good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true)))
	advice := regexp.MustCompile(`compare the clocks, and its dates .*our clock says .*renew it .* or fix whichever clock is wrong`)
	if err := call(t, p, target, ""); err == nil || !advice.MatchString(err.Error()) {
		t.Fatalf("got %v, want %s", err, advice)
	}
	serverClock.Ahead.Store(0)
	expect.Eventually(t, "a call", func() bool { return call(t, p, target, "") == nil })
}
