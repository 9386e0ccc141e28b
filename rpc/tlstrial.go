package rpc

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/netip"
	"slices"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file finds out whether other TLS settings would work, before they are applied.

// Try calls a server once, on a connection of its own, with the settings of conf. They may differ
// from those of the pool. If the call fails, the diagnosis says why.
func (p *Pool) Try(ctx context.Context, t Target, conf *tlsutil.Configurator) (tlsutil.Diagnosis, error) {
	out, err := conf.OutgoingRPC(t.Datacenter)
	if err != nil {
		return conf.Diagnose(err, false), err
	}
	err = p.pingOnce(ctx, t, out)
	if out == nil && hungUp(err) { // as in connect: the server refuses plaintext
		if out = conf.FallbackRPC(); out == nil {
			return refusedPlaintext, err
		}
		err = p.pingOnce(ctx, t, out)
	}
	if err == nil {
		return tlsutil.Diagnosis{}, nil
	}
	if ctx.Err() != nil {
		return tlsutil.Diagnosis{Kind: tlsutil.KindTimeout, Reason: "the server did not answer in time"}, err
	}
	if out != nil && hungUp(err) {
		return tlsutil.Diagnosis{Kind: tlsutil.KindClosed, Reason: noAnswer}, err
	}
	return conf.Diagnose(err, false), err
}

// Rehearse calls a server as an agent does that verifies the servers and their names, whatever the
// settings of this one are. It returns why that fails. A server that accepts no connection at all
// gives no error, because encryption would not change that.
func (p *Pool) Rehearse(ctx context.Context, t Target) error {
	conf, err := p.cfg.TLS.VerifyingRPC(t.Datacenter)
	if err != nil {
		return err
	}
	if err := p.pingOnce(ctx, t, conf); err != nil && !isDialError(err) {
		return fmt.Errorf("TLS with the server %s (%s): %s", t.Name, t.Addr, p.cfg.TLS.Diagnose(err, false))
	}
	return nil
}

// pingOnce calls a server on a connection that is only for this call. conf is nil for plaintext.
func (p *Pool) pingOnce(ctx context.Context, t Target, conf *tls.Config) error {
	conn, _, err := p.dial(ctx, t, ByteRPC, conf)
	if err != nil {
		return err
	}
	return callOnce(ctx, conn, wire.MethodStatusPing, &wire.Empty{}, nil)
}

// WouldRefuse returns the addresses of the peers whose open connections the settings of conf refuse,
// without those that also have a connection that conf permits. The peers in plaintext have only
// plaintext connections. They may have a certificate, and call over TLS when plaintext is refused.
func (s *Server) WouldRefuse(conf *tlsutil.Configurator) (refused, plaintext []netip.Addr) {
	best := map[netip.Addr]int{} // 0: plaintext is refused, 1: TLS is refused, 2: permitted
	for _, sc := range s.establishedConns() {
		rank := 0
		if cs := sc.tlsState(); conf.Recheck(cs, true, "") == nil {
			rank = 2
		} else if cs != nil {
			rank = 1
		}
		best[sc.ip] = max(best[sc.ip], rank)
	}
	for ip, rank := range best {
		switch rank {
		case 0:
			plaintext = append(plaintext, ip)
		case 1:
			refused = append(refused, ip)
		}
	}
	slices.SortFunc(refused, netip.Addr.Compare)
	slices.SortFunc(plaintext, netip.Addr.Compare)
	return refused, plaintext
}
