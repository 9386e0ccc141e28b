package trust_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/trust/secure/secureplan"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// All servers restart while another datacenter is off. A change of the gossip key waits for that one all the same: with only
// the old key, it could not come back.
func TestKeyChangeWaitsForDatacenterThatWasOffAtTheStart(t *testing.T) {
	t.Parallel()
	memory := secureplan.Memory{File: filepath.Join(t.TempDir(), "datacenters.json"), ForgetAfter: 72 * time.Hour}
	_, before, _ := twins(t, servertest.Options{LAN: openPool(t, gossip.LAN), WAN: joinedWAN(t), Datacenters: memory})
	before.Trust.Plan.SaveDatacenters()

	c := &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", servertest.Options{LAN: openPool(t, gossip.LAN), WAN: openPool(t, gossip.WAN), Datacenters: memory})
	c.Lead(n.Raft)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { n.Trust.Lead(ctx) })
	running.Go(func() { n.Call(ctx, "Secure.RotateKeys", &wire.RotateKeysRequest{}, &wire.RotateKeysReply{}) })
	defer running.Wait()
	defer cancel()
	var err error
	expect.Eventually(t, "the change waits for the other datacenter", func() bool {
		_, plan := n.Raft.FSM.State().SecurePlan(nil)
		if plan == nil || plan.Keys.Phase != wire.KeysInstall {
			return false
		}
		err = n.Call(ctx, "Secure.RotateKeys", &wire.RotateKeysRequest{}, &wire.RotateKeysReply{})
		return err != nil && strings.Contains(err.Error(), "It is waiting for dc0: it could not be queried")
	})
	if !strings.Contains(err.Error(), "last seen on") {
		t.Errorf("it does not say since when that is away: %v", err)
	}
}

// The plan keeps the CAs of a datacenter that has left, or is away for longer than gossip remembers: without them, its servers
// could not come back. It loses them when an operator excepts it.
func TestPlanKeepsTheCAsOfADatacenterThatIsAway(t *testing.T) {
	t.Parallel()
	away := wire.SecureDatacenter{Name: "dc9", Lowest: wire.SecureStrict, Highest: wire.SecureStrict, CAs: "its CA"}
	near, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	wan := joinedWAN(t)
	_, n, _ := twins(t, servertest.Options{LAN: openPool(t, gossip.LAN), WAN: wan})
	for _, row := range []struct {
		name   string
		except []string
		kept   bool
	}{{"away", nil, true}, {"excepted", []string{"dc9"}, false}} {
		_, now := n.Raft.FSM.State().SecurePlan(nil)
		plan := &wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true, Except: row.except, Datacenters: []wire.SecureDatacenter{away}}
		if now != nil {
			plan.RaftIndex = now.RaftIndex
		}
		if done, err := n.Raft.Apply(t.Context(), fsm.SecurePlan, plan); err != nil || done != true {
			t.Fatalf("%v, %v", done, err)
		}
		if names := n.Trust.Plan.Datacenters(); !slices.Equal(names, []string{"dc0"}) {
			t.Errorf("%s: others wait for %q", row.name, names)
		}
		// Another datacenter tells its new CA.
		tells := &wire.KeyPhaseRequest{Change: wire.KeyChange{Origin: "dc0"}, CAs: string(near.Cert)}
		servertest.AnswerTo[wire.KeyPhaseReply](t, n.Methods, "Secure.KeyPhase", tells)
		_, plan = n.Raft.FSM.State().SecurePlan(nil)
		has := func(dc wire.SecureDatacenter) bool {
			return slices.ContainsFunc(plan.Datacenters, func(d wire.SecureDatacenter) bool { return d.Name == dc.Name && d.CAs == dc.CAs })
		}
		if has(away) != row.kept || !has(wire.SecureDatacenter{Name: "dc0", CAs: string(near.Cert)}) {
			t.Errorf("%s: the plan has %+v", row.name, plan.Datacenters)
		}
	}
}

// Without a plan, operators tell the servers of the other datacenters whom to trust. The old CA stays until they have: these
// servers would refuse those with a certificate from the new one.
func TestOldCAStaysForOtherDatacenter(t *testing.T) {
	t.Parallel()
	fingerprint := func(r *wire.CARoot) string {
		f, err := tlsutil.CAFingerprint([]byte(r.RootCert))
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	var here wire.EncryptionRow
	var there atomic.Pointer[wire.EncryptionRow]
	a := startAuthorityWith(t, servertest.Options{LAN: openPool(t, gossip.LAN), WAN: joinedWAN(t), Agents: func() []wire.EncryptionRow { return []wire.EncryptionRow{here} }})
	cert, err := tlsutil.IssueCertificate(a.ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc0", Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	other := &servertest.Cluster{}
	far := servertest.StartNode(t, other, "far", servertest.Options{
		Datacenter: "dc0", Agents: func() []wire.EncryptionRow { return []wire.EncryptionRow{*there.Load()} },
		Stanza: tlsutil.Stanza{CAPEM: a.ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true},
	})
	other.Lead(far.Raft)
	n := a.leader
	servertest.AnswerTo[wire.CAChangeReply](t, n.Methods, "Authority.RotateCA", &wire.RotateCARequest{})
	active, err := n.Trust.Certificates.Signer()
	if err != nil {
		t.Fatal(err)
	}
	here = wire.EncryptionRow{Node: "a", Server: true, CA: fingerprint(active), Trusts: []string{fingerprint(active)}, Report: &wire.EncryptionReport{CAKey: fingerprint(active)}}
	trust := func(cas ...string) {
		there.Store(&wire.EncryptionRow{Node: "far", Server: true, RPC: "strict", Trusts: cas})
	}
	trust(fingerprint(a.root))
	drop := func() error {
		return n.Call(servertest.Context(t), "Authority.DropOldCAs", &wire.DropOldCAsRequest{}, &wire.CAChangeReply{})
	}
	refuses := func(why string) {
		t.Helper()
		expect.Eventually(t, "the answer "+why, func() bool { // a busy datacenter may not answer in time
			err := drop()
			if !errors.Is(err, wire.ErrOldCANeeded) || caCount(t, n) != 2 {
				t.Fatalf("%v; there are %d CAs", err, caCount(t, n))
			}
			return strings.Contains(err.Error(), why)
		})
	}
	refuses("datacenter dc0 (it could not be queried")
	n.Router.SetServers("dc0", []rpcclient.Target{far.Target})
	refuses("far in datacenter dc0 (its ca_file does not contain the new CA)")
	trust(fingerprint(a.root), fingerprint(active))
	expect.Eventually(t, "the old CA is gone", func() bool { return drop() == nil && caCount(t, n) == 1 })
}

// A server was stolen, and has the key of the CA. If another datacenter follows no plan, only its operators can make it trust
// the new CA. The old one goes all the same, and the answer says who still accepts it.
func TestEvictionDoesNotWaitForOperatorsElsewhere(t *testing.T) {
	t.Parallel()
	memory := secureplan.Memory{File: filepath.Join(t.TempDir(), "datacenters.json"), ForgetAfter: 72 * time.Hour}
	seen := fmt.Sprintf(`{"Areas":{"dc0":%q}}`, time.Now().Format(time.RFC3339))
	if err := os.WriteFile(memory.File, []byte(seen), 0o600); err != nil {
		t.Fatal(err)
	}
	a := startRoster(t, servertest.Options{Datacenters: memory})
	reply, err := a.evict(t.Context(), "c", false)
	if err != nil || len(reply.OldCAs) != 1 || !strings.HasPrefix(reply.OldCAs[0], "datacenter dc0 (it could not be queried") || caCount(t, a.leader) != 1 {
		t.Errorf("%+v, %v; there are %d CAs", reply, err, caCount(t, a.leader))
	}
}

// A change of the encryption does not begin while the gossip key changes. If that waits for an agent, the operator learns for which.
func TestNoNewStepsWhileAKeyChangeWaits(t *testing.T) {
	t.Parallel()
	_, n, _ := twins(t, servertest.Options{LAN: openPool(t, gossip.LAN), Members: []serf.Member{strict(servertest.Client("ghost", "10.0.0.5"))}})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { n.Trust.Lead(ctx) })
	running.Go(func() { n.Call(ctx, "Secure.RotateKeys", &wire.RotateKeysRequest{}, &wire.RotateKeysReply{}) })
	defer running.Wait()
	defer cancel()
	expect.Eventually(t, "it says for whom the change waits", func() bool {
		_, plan := n.Raft.FSM.State().SecurePlan(nil)
		if plan == nil || plan.Keys.Phase == wire.KeysSettled {
			return false
		}
		ctx, cancel := servertest.WithDeadline(time.Second)
		defer cancel()
		err := n.Call(ctx, "Secure.Set", &wire.SecureSetRequest{Target: wire.SecureStrict}, &wire.SecureSetReply{})
		if err == nil {
			t.Fatal("the change has begun")
		}
		return strings.Contains(err.Error(), "It is waiting for ghost: it has not responded yet")
	})
}
