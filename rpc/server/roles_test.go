package server

import (
	"testing"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// No member at an address hides another one: a peer gets each class that it would get if one of them were alone there, and no other.
func TestAnAddressHasTheRolesOfAllItsMembers(t *testing.T) {
	const server, client, remote = tlsutil.RoleServer, tlsutil.RoleClient, tlsutil.RoleRemoteServer
	all, onlyClient := tlsutil.RolesOf(server, client, remote), tlsutil.RolesOf(client)
	for _, row := range []struct {
		name        string
		certificate tlsutil.Identity
		trustsAddr  bool
		mayGet      tlsutil.Roles
	}{
		{"no certificate", tlsutil.Identity{}, true, all},
		{"a certificate that proves nothing", tlsutil.Identity{}, false, 0},
		{"a host name", tlsutil.Identity{AddrRoles: all}, false, all},
		{"a host name, and servers need their names", tlsutil.Identity{AddrRoles: onlyClient}, false, onlyClient},
		{"a wildcard", tlsutil.Identity{Fits: tlsutil.RolesOf(server, client)}, false, tlsutil.RolesOf(server, client)},
		{"the certificate of a client", tlsutil.Identity{Role: client}, true, onlyClient},
	} {
		for members := range all + 1 {
			if members&^all != 0 {
				continue
			}
			want := classOf[row.certificate.Role]
			for role, class := range classOf {
				if (members & row.mayGet).Has(role) {
					want |= class
				}
			}
			peer := Peer{Identity: row.certificate}
			peer.addRolesOfAddr(members, row.trustsAddr)
			if got := peer.Classes() &^ wire.AllowNobody; got != want {
				t.Errorf("%s, members %b: the classes are %s, want %s", row.name, members, got, want)
			}
			// A request of this datacenter's agents may be forwarded to another datacenter.
			if peer.isRemoteServer() != (want == wire.AllowRemoteServer) {
				t.Errorf("%s, members %b: counts as another datacenter: %t", row.name, members, peer.isRemoteServer())
			}
		}
	}
}
