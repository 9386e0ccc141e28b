package httpapi

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"lictor/internal/peercred"
)

// This file decides about the ordinary users of this machine, by two rules:
//   - They may do whatever another machine could do from this machine's network address. Refusing them would protect nothing.
//   - The local RPC gives them the answer of this API. It asks with CheckSettings and CheckUser.

// CheckSettings returns an error if block_endpoints or allow_write_http_from forbid a request. No token overrides this refusal. from is
// the zero Addr for a unix socket.
func (a *API) CheckSettings(method, path string, from netip.Addr) error {
	if err := a.refuseBlocked(path); err != nil {
		return err
	}
	return a.refuseWriteFrom(method, from)
}

// CheckUser returns an error unless a user of this machine may send a request without a token of their own. It does not check ACLs.
//
// If the user can reach none of the API's listeners, only the reads that are open to anyone are permitted. Otherwise the local RPC
// would undo the operator's choice of HTTPS with client certificates, or of a private unix socket.
func (a *API) CheckUser(method, path string, user peercred.User) error {
	row := a.router.find(path)
	switch {
	case row == nil:
		return errNoAccessRule
	case row.isOpen(method) && method == http.MethodGet:
		return nil
	case !a.listensFor(user):
		return errOnlyOperators(user)
	case row.isOpen(method):
		return nil
	}
	return a.refuseUser(user, row.route, method)
}

// listensFor reports whether a user of the local RPC could also connect to this API, without a client certificate. All unix sockets
// of an agent have the same owner and mode.
func (a *API) listensFor(user peercred.User) bool {
	plain, secure := a.listenersWithoutCertificates()
	return slices.ContainsFunc(slices.Concat(plain, secure), func(addr string) bool {
		return user.Socket || !strings.HasPrefix(addr, "unix://")
	})
}

// isOpenOnNetwork reports whether a caller at one of this machine's network addresses may use a restricted route as other machines do:
// without a client certificate or a token of its own.
func (a *API) isOpenOnNetwork(need accessRule, method string) bool {
	if need == authority {
		return false
	}
	isOpen := func(addr string) bool {
		listener, err := netip.ParseAddrPort(addr)
		isBeyondLoopback := err == nil && !listener.Addr().IsLoopback()
		return isBeyondLoopback && (!mayWrite(method) || a.ownAddressMayWrite(listener.Addr()))
	}
	plain, secure := a.listenersWithoutCertificates()
	overHTTPS := slices.ContainsFunc(secure, isOpen)
	overPlainHTTP := need.isControl() && slices.ContainsFunc(plain, isOpen)
	return overHTTPS || overPlainHTTP
}

// ownAddressMayWrite reports whether allow_write_http_from lets this machine write to a listener from an address beyond loopback. If
// the setting names only other hosts, it gives the users of this machine nothing.
func (a *API) ownAddressMayWrite(listener netip.Addr) bool {
	writers := a.cfg.AllowWriteHTTPFrom
	if len(writers) == 0 {
		return true
	}
	interfaceAddrs, _ := a.interfaceAddrs() // after an error, no address counts
	return slices.ContainsFunc(interfaceAddrs, func(addr net.Addr) bool {
		network, err := netip.ParsePrefix(addr.String())
		own := network.Addr()
		needsZone := own.Is6() && own.IsLinkLocalUnicast() // no network contains an address with a zone
		if err != nil || own.IsLoopback() || needsZone {
			return false
		}
		reachesListener := own.Is4() == listener.Is4() || listener == netip.IPv6Unspecified()
		return reachesListener && slices.ContainsFunc(writers, func(p netip.Prefix) bool { return p.Contains(own) })
	})
}

// listenersWithoutCertificates returns the addresses of the HTTP and HTTPS listeners that ask for no client certificate.
func (a *API) listenersWithoutCertificates() (plain, secure []string) {
	if a.cfg.Addrs == nil {
		return nil, nil
	}
	plain, secure = a.cfg.Addrs()
	if a.cfg.TLS == nil || a.cfg.TLS.HTTPS().VerifyIncoming {
		return plain, nil
	}
	return plain, secure
}
