package config

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// This file chooses the address that an agent advertises if its configuration names none.

// interfaceAddr is an address of this machine, with the flags of its network interface.
type interfaceAddr struct {
	netip.Addr
	flags net.Flags
}

func interfaceAddrs() ([]interfaceAddr, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list the network interfaces of this machine: %w", err)
	}
	var out []interfaceAddr
	for _, i := range interfaces {
		addrs, err := i.Addrs()
		if err != nil {
			return nil, fmt.Errorf("list the addresses of %s: %w", i.Name, err)
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				out = append(out, interfaceAddr{p.Addr().Unmap(), i.Flags})
			}
		}
	}
	return out, nil
}

// isOnNetwork reports whether a can lead other machines to this one. An address on the loopback interface cannot: it is usually a
// virtual address that several machines share.
func (a interfaceAddr) isOnNetwork() bool {
	return a.flags&net.FlagUp != 0 && a.flags&net.FlagLoopback == 0 && !a.IsLoopback()
}

// sharedRange is the address range of carrier-grade NAT (RFC 6598). Some clouds use it internally.
var sharedRange = netip.MustParsePrefix("100.64.0.0/10")

// specialRanges are reserved for single links, tunnels, tests and examples (RFC 6890).
var specialRanges = []netip.Prefix{
	netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("192.0.0.0/24"), netip.MustParsePrefix("192.0.2.0/24"),
	netip.MustParsePrefix("198.18.0.0/15"),
	netip.MustParsePrefix("2001::/23"), netip.MustParsePrefix("2001:db8::/32"), netip.MustParsePrefix("2002::/16"),
}

// advertiseCandidates returns the private IPv4 and the public IPv6 addresses among addrs. If there are none, it returns the
// addresses in specialRanges.
func advertiseCandidates(addrs []netip.Addr) []netip.Addr {
	var usual, special []netip.Addr
	for _, a := range addrs {
		isPrivate := a.IsPrivate() || sharedRange.Contains(a)
		switch {
		case slices.ContainsFunc(specialRanges, func(p netip.Prefix) bool { return p.Contains(a) }):
			special = append(special, a)
		case a.Is4() && isPrivate, a.Is6() && a.IsGlobalUnicast() && !isPrivate:
			usual = append(usual, a)
		}
	}
	if len(usual) == 0 {
		return special
	}
	return usual
}

// detectAdvertiseAddr chooses the address to advertise if the agent listens on all addresses: the only candidate with the IP
// version of bind. On a machine without a network it is the loopback address.
func (b *builder) detectAdvertiseAddr(bind netip.Addr) netip.Addr {
	all, err := b.env.addrs()
	if err != nil {
		b.errorf("key \"advertise_addr\" is not set: %w", err)
		return netip.Addr{}
	}
	kind, loopback := "private IPv4", localhost
	if bind.Is6() {
		kind, loopback = "public IPv6", netip.IPv6Loopback()
	}
	var addrs []netip.Addr
	for _, a := range all {
		if a.isOnNetwork() && a.Is4() == bind.Is4() && !slices.Contains(addrs, a.Addr) {
			addrs = append(addrs, a.Addr)
		}
	}
	found := advertiseCandidates(addrs)
	// Here each interface counts, and both IP versions. An agent that fails is started again or corrected, but one with the loopback
	// address stays cut off.
	noNetwork := !slices.ContainsFunc(all, interfaceAddr.IsGlobalUnicast)
	switch {
	case len(found) == 1:
		return found[0]
	case noNetwork:
		return loopback
	case len(found) == 0:
		b.machineErrorf("%s is %s, and this machine has no %s address to advertise "+
			"(the loopback interface and interfaces that are down do not count); "+
			"set \"advertise_addr\" or \"bind_addr\" to the address that other agents connect to",
			b.keyAt("bind_addr"), bind, kind)
	default:
		b.machineErrorf("%s is %s, and this machine has several %s addresses (%s); "+
			"set \"advertise_addr\" or \"bind_addr\" to the one that other agents connect to",
			b.keyAt("bind_addr"), bind, kind, strings.Join(addrStrings(found), ", "))
	}
	return netip.Addr{}
}
