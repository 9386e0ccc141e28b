package tlsutil

import (
	"testing"
	"time"
)

// A datacenter with a CA of its own is trusted for its servers, and for nothing else: neither as a client
// or an operator here, nor as a server of this or of a third datacenter.
func TestTrustDatacenters(t *testing.T) {
	t.Parallel()
	own, dc2, dc3 := mustCA(t), mustCA(t), mustCA(t)
	cfg := rpcConfig(own.Cert, mustIssue(t, own, RoleServer, "dc1"), true, true, true)
	c := mustNew(t, cfg)
	if err := c.TrustDatacenters(map[string]string{"DC2": string(dc2.Cert), "dc3": string(dc3.Cert), "dc4": ""}); err != nil {
		t.Fatal(err)
	}
	if err := c.Update(cfg); err != nil { // a reload does not forget them
		t.Fatal(err)
	}
	for _, row := range []struct {
		ca   *Pair
		role Role
		dc   string
		want Role
	}{
		{own, RoleServer, "dc1", RoleServer}, {own, RoleServer, "dc2", RoleRemoteServer}, {own, RoleClient, "dc1", RoleClient},
		{dc2, RoleServer, "dc2", RoleRemoteServer}, {dc3, RoleServer, "dc3", RoleRemoteServer},
		{dc2, RoleServer, "dc1", RoleNone}, {dc2, RoleServer, "dc3", RoleNone}, {dc3, RoleServer, "dc2", RoleNone},
		{dc2, RoleClient, "dc1", RoleNone}, {dc2, RoleCLI, "dc1", RoleNone}, {dc2, RoleClient, "dc2", RoleNone},
	} {
		in, err := c.IncomingRPC()
		if err != nil {
			t.Fatal(err)
		}
		caller := rpcConfig(own.Cert, mustIssue(t, row.ca, row.role, row.dc), false, true, true)
		caller.InternalRPC.Issued = true // its own CAs do not verify it
		out, err := mustNew(t, caller).OutgoingRPC("dc1")
		if err != nil {
			t.Fatal(err)
		}
		server, _, err, _ := handshake(t, in, out)
		if err != nil {
			t.Errorf("%s of %s: %v", row.role, row.dc, err)
			continue
		}
		cs := server.ConnectionState()
		if id := c.Identify(&cs); id.Role != row.want {
			t.Errorf("the certificate of a %s of %s makes its holder a %s, want %s", row.role, row.dc, id.Role, row.want)
		}
		chain := cs.PeerCertificates
		if id, err := c.IdentifyMember(chain, time.Hour); err == nil && row.ca != own && id.Role != RoleNone {
			t.Errorf("a %s of %s with a certificate from another datacenter can renew it here", row.role, row.dc)
		}
		if got, want := c.IsServerOf(chain, "dc2", dc2.Cert), row.ca == dc2 && row.role == RoleServer && row.dc == "dc2"; got != want {
			t.Errorf("%s of %s is a server of dc2: %t", row.role, row.dc, got)
		}
	}

	for _, row := range []struct {
		ca   *Pair
		dc   string // in the server's certificate
		call string // the datacenter that we call
		ok   bool
	}{
		{dc2, "dc2", "dc2", true}, {own, "dc2", "dc2", true}, {dc3, "dc2", "dc2", false}, {dc2, "dc1", "dc1", false}, {dc2, "dc3", "dc3", false},
	} {
		server := rpcConfig(row.ca.Cert, mustIssue(t, row.ca, RoleServer, row.dc), false, false, false)
		in, err := mustNew(t, server).IncomingRPC()
		if err != nil {
			t.Fatal(err)
		}
		out, err := c.OutgoingRPC(row.call)
		if err != nil {
			t.Fatal(err)
		}
		if _, _, _, err := handshake(t, in, out); (err == nil) != row.ok {
			t.Errorf("calling %s, where a server has a certificate for %s: %v", row.call, row.dc, err)
		}
	}
}
