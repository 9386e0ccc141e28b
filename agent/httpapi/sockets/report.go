package sockets

import (
	"net"
	"net/netip"
	"strconv"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file describes the listeners, for the start banner and for reports.

// Has reports whether a listener of a kind is open.
func (l *Set) Has(kind Kind) bool { return len(l.ofKind(kind)) > 0 }

// Addrs returns the addresses of the listeners of a kind, as host:port or unix:///path.
func (l *Set) Addrs(kind Kind) []string {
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

// Port returns the TCP port of the first listener of a kind. It returns -1 if there is
// none, and 0 for a unix socket.
func (l *Set) Port(kind Kind) int {
	found := l.ofKind(kind)
	if len(found) == 0 {
		return -1
	}
	if a, ok := found[0].Addr().(*net.TCPAddr); ok {
		return a.Port
	}
	return 0
}

// DNSPort returns the port of the first listener for DNS, or -1 if there is none.
func (l *Set) DNSPort() int {
	if len(l.dns) == 0 {
		return -1
	}
	return int(l.dns[0].Addr().Port())
}

// PagesURL returns the URL at which a browser on this machine finds the web pages, or "" if no listener has a TCP port.
func (l *Set) PagesURL(path string) string {
	for _, ln := range l.ofKind(HTTP) {
		addr, ok := ln.Addr().(*net.TCPAddr)
		if !ok {
			continue
		}
		host := addr.IP.String()
		if addr.IP.IsUnspecified() {
			host = "localhost"
		}
		return "http://" + net.JoinHostPort(host, strconv.Itoa(addr.Port)) + path
	}
	return ""
}

// DescribeAPI describes the listeners of the HTTP API. https has the TLS settings that are in force for HTTPS.
func (l *Set) DescribeAPI(https tlsutil.Settings) (list []wire.EncryptionListener) {
	for _, ln := range l.ofKind(apiKinds...) {
		addr, isHTTPS := ln.Addr().String(), ln.kind == HTTPS
		list = append(list, wire.EncryptionListener{
			Kind: string(ln.kind), Addr: addr, Local: isLocal(addr),
			VerifyIncoming: isHTTPS && https.VerifyIncoming, AutoEncrypt: isHTTPS && https.CertFromAutoEncrypt,
		})
	}
	return list
}

// DescribePlain describes the listeners of DNS and of the local RPC.
func (l *Set) DescribePlain() (list []wire.EncryptionListener) {
	for _, ln := range l.dns {
		addr := ln.Addr().String()
		list = append(list, wire.EncryptionListener{Kind: "dns", Addr: addr, Local: isLocal(addr)})
	}
	for _, addr := range l.Addrs(LocalRPC) {
		list = append(list, wire.EncryptionListener{Kind: "local", Addr: addr, Local: isLocal(addr), VerifyIncoming: l.localRPCHasKey})
	}
	return list
}

// PlainPorts says whether other machines can reach DNS and the local RPC (the port for the command line). Neither has TLS.
func (l *Set) PlainPorts() (open wire.EncryptionPlainPorts) {
	for _, ln := range l.dns {
		open.DNS = open.DNS || !isLocal(ln.Addr().String())
	}
	for _, addr := range l.Addrs(LocalRPC) {
		open.Local = open.Local || !isLocal(addr)
	}
	return open
}

// isLocal returns whether the address of a listener can be reached only from this machine.
func isLocal(addr string) bool {
	addrPort, err := netip.ParseAddrPort(addr)
	return err != nil || addrPort.Addr().Unmap().IsLoopback() // an address that does not parse is a unix socket
}
