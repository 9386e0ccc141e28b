package rpc

import (
	"context"
	"net/netip"
	"slices"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Try calls a server once, on a connection of its own, with the settings of conf. They may differ
// from those of the pool. If the call fails, the diagnosis says why.
func (p *Pool) Try(ctx context.Context, t Target, conf *tlsutil.Configurator) (tlsutil.Diagnosis, error) {
	out, err := conf.OutgoingRPC(t.Datacenter)
	if err != nil {
		return conf.Diagnose(err, false), err
	}
	call := func() error {
		conn, _, err := p.dial(ctx, t, ByteRPC, out)
		if err != nil {
			return err
		}
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		return ask(conn, wire.MethodStatusPing, &wire.Empty{}, nil)
	}
	if err = call(); err == nil {
		return tlsutil.Diagnosis{}, nil
	}
	if out == nil && hungUp(err) { // as in connect: the server refuses plaintext
		if out = conf.FallbackRPC(); out == nil {
			return refusedPlaintext, err
		}
		if err = call(); err == nil {
			return tlsutil.Diagnosis{}, nil
		}
	}
	if ctx.Err() != nil {
		return tlsutil.Diagnosis{Kind: tlsutil.KindTimeout, Reason: "the server did not answer in time"}, err
	}
	if out != nil && hungUp(err) {
		return tlsutil.Diagnosis{Kind: tlsutil.KindClosed, Reason: "the server closed the connection without an answer: its log says why"}, err
	}
	return conf.Diagnose(err, false), err
}

// WouldRefuse returns the addresses of the peers whose open connections the settings of conf refuse,
// without those that also have a connection that conf permits. The peers in plaintext have only
// plaintext connections. They may have a certificate, and call over TLS when plaintext is refused.
func (s *Server) WouldRefuse(conf *tlsutil.Configurator) (refused, plaintext []netip.Addr) {
	s.mu.Lock()
	conns := s.connsLocked()
	s.mu.Unlock()
	best := map[netip.Addr]int{} // 0: plaintext is refused, 1: TLS is refused, 2: permitted
	for _, sc := range conns {
		if !sc.established() || sc.joining {
			continue
		}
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
