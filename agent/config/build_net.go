package config

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/go-sockaddr/template"

	"lictor/agent/config/discover"
)

// expandAddr evaluates text if it is an address template, and splits it into words.
func expandAddr(text string) ([]string, error) {
	if strings.Contains(text, "{{") {
		out, err := template.Parse(text)
		if err != nil {
			return nil, errors.New("the address template cannot be evaluated")
		}
		text = out
	}
	return strings.Fields(text), nil
}

// parseAddr parses an IP address, which may stand in brackets.
func parseAddr(text string) (netip.Addr, error) {
	a, err := netip.ParseAddr(strings.Trim(text, "[]"))
	if err != nil {
		return a, fmt.Errorf("%.64q is not an IP address", text)
	}
	return a.Unmap(), nil
}

// addrWords returns the addresses in the value of key, which may be an address template. It adds an error if the template cannot
// be evaluated.
func (b *builder) addrWords(key string) []string {
	words, err := expandAddr(b.str(key))
	if err != nil {
		b.errorf("%s: %w", b.keyAt(key), err)
	}
	return words
}

// machineErrorf adds an error about a setting that does not fit this machine. If the
// configuration may be for another machine, it adds to Config.Missing instead.
func (b *builder) machineErrorf(format string, args ...any) {
	if b.env.mayBeOtherMachine {
		b.missing = append(b.missing, fmt.Sprintf(format, args...))
	} else {
		b.errorf(format, args...)
	}
}

// isTemplate reports whether the value of key is an address template.
func (b *builder) isTemplate(key string) bool { return strings.Contains(b.str(key), "{{") }

// advertised returns the address at key, or the result of fallback if the key is not set. It also
// calls fallback if a template finds no address on this machine, because the agent can usually be
// reached at the default address.
func (b *builder) advertised(key string, fallback func() netip.Addr) netip.Addr {
	if b.str(key) == "" {
		return fallback()
	}
	if words, err := expandAddr(b.str(key)); b.isTemplate(key) && len(words) == 0 && err == nil {
		addr := fallback()
		if addr.IsValid() {
			b.warnf("%s: the template finds no address on this machine; the agent advertises %s", b.keyAt(key), addr)
		}
		return addr
	}
	return b.ipAddr(key)
}

// ipAddr returns the IP address at key. It returns the zero Addr if the address is not valid, and
// adds an error.
func (b *builder) ipAddr(key string) netip.Addr {
	var addr netip.Addr
	words, err := expandAddr(b.str(key))
	if len(words) == 1 {
		addr, err = parseAddr(words[0])
	}
	switch {
	case err != nil:
		b.errorf("%s: %w", b.keyAt(key), err)
	case len(words) == 1:
		b.resolved[key] = []string{addr.String()}
	case b.isTemplate(key):
		b.templateFailed = true
		b.machineErrorf("%s must be exactly one IP address, but the template finds %d", b.keyAt(key), len(words))
	default:
		b.errorf("%s must be exactly one IP address, not %d", b.keyAt(key), len(words))
	}
	return addr
}

// ipAddrOr returns the IP address at key, or fallback if the key is not set or not valid.
func (b *builder) ipAddrOr(key string, fallback netip.Addr) netip.Addr {
	if b.str(key) == "" {
		return fallback
	}
	return cmp.Or(b.ipAddr(key), fallback)
}

// joinAddrs returns the addresses to join, and the queries that find more addresses at cloud
// providers.
func (b *builder) joinAddrs(key string) (addrs []string, clouds []*discover.Query) {
	b.filterItems(key, func(item *treeNode) error {
		if !discover.IsQuery(item.str) {
			words, err := expandAddr(item.str)
			addrs = append(addrs, words...)
			return err
		}
		q, err := discover.Parse(item.str)
		if err != nil {
			return fmt.Errorf("cloud auto-join: %w", err)
		}
		warnings, err := q.Check()
		if err != nil {
			return fmt.Errorf("cloud auto-join: %w", err)
		}
		for _, w := range warnings {
			b.warnf("%s: key \"%s[%d]\": cloud auto-join: %s", item.place, key, item.index, w)
		}
		clouds = append(clouds, q)
		return nil
	})
	return addrs, clouds
}

// httpsPort is the port of the HTTPS API if the cluster has decided that all agents have one.
const httpsPort = 8501

// onlyHTTPS is the value of Member.API if agents serve plain HTTP only to their own machine.
const onlyHTTPS = "only-https"

// ports returns the ports, with -1 for each port that is turned off.
func (b *builder) ports() Ports {
	port := func(name string) int {
		n := b.num("ports." + name)
		if n > 65535 {
			b.errorf("%s must be 65535 or less", b.keyAt("ports."+name))
		}
		if n <= 0 {
			return -1
		}
		return n
	}
	p := Ports{
		DNS: port("dns"), HTTP: port("http"), HTTPS: port("https"), RPC: port("rpc"),
		SerfLAN: port("serf_lan"), SerfWAN: port("serf_wan"), Server: port("server"),
	}
	// If the cluster has decided on HTTPS for the API (lictor secure), the user's files cannot turn that port off.
	if b.joining.API != "" && p.HTTPS < 0 {
		if b.configured("ports.https") {
			b.outdated = append(b.outdated, b.keyAt("ports.https")+" turns HTTPS off: set a port, or remove it")
		}
		p.HTTPS = httpsPort
	}
	if p.SerfLAN < 0 {
		b.errorf("%s must be greater than zero", b.keyAt("ports.serf_lan"))
	}
	if p.Server < 0 {
		b.errorf("%s must be greater than zero", b.keyAt("ports.server"))
	}
	return p
}

func (b *builder) network(n *Network) {
	n.Bind = b.ipAddr("bind_addr")
	n.SerfLANAllowed = b.prefixes("serf_lan_allowed_cidrs")
	n.SerfWANAllowed = b.prefixes("serf_wan_allowed_cidrs")
	n.TaggedAddrs = b.dict("tagged_addresses")
	if m := n.UnixSockets.Mode; m != "" {
		if v, err := strconv.ParseUint(m, 8, 32); err != nil || v > 0o777 {
			b.errorf("%s must be an octal mode such as 0600", b.keyAt("unix_sockets.mode"))
		}
	}
	// A template for another machine may find no address here. Any address will do to check the remaining settings.
	if !n.Bind.IsValid() && b.env.mayBeOtherMachine {
		n.Bind = netip.IPv4Unspecified()
	}
	if !n.Bind.IsValid() {
		return // ipAddr has added an error, and the addresses below depend on this one
	}
	n.SerfLAN = b.ipAddrOr("serf_lan", n.Bind)
	n.SerfWAN = b.ipAddrOr("serf_wan", n.Bind)
	n.Client = b.clientAddrs()

	n.AdvertiseLAN = b.advertised("advertise_addr", func() netip.Addr {
		if n.Bind.IsUnspecified() {
			return b.detectAdvertiseAddr(n.Bind)
		}
		return n.Bind
	})
	n.AdvertiseWAN = b.advertised("advertise_addr_wan", func() netip.Addr { return n.AdvertiseLAN })
	for key, a := range map[string]netip.Addr{"advertise_addr": n.AdvertiseLAN, "advertise_addr_wan": n.AdvertiseWAN} {
		if a.IsValid() && a.IsUnspecified() && b.isSet(key) {
			b.errorf("%s must not be %s, because other agents cannot connect to that", b.keyAt(key), a)
		}
	}
	b.tagAddrs(n, "lan", "advertise_addr", n.AdvertiseLAN)
	b.tagAddrs(n, "wan", "advertise_addr_wan", n.AdvertiseWAN)
	// As in Consul, advertise_addr_ipv6 also holds for other datacenters. advertise_addr_ipv4 does not.
	wanIsIPv6 := b.isSet("advertise_addr_wan") && n.AdvertiseWAN.Is6()
	hasOwnIPv6 := wanIsIPv6 || b.isSet("advertise_addr_wan_ipv6")
	if lan := n.TaggedAddrs["lan_ipv6"]; lan != "" && b.isSet("advertise_addr_ipv6") && !hasOwnIPv6 {
		n.TaggedAddrs["wan_ipv6"] = lan
	}
}

// tagAddrs sets the tagged addresses of one network. addr is the advertised address at key. For example, with the name "lan"
// and the key "advertise_addr":
//   - "lan" gets addr.
//   - "lan_ipv4" gets the value of advertise_addr_ipv4, or else addr if addr is an IPv4 address.
//   - "lan_ipv6" is set in the same way.
func (b *builder) tagAddrs(n *Network, name, key string, addr netip.Addr) {
	if addr.IsValid() {
		n.TaggedAddrs[name] = addr.String()
	}
	for version, hasVersion := range map[string]func(netip.Addr) bool{"IPv4": netip.Addr.Is4, "IPv6": netip.Addr.Is6} {
		suffix := "_" + strings.ToLower(version)
		a := cmp.Or(b.advertisedForVersion(key+suffix, version, hasVersion), addr)
		if hasVersion(a) {
			n.TaggedAddrs[name+suffix] = a.String()
		}
	}
}

// advertisedForVersion returns the address at a key for one IP version, such as advertise_addr_ipv6. It returns the zero Addr
// if the key is not set or is wrong. A wrong value is not an error but a fault (see Config.Faults): the agent runs without this address.
func (b *builder) advertisedForVersion(key, version string, hasVersion func(netip.Addr) bool) netip.Addr {
	before := len(b.found)
	a := b.advertised(key, func() netip.Addr { return netip.Addr{} })
	isMalformed := len(b.found[before:].with(fatal)) > 0
	usable := hasVersion(a) && !a.IsUnspecified()
	unsuitable := a.IsValid() && !usable
	if isMalformed || unsuitable {
		b.found = b.found[:before] // the fault replaces the errors that b.advertised has added
		b.faultAndReset(key, "must be an %s address that other agents can connect to", version)
		return netip.Addr{}
	}
	return a
}

var localhost = netip.AddrFrom4([4]byte{127, 0, 0, 1})

func addrStrings(list []netip.Addr) []string {
	words := make([]string, len(list))
	for i, a := range list {
		words[i] = a.String()
	}
	return words
}

// addrs parses the words of key as IP addresses. An invalid word is skipped, and listed in Config.Faults. If no word is
// valid, each is an error.
func (b *builder) addrs(key string, words []string) []netip.Addr {
	var out []netip.Addr
	var parseErrs []error
	seen := map[netip.Addr]bool{}
	for _, w := range words {
		a, err := parseAddr(w)
		if err != nil {
			parseErrs = append(parseErrs, fmt.Errorf("%s: %w", b.keyAt(key), err))
		} else if !seen[a] {
			seen[a] = true
			out = append(out, a)
		}
	}
	for _, err := range parseErrs {
		if len(out) == 0 {
			b.errorf("%w", err)
		} else {
			b.faultf(runsWithout, "%w", err)
		}
	}
	return out
}

func (b *builder) clientAddrs() []netip.Addr {
	out := b.addrs("client_addr", b.addrWords("client_addr"))
	if len(out) == 0 {
		b.warnf("%s has no address: the API, DNS and the local RPC are off, except where \"addresses\" sets one", b.keyAt("client_addr"))
	}
	b.resolved["client_addr"] = addrStrings(out)
	return out
}

// listeners returns the addresses of the HTTP and HTTPS API, DNS and the local RPC. HTTPS is off if it has no certificate. The
// local RPC may listen beyond loopback only with rpc_auth_key.
func (b *builder) listeners(c *Config) Listeners {
	var l Listeners
	l.HTTP = b.listenAddrs("http", c.Ports.HTTP, c.Network.Client)
	if b.joining.API == onlyHTTPS {
		l.HTTP = b.localHTTPAddrs(l.HTTP, c.Ports.HTTP)
	}
	l.HTTPS = b.listenAddrs("https", c.Ports.HTTPS, c.Network.Client)
	if len(l.HTTPS) > 0 && !b.hasHTTPSCertificate(c) {
		b.warnf("%s: HTTPS is off, because it has no certificate; set \"cert_file\" and \"key_file\"", b.keyAt("ports.https"))
		l.HTTPS = nil
	}
	l.DNS = b.listenAddrs("dns", c.Ports.DNS, c.Network.Client)
	// The local RPC stays on loopback unless addresses.rpc sets another address. Opening the
	// API to the network with client_addr must not open the local RPC too.
	loopback := slices.DeleteFunc(slices.Clone(c.Network.Client), func(a netip.Addr) bool { return !a.IsLoopback() })
	if len(loopback) == 0 && len(c.Network.Client) > 0 {
		loopback = []netip.Addr{localhost}
	}
	l.RPC = b.listenAddrs("rpc", c.Ports.RPC, loopback)
	reliesOnRPC := !b.sources.dev && (b.configured("addresses.rpc") || b.configured("rpc_auth_key"))
	l.OptionalRPC = !b.configured("ports.rpc") && !reliesOnRPC
	l.OptionalHTTPS = !b.configured("ports.https") && b.sources.dev
	if c.HTTP.RPCAuthKey.Empty() {
		for _, addr := range l.RPC {
			if ap, err := netip.ParseAddrPort(addr); err == nil && !ap.Addr().IsLoopback() {
				b.needsf("rpc_auth_key", "%s: %s is not a loopback address; to let the local RPC listen there, set \"rpc_auth_key\"",
					b.keyAt("addresses.rpc"), ap.Addr())
			}
		}
	}
	l.HTTP, l.HTTPS, l.DNS, l.RPC = withoutCovered(l.HTTP), withoutCovered(l.HTTPS), withoutCovered(l.DNS), withoutCovered(l.RPC)
	return l
}

// withoutCovered removes the addresses that a wildcard among addrs covers, and that cannot be bound beside it. Of the two wildcards
// it keeps 0.0.0.0, which also works on a machine without IPv6.
func withoutCovered(addrs []string) []string {
	for _, wildcard := range []string{"0.0.0.0:", "[::]:"} {
		isWildcard := func(addr string) bool { return strings.HasPrefix(addr, wildcard) }
		if slices.ContainsFunc(addrs, isWildcard) {
			return slices.DeleteFunc(addrs, func(addr string) bool { return !isWildcard(addr) && !strings.HasPrefix(addr, "unix://") })
		}
	}
	return addrs
}

// hasHTTPSCertificate reports whether the agent has a certificate for HTTPS by the time that it opens the port.
func (b *builder) hasHTTPSCertificate(c *Config) bool {
	inFiles := c.TLS.HTTPS.CertFile != "" || c.TLS.HTTPS.KeyFile != ""
	fromAutoEncrypt := c.AutoEncrypt.TLS && c.TLS.InternalRPC.CertFile == ""
	return c.createsHTTPSCertificate() || inFiles || fromAutoEncrypt || c.Member.Wanted()
}

// localHTTPAddrs returns the plain HTTP addresses that only this machine can reach. If addrs has no such address, it
// substitutes localhost, because the command line and local programs need plain HTTP.
func (b *builder) localHTTPAddrs(addrs []string, port int) []string {
	local := slices.DeleteFunc(slices.Clone(addrs), func(text string) bool {
		addr, err := netip.ParseAddrPort(text)
		return err == nil && !addr.Addr().IsLoopback()
	})
	if len(local) == 0 && len(addrs) > 0 {
		local = []string{netip.AddrPortFrom(localhost, uint16(port)).String()}
	}
	return local
}

// listenAddrs returns the addresses of one of the agent's interfaces, such as "http" or "dns": those in addresses.<name>, or
// defaultAddrs if that key is not set. If the port is turned off, it returns nil, even if there are unix sockets.
func (b *builder) listenAddrs(name string, port int, defaultAddrs []netip.Addr) (out []string) {
	key, addrs := "addresses."+name, defaultAddrs
	if strings.TrimSpace(b.str(key)) != "" {
		words := b.addrWords(key)
		if len(words) == 0 && port > 0 {
			b.warnOfChange(closedInterface, "%s: the template finds no address on this machine, so this interface is off", b.keyAt(key))
		}
		var ips []string
		seen := map[string]bool{}
		for _, w := range words {
			switch path, isUnix := strings.CutPrefix(w, "unix://"); {
			case !isUnix:
				ips = append(ips, w)
			case name == "dns":
				b.errorf("%s cannot be a unix socket", b.keyAt(key))
			case path == "":
				b.errorf("%s: a unix socket needs a path, as in unix:///run/lictor.sock", b.keyAt(key))
			case !seen[w]:
				seen[w] = true
				if !filepath.IsAbs(path) {
					b.warnOnce(key, "%s: the socket is relative to the agent's working directory; an absolute path begins with unix:///", b.keyAt(key))
				}
				out = append(out, w)
			}
		}
		addrs = b.addrs(key, ips)
	}
	if port <= 0 {
		return nil
	}
	for _, a := range addrs {
		out = append(out, netip.AddrPortFrom(a, uint16(port)).String())
	}
	return out
}

// socket is one address on which the agent listens.
type socket struct {
	key  string         // the configuration key of its port
	addr netip.AddrPort // not valid for a unix socket
	unix string
}

// sockets returns all addresses on which an agent listens.
func (c *Config) sockets() (all []socket) {
	add := func(key string, list ...string) {
		for _, s := range list {
			if path, ok := strings.CutPrefix(s, "unix://"); ok {
				all = append(all, socket{key: key, unix: path})
			} else if ap, err := netip.ParseAddrPort(s); err == nil {
				all = append(all, socket{key: key, addr: ap})
			}
		}
	}
	addPort := func(key string, a netip.Addr, port int) {
		if a.IsValid() && port > 0 {
			all = append(all, socket{key: key, addr: netip.AddrPortFrom(a, uint16(port))})
		}
	}
	add("ports.dns", c.Listeners.DNS...)
	add("ports.http", c.Listeners.HTTP...)
	add("ports.https", c.Listeners.HTTPS...)
	add("ports.rpc", c.Listeners.RPC...)
	if c.Node.Server {
		addPort("ports.server", c.Network.Bind, c.Ports.Server)
		addPort("ports.serf_wan", c.Network.SerfWAN, c.Ports.SerfWAN)
	}
	addPort("ports.serf_lan", c.Network.SerfLAN, c.Ports.SerfLAN)
	return all
}

// clashes reports whether s and o belong to different interfaces, such as HTTP and DNS, and cannot both be opened.
func (s socket) clashes(o socket) bool {
	return s.key != o.key && s.unix == o.unix && s.addr.Port() == o.addr.Port() && overlap(s.addr.Addr(), o.addr.Addr())
}

// onSharedPorts returns the sockets whose port or path is used by several keys. Only they can clash.
func onSharedPorts(all []socket) []socket {
	type port struct {
		unix   string
		number uint16
	}
	firstKey, isShared := map[port]string{}, map[port]bool{}
	for _, s := range all {
		p := port{s.unix, s.addr.Port()}
		firstKey[p] = cmp.Or(firstKey[p], s.key)
		isShared[p] = isShared[p] || firstKey[p] != s.key
	}
	return slices.DeleteFunc(all, func(s socket) bool { return !isShared[port{s.unix, s.addr.Port()}] })
}

// isOptional reports whether the agent goes without s if its port is taken.
func (l Listeners) isOptional(s socket) bool {
	return s.key == "ports.https" && l.OptionalHTTPS || s.key == "ports.rpc" && l.OptionalRPC
}

// withoutClashes removes the addresses of an optional interface that another interface uses. key names its port.
func (b *builder) withoutClashes(c *Config, key string, addrs []string) []string {
	all := onSharedPorts(c.sockets())
	return slices.DeleteFunc(addrs, func(text string) bool {
		addr, err := netip.ParseAddrPort(text)
		own := socket{key: key, addr: addr}
		i := slices.IndexFunc(all, own.clashes)
		givesWay := err == nil && i >= 0 && c.Listeners.isOptional(own)
		if givesWay && b.sources.dev {
			b.warnf("%s uses port %d, so this agent does not use the default for %q", b.keyAt(all[i].key), addr.Port(), key)
		}
		return givesWay
	})
}

// checkListeners adds an error if two interfaces use the same port or unix socket, unless one of them is optional.
func (b *builder) checkListeners(c *Config) {
	c.Listeners.HTTPS = b.withoutClashes(c, "ports.https", c.Listeners.HTTPS)
	c.Listeners.RPC = b.withoutClashes(c, "ports.rpc", c.Listeners.RPC)
	all := onSharedPorts(c.sockets())
	for i, x := range all {
		for _, y := range all[i+1:] {
			switch {
			case !x.clashes(y):
			case x.unix != "":
				b.errorf("keys %q and %q both use the unix socket %s", x.key, y.key, x.unix)
			default:
				movable := x.key // a default port can be changed elsewhere
				if b.configured(movable) {
					movable = y.key
				}
				b.needsf(movable, "keys %q and %q both use port %d (%s and %s)", x.key, y.key, x.addr.Port(), x.addr, y.addr)
			}
		}
	}
}

// overlap reports whether two sockets cannot use the same port on the addresses a and b.
// In Go, each of the wildcards 0.0.0.0 and :: covers both IP versions.
func overlap(a, b netip.Addr) bool {
	return a == b || a.IsUnspecified() || b.IsUnspecified()
}
