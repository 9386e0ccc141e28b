package dns

import (
	"net/netip"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

// A node or a service may have several tagged addresses: for LAN and WAN, and for IPv4 and IPv6. wire.Reach chooses the address
// that suits a client. This file turns that address and its port into the data of a record.

// address is the address of a node or an instance. At most one of addr and host is set.
type address struct {
	addr   netip.Addr
	host   string // a domain name with the final dot
	isNode bool   // addr comes from the node, and equals Node.Address; an SRV record can then have the node's name as its target
}

// parseAddress parses an IP address or a host name. It returns the zero value if the caller cannot use the text.
func parseAddress(text string, reach wire.Reach) address {
	if !reach.Accepts(text) {
		return address{}
	}
	if a, err := netip.ParseAddr(text); err == nil {
		return address{addr: a.Unmap().WithZone("")}
	}
	host := dns.Fqdn(text)
	if _, ok := dns.IsDomainName(host); !ok || host == "." {
		return address{}
	}
	return address{host: host}
}

// ipVersions has the wire.Reach.IPVersion for each kind of record.
var ipVersions = [kindCount]int{kindA: 4, kindAAAA: 6}

// nodeAddress is like instanceAddress, for a node.
func nodeAddress(n *wire.Node, wan bool, kind recordKind) address {
	return instanceAddress(&wire.CheckServiceNode{Node: n, Service: &wire.NodeService{}}, wan, kind)
}

// instanceAddress returns the address of an instance for a kind of record, or the zero value. wan means that the instance is in
// another datacenter and has to be reached at its WAN address.
func instanceAddress(instance *wire.CheckServiceNode, wan bool, kind recordKind) address {
	if a := reachableAddress(instance, wire.Reach{WAN: wan, IPVersion: ipVersions[kind]}); a != (address{}) {
		return a
	}
	// There is no address for this IP version. Look again without a version, but accept only a host name: a host name becomes a
	// CNAME record, which answers questions of all types (RFC 1034).
	return address{host: reachableAddress(instance, wire.Reach{WAN: wan}).host}
}

// reachableAddress returns the address of the service or, if the service has none for this caller, that of its node.
func reachableAddress(instance *wire.CheckServiceNode, reach wire.Reach) address {
	if text := reach.ServiceAddress(instance.Service.Address, instance.Service.TaggedAddresses); text != "" {
		return parseAddress(text, reach)
	}
	a := parseAddress(reach.NodeAddress(instance.Node.Address, instance.Node.TaggedAddresses), reach)
	a.isNode = a.addr.IsValid() && a.addr == parseAddress(instance.Node.Address, reach).addr
	return a
}

func instancePort(s *wire.NodeService, wan bool) uint16 {
	port := wire.Reach{WAN: wan}.ServicePort(s.MainPort(), s.TaggedAddresses)
	return uint16(min(max(port, 0), 65535))
}
