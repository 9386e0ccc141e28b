// Package sockets binds the sockets of the API, and opens and closes them in a reload. It also binds those of DNS, the local RPC and
// the server RPC port, so that the agent starts with all of them or with none, and it describes them for reports. It speaks no
// protocol, and gossip binds its own ports.
package sockets

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/dns"
	apilistener "lictor/agent/httpapi/listener"
	"lictor/agent/localrpc"
	"lictor/internal/atomicfile"
)

// Config has the addresses to listen on, as "ip:port" or "unix:///path".
type Config struct {
	RPC                        netip.AddrPort // zero on a client agent
	HTTP, HTTPS, LocalRPC, DNS []string
	// The agent goes without an optional listener if it cannot bind the address.
	OptionalHTTPS, OptionalLocalRPC bool
	LocalRPCHasKey                  bool // the local RPC authenticates its callers
	Sockets                         localrpc.SocketOptions
	ClientAddrs                     []netip.Addr // client_addr, only for the log
}

// Kind is the kind of a listener. It decides which part of the agent serves it.
type Kind string

const (
	RPC      Kind = "rpc" // the server RPC port
	HTTP     Kind = "http"
	HTTPS    Kind = "https"
	LocalRPC Kind = "local rpc" // for the command line
)

// apiKinds are the kinds of listeners that a reload can open and close.
var apiKinds = []Kind{HTTP, HTTPS}

// listener is one bound socket.
type listener struct {
	net.Listener
	kind Kind
	addr string                // as written in Config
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

// Set holds the bound sockets. All are bound before this agent announces itself to
// the cluster. So if a port is taken, the agent does not start, and the cluster is not
// disturbed.
type Set struct {
	log            hclog.Logger
	dns            []*dns.Listener
	localRPCHasKey bool
	startAPI       APIServer // see ServeAPI

	mu   sync.Mutex // guards open
	open []*listener
}

// Bind binds the listeners that cfg names. If it fails, nothing stays bound.
func Bind(ctx context.Context, cfg Config, log hclog.Logger) (_ *Set, err error) {
	l := &Set{log: log, localRPCHasKey: cfg.LocalRPCHasKey}
	defer func() {
		if err != nil {
			l.Close()
		}
	}()
	if cfg.RPC.IsValid() {
		ln, err := new(net.ListenConfig).Listen(ctx, "tcp", cfg.RPC.String())
		if err != nil {
			return nil, fmt.Errorf("ports.server: %w", err)
		}
		l.open = append(l.open, &listener{Listener: ln, kind: RPC, addr: cfg.RPC.String()})
	}
	for _, kind := range []Kind{HTTP, HTTPS, LocalRPC} {
		for _, addr := range wantedAddrs(cfg, kind) {
			ln := &listener{kind: kind, addr: addr}
			if err := ln.bindOrSkip(ctx, cfg, log); atomicfile.IsDiskFull(err) { // DNS and the other addresses do not need the disk
				log.Error("the agent runs without a unix socket: free up space or inodes on its disk, and restart the agent", "error", err)
			} else if err != nil {
				return nil, err
			}
			if ln.isBound() {
				l.open = append(l.open, ln)
			}
		}
	}
	l.logLocalRPC(cfg.ClientAddrs)
	for _, addr := range cfg.DNS {
		ln, err := dns.Listen(ctx, addr)
		if err != nil {
			return nil, fmt.Errorf("addresses.dns, ports.dns: %w", err)
		}
		l.dns = append(l.dns, ln)
	}
	return l, nil
}

// wantedAddrs returns the addresses in cfg for a kind of listener.
func wantedAddrs(cfg Config, kind Kind) []string {
	switch kind {
	case HTTP:
		return cfg.HTTP
	case HTTPS:
		return cfg.HTTPS
	case LocalRPC:
		return cfg.LocalRPC
	}
	return nil
}

// isOptional reports whether the agent goes without a kind of listener if it cannot bind the address.
func isOptional(cfg Config, kind Kind) bool {
	return kind == HTTPS && cfg.OptionalHTTPS || kind == LocalRPC && cfg.OptionalLocalRPC
}

// skipMessages has the log message for each kind of listener that can be optional.
var skipMessages = map[Kind]string{
	HTTPS: "HTTPS is off, because its address cannot be used (set ports.https to choose another port)",
	LocalRPC: "the local RPC is off, because its address cannot be used; " +
		"commands use the HTTP API (set ports.rpc to choose another port)",
}

// bindOrSkip is like bind, but only logs the failure of an optional listener, which then stays unbound.
func (l *listener) bindOrSkip(ctx context.Context, cfg Config, log hclog.Logger) error {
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
func (l *listener) bind(ctx context.Context, cfg Config) (err error) {
	if l.kind == LocalRPC || strings.HasPrefix(l.addr, "unix://") {
		// The HTTP API checks tokens itself. The local RPC authenticates its callers only if it has a key.
		authenticates := l.kind != LocalRPC || cfg.LocalRPCHasKey
		l.Listener, err = localrpc.Listen(ctx, l.addr, authenticates, cfg.Sockets)
	} else {
		l.Listener, err = new(net.ListenConfig).Listen(ctx, "tcp", l.addr)
	}
	if err != nil {
		key := map[Kind]string{HTTP: "http", HTTPS: "https", LocalRPC: "rpc"}[l.kind]
		return fmt.Errorf("addresses.%s, ports.%s: %w", key, key, err)
	}
	return nil
}

// APIServer starts to serve the API on a socket, until the agent stops or the result is retired.
type APIServer func(ln net.Listener, kind Kind) *apilistener.Listener

// ServeAPI calls start for each listener of the API. A Change calls it for the listeners that it opens.
func (l *Set) ServeAPI(start APIServer) {
	l.startAPI = start
	for _, ln := range l.ofKind(apiKinds...) {
		l.serveAPI(ln)
	}
}

func (l *Set) serveAPI(ln *listener) { ln.api = l.startAPI(ln.Listener, ln.kind) }

// Sockets returns the sockets of a kind.
func (l *Set) Sockets(kind Kind) (found []net.Listener) {
	for _, ln := range l.ofKind(kind) {
		found = append(found, ln.Listener)
	}
	return found
}

// DNS returns the listeners for DNS.
func (l *Set) DNS() []*dns.Listener { return l.dns }

// logLocalRPC logs the address of the local RPC if it is not one of the client addresses in the start banner. The local
// RPC stays on loopback even if the API does not.
func (l *Set) logLocalRPC(client []netip.Addr) {
	for _, ln := range l.ofKind(LocalRPC) {
		addr, err := netip.ParseAddrPort(ln.Addr().String())
		if err != nil || !slices.Contains(client, addr.Addr()) {
			l.log.Info("the local RPC does not listen on client_addr", "addr", ln.Addr().String())
		}
	}
}

// ofKind returns the listeners of some kinds, in the order of kinds.
func (l *Set) ofKind(kinds ...Kind) (found []*listener) {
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

// replace removes some listeners from the list, without closing them, and adds others.
func (l *Set) replace(removed, added []*listener) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open = slices.DeleteFunc(l.open, func(ln *listener) bool { return slices.Contains(removed, ln) })
	l.open = append(l.open, added...)
}

// Finish stops accepting requests for the API and DNS, and waits until those that have arrived are answered, or ctx ends.
func (l *Set) Finish(ctx context.Context) {
	var finishing sync.WaitGroup
	for _, ln := range l.ofKind(apiKinds...) {
		finishing.Go(func() { ln.api.Finish(ctx) })
	}
	for _, ln := range l.dns {
		finishing.Go(func() { ln.Finish(ctx) })
	}
	finishing.Wait()
}

// Close closes every listener. The parts of the agent that serve them may have closed some of them already. l may be nil.
func (l *Set) Close() {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ln := range l.open {
		ln.Close() // nothing is served any more, so an error does not matter
	}
	for _, ln := range l.dns {
		ln.Close()
	}
}
