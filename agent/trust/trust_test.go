package trust

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/enroll"
	"lictor/gossip"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// A refused agent says what may be wrong besides the token.
func TestAdviceAfterRefusal(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		err    error
		server bool
		want   string
	}{
		{wire.ErrTokenRole, true, "Start it without -server, or create a new token on a server in the cluster: lictor join-token create -server"},
		{wire.ErrTokenRole, false, "Start it with -server, or create a new token on a server in the cluster: lictor join-token create"},
		{wire.ErrTokenNode, false, "This agent is named web1."},
		{wire.ErrTokenUsed, false, "Create a new token on a server in the cluster: lictor join-token create"},
	} {
		if got := adviceAfterRefusal(row.err, enroll.Agent{Node: "web1", Server: row.server}); !strings.Contains(got, row.want) {
			t.Errorf("%v: %s", row.err, got)
		}
	}
}

// lonePool returns a gossip pool whose only member is a client agent.
func lonePool(t *testing.T) *gossip.Pool {
	t.Helper()
	lan, err := gossip.Open(t.Context(), gossip.Config{
		Node: "s1", Datacenter: "dc1", Tags: map[string]string{"role": "node", "dc": "dc1"},
		Bind: netip.MustParseAddrPort("127.0.0.1:0"), Log: hclog.NewNullLogger(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lan.Shutdown() })
	return lan
}

// The servers may have dropped the CA of an agent with auto_encrypt. If none answers it for a while, it gets another certificate.
func TestCertificateThatAllServersRefuse(t *testing.T) {
	t.Parallel()
	rec := New(Config{
		Settings: func() *Settings { return &Settings{} }, AutoEncrypt: &AutoEncrypt{}, LAN: lonePool(t), Log: hclog.NewNullLogger(),
	})
	rec.cfg.AutoEncrypt.issued.Store(&issued{})
	rec.answers.missingSince.Store(new(time.Now()))
	if rec.checkAutoEncryptRescue() != nil {
		t.Error("it does not wait for the servers")
	}
	rec.answers.missingSince.Store(new(time.Now().Add(-2 * cutOffAfter)))
	if rec.checkAutoEncryptRescue() == nil {
		t.Error("it keeps the certificate")
	}
}

// An agent that has just started asks for the plan before it knows which program the servers run. Servers of Consul may be
// replaced in a minute, and "lictor secure" then waits for this agent.
func TestPlanIsAskedForSoonAfterATakeover(t *testing.T) {
	t.Parallel()
	for build, want := range map[string]time.Duration{"1.8.7:": checkEvery, "1.21.4:lictor-0.1.0": noMethodWait} {
		log := hclog.NewNullLogger()
		lan := lonePool(t)
		call := func(context.Context, string, any, any) error { // the server appears while the call waits
			if err := lan.SetTags(map[string]string{"role": "consul", "dc": "dc1", "id": "1", "port": "8300", "vsn": "2", "build": build}); err != nil {
				t.Fatal(err)
			}
			return wire.ErrNoService
		}
		f := &planWatch{rec: New(Config{
			Settings: func() *Settings { return &Settings{} }, LAN: lan,
			Router: rpcroute.New("dc1", nil, rpcroute.Options{}), Call: call, Log: log,
		})}
		if got := f.round(t.Context()); got < want/2 || got > want*3/2 { // see jitter
			t.Errorf("with a server of the build %s, the agent asks again after %s, want about %s", build, got, want)
		}
	}
}

// The log says if the clock of this agent is wrong.
func TestRenewalTellsClocksApart(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	rec := New(Config{
		Settings: func() *Settings { return &Settings{} }, ReplaceTLS: func(func() error) error { return nil },
		Log: hclog.New(&hclog.LoggerOptions{Output: &log}),
	})
	if err := rec.useRenewed(&wire.Membership{Time: time.Now().Add(-time.Hour)}); err != nil || !strings.Contains(log.String(), "the clocks differ") {
		t.Errorf("%v, %s", err, &log)
	}
}
