package identity

import (
	"net/netip"
	"strings"
	"testing"

	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/tlsutil"
)

// Somebody has all files of a client. With them, he joins as a server that says it speaks only plaintext.
// "lictor secure" gives certificates, and the CA, to the servers of a plaintext cluster. He must not get
// them, nor make the cluster give out any.
func TestStolenClientDoesNotBecomeServer(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s1, c1 := c.AddServer("s1"), c.AddClient("c1")
	harness.Must(t, s1.Start("-authority"))
	harness.AwaitLeader(t, s1)
	token := harness.JoinToken(t, c, s1)
	harness.Must(t, c1.Start("-join-token="+token))
	harness.Must(t, c.WaitMembers())
	th := steal(t, c, c1, token)

	const name, id = "false-server", "11111111-2222-3333-4444-000000000999"
	ip := c.IP(120)
	ghost, err := gossip.Open(t.Context(), gossip.Config{
		Kind: gossip.LAN, Node: name, NodeID: id, Datacenter: "dc1", Server: true,
		Tags: map[string]string{
			"role": "consul", "dc": "dc1", "id": id, "port": "8300", "vsn": "2", "raft_vsn": "3", "build": "1.0.0:x",
			"enc": "1:p::p::0::",
		},
		Bind:    netip.MustParseAddrPort(ip + ":" + harness.LANPort),
		Keyring: gossip.KeyringConfig{Key: th.keys[0], VerifyIncoming: true, VerifyOutgoing: true},
	})
	harness.Must(t, err)
	defer ghost.Shutdown()
	if n, failed := ghost.Join(t.Context(), []string{s1.IP}); n != 1 {
		t.Fatal(failed)
	}

	set := &wire.SecureSetRequest{Target: wire.SecureStrict}
	if err := harness.CallServer(t, th.pool(th.member), harness.RPCTarget(s1), "Secure.Set", set, nil); err == nil ||
		!strings.Contains(err.Error(), "only a server can change its encryption") {
		t.Errorf("a client begins a change: %v", err)
	}
	_, err = s1.Do("PUT", "/v1/operator/secure", []byte(`{"Target":"strict"}`)) // an operator does
	harness.Must(t, err)

	cas, err := tlsutil.ParseCertificates(th.read("authority", "roots.pem"))
	harness.Must(t, err)
	hash, err := tlsutil.PublicKeyHash(cas[0].PublicKey)
	harness.Must(t, err)
	key, request, err := tlsutil.NewRequest()
	harness.Must(t, err)
	proof, err := tlsutil.KeyProof(key)
	harness.Must(t, err)
	conf, err := tlsutil.JoinTarget{CAHash: hash, Datacenter: "dc1", Domain: "consul"}.Config(proof)
	harness.Must(t, err)
	for _, claimed := range []string{name, strings.ToUpper(name), " " + name, "s1", "S1", ""} {
		for _, server := range []bool{true, false} {
			var reply wire.AdoptReply
			err := rpcclient.CallJoining(t.Context(), netip.MustParseAddr(ip), harness.RPCTarget(s1).Addr, conf, "Secure.Adopt",
				&wire.AdoptRequest{Node: claimed, Server: server, Request: request}, &reply)
			if err == nil || len(reply.CA) > 0 || reply.Membership.Certificate != "" || claimed == name && !strings.Contains(err.Error(), "only while lictor secure is running") {
				t.Errorf("as %q, server %t: %v; the CA's key has %d bytes, the certificate %d", claimed, server, err, len(reply.CA), len(reply.Membership.Certificate))
			}
		}
	}
}
