package httpapi

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"lictor/internal/peercred"
)

// This file decides about the ordinary users of this machine, by two rules:
//   - They may do whatever any other machine may do. Refusing them would protect nothing.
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

// otherMachinesMay reports whether another machine may use a restricted route without a client certificate or a token of its own.
func (a *API) otherMachinesMay(need access, method string) bool {
	writers := a.cfg.AllowWriteHTTPFrom
	onlyLoopbackWrites := len(writers) > 0 && !slices.ContainsFunc(writers, func(p netip.Prefix) bool { return !p.Addr().IsLoopback() })
	if need == authority || mayWrite(method) && onlyLoopbackWrites {
		return false
	}
	plain, secure := a.listenersWithoutCertificates()
	overHTTPS := slices.ContainsFunc(secure, isBeyondLoopback)
	overPlainHTTP := need.isControl() && slices.ContainsFunc(plain, isBeyondLoopback)
	return overHTTPS || overPlainHTTP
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

// isBeyondLoopback reports whether other machines can connect to the address of a listener.
func isBeyondLoopback(addr string) bool {
	tcp, err := netip.ParseAddrPort(addr)
	return err == nil && !tcp.Addr().IsLoopback()
}
