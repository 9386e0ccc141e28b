package wire

import (
	"cmp"
	"net/netip"
	"strings"
)

// This file chooses among the addresses of a node or a service, for DNS and for the HTTP API.

// Reach says how a caller connects to nodes and services.
type Reach struct {
	WAN       bool // the caller is in another datacenter, and has translate_wan_addrs
	IPVersion int  // 4 or 6; 0 if the caller can use both
}

// NodeAddress returns the best address of a node. The result may have the wrong IP version, so check it with Accepts.
func (r Reach) NodeAddress(address string, tagged map[string]string) string {
	return r.choose(address, func(tag string) string { return tagged[tag] })
}

// ServiceAddress is like NodeAddress, for a service. It returns "" if the address of the node applies.
func (r Reach) ServiceAddress(address string, tagged map[string]ServiceAddress) string {
	chosen := r.choose(address, func(tag string) string { return tagged[tag].Address })
	// Consul's agents copy the untagged address of a service to wan_ipv4 or wan_ipv6. That copy must not hide the address in wan.
	if wan := tagged["wan"].Address; r.WAN && chosen == address && r.Accepts(wan) {
		return wan
	}
	return chosen
}

// ServicePort returns the port of a service. As in Consul, only the tag wan can replace it.
func (r Reach) ServicePort(port int, tagged map[string]ServiceAddress) int {
	if r.WAN {
		return cmp.Or(tagged["wan"].Port, port)
	}
	return port
}

// Accepts reports whether address is a host name, or an IP address of a version that the caller can use.
func (r Reach) Accepts(address string) bool {
	if address == "" {
		return false
	}
	ip, err := netip.ParseAddr(address)
	switch {
	case err != nil:
		return !strings.ContainsAny(address, " \t\r\n:/\\\"();@$")
	case ip.Unmap().Is4():
		return r.IPVersion != 6
	default:
		return r.IPVersion != 4
	}
}

// choose returns the first address that applies to the caller: wan_ipv6, wan_ipv4, wan, lan_ipv6, lan_ipv4, untagged.
// As in Consul, the tag lan has no effect.
func (r Reach) choose(untagged string, tagged func(tag string) string) string {
	if r.WAN {
		if address := cmp.Or(r.byVersion(tagged("wan_ipv4"), tagged("wan_ipv6")), tagged("wan")); address != "" {
			return address
		}
	}
	return cmp.Or(r.byVersion(tagged("lan_ipv4"), tagged("lan_ipv6")), untagged)
}

// byVersion returns the tagged address for the caller's IP version, or "". It skips an address that does not suit its tag.
func (r Reach) byVersion(v4, v6 string) string {
	switch {
	case r.IPVersion != 4 && Reach{IPVersion: 6}.Accepts(v6):
		return v6
	case r.IPVersion != 6 && Reach{IPVersion: 4}.Accepts(v4):
		return v4
	}
	return ""
}
