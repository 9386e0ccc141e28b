package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"
)

// The names that people put into certificates, and whom a server of dc1 takes their holders for, at the address of nobody, of a
// client, of a server, and of a server of another datacenter. A role in parentheses is given by the address alone.
func TestRolesOfNamesAtAddresses(t *testing.T) {
	t.Parallel()
	ca := caFor(t, mustCA(t), "root", always)
	certFor := func(names string) *Pair {
		return issueRaw(t, ca, current.of(x509.Certificate{DNSNames: strings.Fields(names)}))
	}
	const server, client = "server.dc1.consul", "client.dc1.consul"
	for _, row := range []struct {
		names, ours      string
		verifiesHostname bool
		want             string
		serverOfDC2      bool
	}{
		{server, server, true, "server, server, server, server", false},
		{client, server, true, "client, client, client, client", false},
		{"cli.dc1.consul", server, true, "cli, cli (client), cli, cli", false},
		{"server.dc2.consul", server, true, "remote server, remote server, remote server, remote server", true},
		{"*.dc1.consul", server, true, "none, client, server, none", false},
		{"*.DC2.consul", server, true, "none, none (client), none, remote server", true},
		{"*.dc1.consul *.dc2.consul", server, true, "none, client, server, remote server", true},
		{"server.dc1.consul server.dc2.consul", server, true, "server, server, server, remote server", true},
		{"server.dc3.consul server.dc2.consul", server, true, "remote server, remote server, remote server, remote server", true},
		{"client.dc1.consul server.dc1.consul client.dc2.consul server.dc2.consul", server, true, "client, client, server, remote server", true},
		{"client.dc2.consul", server, true, "none, none (client), none, none", false},
		{"*.consul server.*.consul *.server.dc2.consul *.dc2.consul.example", server, true, "none, none (client), none, none", false},
		{"db1.example.com", server, true, "none, none (client), none, none", false},
		{"db1.example.com", server, false, "none, none (client), none (server), none (remote server)", false},
		{"server.dc2.consul", server, false, "remote server, remote server, remote server (server), remote server", true},
		// CVE-2021-37219: a client's certificate is not good for Raft, unless the servers have no others.
		{client, server, false, "client, client, client, client", false},
		{"client.dc2.consul", server, false, "none, none (client), none, none", false},
		{client, client, false, "client, client, client (server), client (remote server)", false},
		{client, client, true, "client, client, client, client", false},
	} {
		cfg := rpcConfig(ca.Cert, certFor(row.ours), true, true, row.verifiesHostname)
		cfg.Server = true
		chain, _ := ParseCertificates(certFor(row.names).Cert)
		c := mustNew(t, cfg)
		id := c.Identify(&tls.ConnectionState{PeerCertificates: chain})
		var got []string
		for _, addr := range []Role{RoleNone, RoleClient, RoleServer, RoleRemoteServer} {
			at, addrRole := id.At(addr)
			text := at.Role.String()
			if addrRole != RoleNone {
				text += " (" + addrRole.String() + ")"
			}
			got = append(got, text)
			if text != id.Role.String() && !id.NeedsAddr() {
				t.Errorf("%s: the address of a %s makes a difference, and NeedsAddr denies it", row.names, addr)
			}
			if isOurs := at.Datacenter == "dc1"; at.Role != RoleNone && isOurs == (at.Role == RoleRemoteServer) {
				t.Errorf("%s: a %s of datacenter %q", row.names, at.Role, at.Datacenter)
			}
		}
		if got := strings.Join(got, ", "); got != row.want {
			t.Errorf("%s, with verify_server_hostname = %t:\n got %s\nwant %s", row.names, row.verifiesHostname, got, row.want)
		}
		if id.IsServerOf("DC2") != row.serverOfDC2 || id.IsServerOf("dc4") {
			t.Errorf("%s: a server of dc2: want %t", row.names, row.serverOfDC2)
		}
		if got := c.IsServerOf(chain, "dc2", ca.Cert); got != (row.names == "server.dc2.consul") {
			t.Errorf("%s: it gets the gossip keys as a server of dc2: %t", row.names, got)
		}
	}
}

// The CA of another datacenter vouches for the servers of that one, whichever other names their certificates have.
func TestOtherNamesFromTheCAOfAnotherDatacenter(t *testing.T) {
	t.Parallel()
	ours, theirs := mustCA(t), mustCA(t)
	c := mustNew(t, rpcConfig(ours.Cert, mustIssue(t, ours, RoleServer, "dc1"), true, true, true))
	if err := c.TrustDatacenters(map[string]string{"dc2": string(theirs.Cert)}); err != nil {
		t.Fatal(err)
	}
	for names, want := range map[string]Role{
		"server.dc2.consul server.dc3.consul *.dc1.consul": RoleRemoteServer, "*.dc3.consul": RoleNone, "server.dc1.consul *.dc3.consul": RoleNone,
	} {
		chain, _ := ParseCertificates(issueRaw(t, theirs, current.of(x509.Certificate{DNSNames: strings.Fields(names)})).Cert)
		id := c.Identify(&tls.ConnectionState{PeerCertificates: chain})
		for _, addr := range []Role{RoleClient, RoleServer, RoleRemoteServer} {
			if at, addrRole := id.At(addr); at.Role != want || addrRole != RoleNone || at.IsServerOf("dc3") {
				t.Errorf("%s, at the address of a %s: %s, and by its address %s", names, addr, at, addrRole)
			}
		}
	}
}
