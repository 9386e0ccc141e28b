package dns

import (
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// site tells the addresses of the site from those of the internet. The defence against amplification applies only to the latter.
type site struct {
	isMember       func(netip.Addr) bool // may be nil
	interfaceAddrs func() ([]net.Addr, error)

	mu       sync.Mutex // guards the fields below
	networks []netip.Prefix
	readAt   time.Time
}

// rereadInterfaces is how long a list of this machine's networks is used. Networks come and go, such as the bridges of containers.
const rereadInterfaces = time.Second

// sharedRange is for carrier-grade NAT (RFC 6598). VPNs and container networks use it, too.
var sharedRange = netip.MustParsePrefix("100.64.0.0/10")

// contains reports whether addr is in a private range, is in a network of this machine, or belongs to a member. addr must be normalized.
func (s *site) contains(addr netip.Addr) bool {
	if addr.IsLoopback() || addr.IsPrivate() || addr.IsLinkLocalUnicast() || sharedRange.Contains(addr) {
		return true
	}
	isAttached := slices.ContainsFunc(s.ownNetworks(), func(network netip.Prefix) bool { return network.Contains(addr) })
	return isAttached || s.isMember != nil && s.isMember(addr)
}

// ownNetworks returns the networks of this machine's interfaces. The caller must not change the list.
func (s *site) ownNetworks() []netip.Prefix {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.readAt) < rereadInterfaces {
		return s.networks
	}
	addrs, err := s.interfaceAddrs()
	s.readAt = time.Now()
	if err != nil { // for example, the process is out of files
		return s.networks
	}
	s.networks = nil
	for _, a := range addrs {
		if network, err := netip.ParsePrefix(a.String()); err == nil {
			s.networks = append(s.networks, network)
		}
	}
	return s.networks
}
