package dns

import (
	"context"
	"encoding/hex"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

const (
	zone4 = "in-addr.arpa."
	zone6 = "ip6.arpa."
)

// reverseAddr returns the address that a name in the reverse zones stands for. ok is
// false if the name is in neither zone. If the name is incomplete or malformed, ok is
// true and addr is invalid.
func reverseAddr(name string) (addr netip.Addr, ok bool) {
	if rest, ok := trimZone(name, zone4); ok {
		parts := strings.Split(rest, ".")
		slices.Reverse(parts)
		addr, err := netip.ParseAddr(strings.Join(parts, "."))
		if err != nil || !addr.Is4() {
			return netip.Addr{}, true
		}
		return addr, true
	}
	rest, ok := trimZone(name, zone6)
	if !ok {
		return netip.Addr{}, false
	}
	digits := strings.Split(rest, ".")
	slices.Reverse(digits)
	b, err := hex.DecodeString(strings.Join(digits, ""))
	if err != nil || len(b) != 16 || len(digits) != 32 {
		return netip.Addr{}, true
	}
	return netip.AddrFrom16([16]byte(b)).Unmap(), true
}

// isNetwork reports whether a name in the reverse zones stands for a network, as 10.in-addr.arpa
// does. The names of its addresses are below it.
func isNetwork(name string) bool {
	for zone, addressLabels := range map[string]int{zone4: 4, zone6: 32} {
		rest, ok := trimZone(name, zone)
		if !ok {
			continue
		}
		missingLabels := addressLabels
		if rest != "" {
			missingLabels -= 1 + strings.Count(rest, ".")
		}
		// The name is valid if zeros complete it to an address.
		addr, _ := reverseAddr(strings.Repeat("0.", max(missingLabels, 0)) + name)
		return missingLabels > 0 && addr.IsValid()
	}
	return false
}

// respondReverse answers with the names of the node or services that have addr. These are PTR records, whatever type the question asks
// for. If the catalog does not have addr or cannot be read, or addr is invalid, the question goes to the recursors.
func (s *Server) respondReverse(ctx context.Context, q *query, addr netip.Addr) (*dns.Msg, error) {
	z := s.mainZone()
	names := s.targetNames(z, "") // of this datacenter
	var targets []string
	if addr.IsValid() {
		node, services, err := s.owners(ctx, q, addr)
		if err != nil && !errors.Is(err, errWouldBlock) && ctx.Err() == nil && len(q.settings.recursors) > 0 {
			s.log.warnLimited("cannot search the catalog for an address, asking the recursors", "error", err)
			return s.forward(ctx, q)
		}
		if err != nil {
			return nil, err
		}
		if target := names.node(node); target != "" {
			targets = append(targets, target)
		} else {
			for _, name := range services {
				if target := names.service(name); target != "" && !slices.Contains(targets, target) {
					targets = append(targets, target)
				}
			}
		}
	}
	if len(targets) == 0 {
		if len(q.settings.recursors) == 0 {
			return s.notInCatalog(q, z, isNetwork(q.lower)), nil
		}
		m, err := s.forward(ctx, q)
		if err == nil && m.Rcode == dns.RcodeNameError && isNetwork(q.lower) {
			// The answer is NODATA: the catalog may have addresses in this network, which the recursor cannot know.
			return s.negative(q, z, dns.RcodeSuccess), nil
		}
		return m, err
	}
	m := q.authoritative()
	for _, t := range targets {
		m.Answer = append(m.Answer, &dns.PTR{Hdr: header(q.Name, dns.TypePTR, 0), Ptr: t})
	}
	droppedAnswers := s.dropUntilFits(q, m)
	m.Truncated = droppedAnswers
	return m, nil
}

// owners returns the node that has the address, or, if there is none, the services that
// have it.
func (s *Server) owners(ctx context.Context, q *query, addr netip.Addr) (node string, services []string, err error) {
	if local := s.cfg.Source.State(); local != nil && s.canUseState(q.settings, local) {
		return local.Owners(addr)
	}
	found, err := s.ownersOrRecall(ctx, q, addr)
	if err != nil {
		return "", nil, err
	}
	return found.Node, found.Services, nil
}

// ownersFromServers asks any server for the owners of addr, or the leader if the settings demand it.
func (s *Server) ownersFromServers(ctx context.Context, q *query, addr netip.Addr) (*wire.AddressOwners, error) {
	timeout := lookupTimeout
	if len(q.settings.recursors) > 0 {
		timeout = ownersTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	found, err := s.askOwners(ctx, q, addr, wire.QueryOptions{AllowStale: q.settings.AllowStale})
	if err == nil && s.tooStale(q.settings, found.LastContact) {
		found, err = s.askOwners(ctx, q, addr, wire.QueryOptions{})
	}
	if err != nil {
		return nil, err
	}
	s.counters.countIfStale(found.LastContact)
	return found, nil
}

// retryMethodAfter is how long Catalog.AddressOwners is not tried after a server did not
// know it.
const retryMethodAfter = time.Minute

// askOwners asks the servers for the owners of addr. Consul's servers lack the method for that, so it then scans the catalog.
func (s *Server) askOwners(ctx context.Context, q *query, addr netip.Addr, o wire.QueryOptions) (*wire.AddressOwners, error) {
	if s.now().UnixNano() >= s.scanUntil.Load() {
		ctx, done, err := beginLookup(ctx, q, destination{kind: toServers})
		if err != nil {
			return nil, err
		}
		found := &wire.AddressOwners{}
		err = s.cfg.Source.RPC(ctx, wire.MethodCatalogAddressOwners,
			&wire.ServiceSpecificRequest{ServiceAddress: addr.String(), QueryOptions: o}, found)
		done()
		if !errors.Is(err, wire.ErrNoMethod) {
			return found, err
		}
		s.scanUntil.Store(s.now().Add(retryMethodAfter).UnixNano())
	}
	ctx, done, err := beginLookup(ctx, q, destination{kind: toCatalogScan})
	if err != nil {
		return nil, err
	}
	defer done()
	return s.scan(ctx, addr, o)
}

// scan finds the owners of an address with methods that Consul's servers have, too.
func (s *Server) scan(ctx context.Context, addr netip.Addr, o wire.QueryOptions) (*wire.AddressOwners, error) {
	var nodes wire.IndexedNodes
	o.Filter = `Address == "` + addr.String() + `"`
	if err := s.cfg.Source.RPC(ctx, wire.MethodCatalogListNodes, &wire.DCSpecificRequest{QueryOptions: o}, &nodes); err != nil {
		return nil, err
	}
	if len(nodes.Nodes) > 0 {
		return &wire.AddressOwners{Node: nodes.Nodes[0].Node, QueryMeta: nodes.QueryMeta}, nil
	}
	var reply wire.IndexedServiceNodes
	o.Filter = ""
	req := &wire.ServiceSpecificRequest{ServiceAddress: addr.String(), QueryOptions: o}
	if err := s.cfg.Source.RPC(ctx, wire.MethodCatalogServiceNodes, req, &reply); err != nil {
		return nil, err
	}
	found := &wire.AddressOwners{QueryMeta: reply.QueryMeta}
	for _, n := range reply.ServiceNodes {
		found.Services = append(found.Services, n.ServiceName)
	}
	return found, nil
}
