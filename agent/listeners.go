package agent

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	apilistener "lictor/agent/httpapi/listener"
	"lictor/agent/localrpc"
)

// listenKind is the kind of a listener. It decides which part of the agent serves it.
type listenKind string

const (
	listenRPC      listenKind = "rpc" // the server RPC port
	listenHTTP     listenKind = "http"
	listenHTTPS    listenKind = "https"
	listenLocalRPC listenKind = "local rpc" // for the command line
)

// apiKinds are the kinds of listeners that a reload can open and close.
var apiKinds = []listenKind{listenHTTP, listenHTTPS}

// listener is one bound socket.
type listener struct {
	net.Listener
	kind listenKind
	addr string                // as written in config.Listeners
	api  *apilistener.Listener // nil until the API serves it
}

// name returns the listener's name in reports, such as "HTTPS on 127.0.0.1:8501".
func (l *listener) name() string {
	return strings.ToUpper(string(l.kind)) + " on " + l.addr
}

// retire closes the listener. The API still finishes the answers that are under way.
func (l *listener) retire() {
	if l.api != nil {
		l.api.Retire()
	} else {
		l.Close()
	}
}

// listeners holds the bound sockets. All are bound before this agent announces itself to
// the cluster. So if a port is taken, the agent does not start, and the cluster is not
// disturbed.
type listeners struct {
	mu   sync.Mutex // guards open
	open []*listener
}

// bindListeners binds the listeners that cfg names. If it fails, nothing stays bound.
func bindListeners(ctx context.Context, cfg *config.Config, log hclog.Logger) (_ *listeners, err error) {
	l := &listeners{}
	defer func() {
		if err != nil {
			l.close()
		}
	}()
	if cfg.Node.Server {
		addr := netip.AddrPortFrom(cfg.Network.Bind, uint16(cfg.Ports.Server))
		ln, err := new(net.ListenConfig).Listen(ctx, "tcp", addr.String())
		if err != nil {
			return nil, fmt.Errorf("ports.server: %w", err)
		}
		l.open = append(l.open, &listener{Listener: ln, kind: listenRPC, addr: addr.String()})
	}
	for _, kind := range []listenKind{listenHTTP, listenHTTPS, listenLocalRPC} {
		for _, addr := range wantedAddrs(cfg, kind) {
			ln := &listener{kind: kind, addr: addr}
			if err := ln.bindOrSkip(ctx, cfg, log); err != nil {
				return nil, err
			}
			if ln.isBound() {
				l.open = append(l.open, ln)
			}
		}
	}
	return l, nil
}

// wantedAddrs returns the addresses in cfg for a kind of listener.
func wantedAddrs(cfg *config.Config, kind listenKind) []string {
	switch kind {
	case listenHTTP:
		return cfg.Listeners.HTTP
	case listenHTTPS:
		return cfg.Listeners.HTTPS
	case listenLocalRPC:
		return cfg.Listeners.RPC
	}
	return nil
}

// isOptional reports whether the agent goes without a kind of listener if it cannot bind the address.
func isOptional(cfg *config.Config, kind listenKind) bool {
	return kind == listenHTTPS && cfg.Listeners.OptionalHTTPS || kind == listenLocalRPC && cfg.Listeners.OptionalRPC
}

// skipMessages has the log message for each kind of listener that can be optional.
var skipMessages = map[listenKind]string{
	listenHTTPS: "HTTPS is off, because its address cannot be used (set ports.https to choose another port)",
	listenLocalRPC: "the local RPC is off, because its address cannot be used; " +
		"commands use the HTTP API (set ports.rpc to choose another port)",
}

// bindOrSkip is like bind, but only logs the failure of an optional listener, which then stays unbound.
func (l *listener) bindOrSkip(ctx context.Context, cfg *config.Config, log hclog.Logger) error {
	err := l.bind(ctx, cfg)
	if err != nil && isOptional(cfg, l.kind) {
		log.Info(skipMessages[l.kind], "addr", l.addr, "error", err)
		return nil
	}
	return err
}

func (l *listener) isBound() bool { return l.Listener != nil }

// bind binds the address of a listener for the API or the local RPC. Unix sockets of both
// get their owner and mode from localrpc.Listen.
func (l *listener) bind(ctx context.Context, cfg *config.Config) (err error) {
	if l.kind == listenLocalRPC || strings.HasPrefix(l.addr, "unix://") {
		// The HTTP API checks tokens itself. The local RPC authenticates its callers only if it has a key.
		authenticates := l.kind != listenLocalRPC || !cfg.HTTP.RPCAuthKey.Empty()
		l.Listener, err = localrpc.Listen(ctx, l.addr, authenticates, localrpc.SocketOptions(cfg.Network.UnixSockets))
	} else {
		l.Listener, err = new(net.ListenConfig).Listen(ctx, "tcp", l.addr)
	}
	if err != nil {
		key := map[listenKind]string{listenHTTP: "http", listenHTTPS: "https", listenLocalRPC: "rpc"}[l.kind]
		return fmt.Errorf("addresses.%s, ports.%s: %w", key, key, err)
	}
	return nil
}

// serveAPI serves the API on a listener until the agent stops or the listener is retired.
func (a *Agent) serveAPI(ln *listener) {
	ln.api = a.api.Listener(ln.Listener, ln.kind == listenHTTPS)
	a.lifecycle.Go(string(ln.kind), ln.api.Serve)
}

// logLocalRPC logs the address of the local RPC if it is not one of the client addresses in the start banner. The local
// RPC stays on loopback even if the API does not.
func (l *listeners) logLocalRPC(client []netip.Addr, log hclog.Logger) {
	for _, ln := range l.ofKind(listenLocalRPC) {
		addr, err := netip.ParseAddrPort(ln.Addr().String())
		if err != nil || !slices.Contains(client, addr.Addr()) {
			log.Info("the local RPC does not listen on client_addr", "addr", ln.Addr().String())
		}
	}
}

// ofKind returns the listeners of some kinds, in the order of kinds.
func (l *listeners) ofKind(kinds ...listenKind) (found []*listener) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, kind := range kinds {
		for _, ln := range l.open {
			if ln.kind == kind {
				found = append(found, ln)
			}
		}
	}
	return found
}

// addrs returns the addresses of the listeners of a kind, as host:port or unix:///path.
func (l *listeners) addrs(kind listenKind) []string {
	var found []string
	for _, ln := range l.ofKind(kind) {
		if tcp, ok := ln.Addr().(*net.TCPAddr); ok {
			found = append(found, tcp.String())
		} else {
			found = append(found, ln.addr)
		}
	}
	return found
}

// replace removes some listeners from the list, without closing them, and adds others.
func (l *listeners) replace(removed, added []*listener) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open = slices.DeleteFunc(l.open, func(ln *listener) bool { return slices.Contains(removed, ln) })
	l.open = append(l.open, added...)
}

// port returns the TCP port of the first listener of a kind. It returns -1 if there is
// none, and 0 for a unix socket.
func (l *listeners) port(kind listenKind) int {
	found := l.ofKind(kind)
	if len(found) == 0 {
		return -1
	}
	if a, ok := found[0].Addr().(*net.TCPAddr); ok {
		return a.Port
	}
	return 0
}

// withBoundHTTPS returns cfg with HTTPS as the agent serves it, which differs if the agent goes without its optional port.
func (l *listeners) withBoundHTTPS(cfg *config.Config) *config.Config {
	if !cfg.Listeners.OptionalHTTPS || len(l.ofKind(listenHTTPS)) > 0 {
		return cfg
	}
	bound := *cfg
	bound.Ports.HTTPS, bound.Listeners.HTTPS = -1, nil
	return &bound
}

// close closes every listener. The parts of the agent that serve them may have closed some of them already.
func (l *listeners) close() {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ln := range l.open {
		ln.Close() // nothing is served any more, so an error does not matter
	}
}
