package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"

	"lictor/rpc"
	"lictor/rpc/internal/socket"
	"lictor/rpc/internal/traffic"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file finds out whether other TLS settings would work, before they are applied.

// Try calls a server once, on a dedicated connection, with the TLS settings of conf instead of the pool's. If the call fails,
// the diagnosis says why.
func (p *Pool) Try(ctx context.Context, t Target, conf *tlsutil.Configurator) (tlsutil.Diagnosis, error) {
	tlsConf, err := conf.OutgoingRPC(t.Datacenter)
	if err != nil {
		return conf.Diagnose(err, tlsutil.Outgoing), err
	}
	err = p.pingOnce(ctx, t, tlsConf)
	if refusesPlaintext := tlsConf == nil && socket.HungUp(err); refusesPlaintext { // fall back to TLS, as Pool.connect does
		tlsConf = conf.FallbackRPC()
		if tlsConf == nil {
			return refusedPlaintext, err
		}
		err = p.pingOnce(ctx, t, tlsConf)
	}
	if err == nil {
		return tlsutil.Diagnosis{}, nil
	}
	if errors.Is(err, tlsutil.ErrStalled) {
		return conf.Diagnose(err, tlsutil.Outgoing), err
	}
	if ctx.Err() != nil {
		return tlsutil.Diagnosis{Kind: tlsutil.KindTimeout, Reason: "the server did not answer in time"}, err
	}
	if tlsConf != nil && socket.HungUp(err) {
		return tlsutil.Diagnosis{Kind: tlsutil.KindClosed, Reason: noAnswer}, err
	}
	return conf.Diagnose(err, tlsutil.Outgoing), err
}

// Rehearse calls a server over TLS and verifies its certificate and name, whatever the pool's verify settings are. It returns
// the reason if that fails. It returns nil for a server that accepts no TCP connection, because encryption would not make that
// worse.
//
// If the pool has a session to t, and the certificate of a client agent, the new connection replaces that session. Recheck keeps it when
// the settings begin to require verified servers, so that change costs no further handshake. Any other change of the settings ends it.
func (p *Pool) Rehearse(ctx context.Context, t Target) error {
	if err := p.RehearseFirst(ctx, []Target{t}); !errors.Is(err, errNoneReached) {
		return err
	}
	return nil
}

var errNoneReached = errors.New("TLS could not be tried, because no server accepts a new connection")

// RehearseFirst is like Rehearse, with the first of the servers that accepts a TCP connection. It returns an error if none does.
func (p *Pool) RehearseFirst(ctx context.Context, servers []Target) error {
	for _, t := range servers {
		settings := p.verifyingSettings() // before conf, so that replaceSession notices a reload
		conf, err := p.cfg.TLS.VerifyingRPC(t.Datacenter)
		if err != nil {
			return err
		}
		s, err := p.start(ctx, t, conf)
		if err == nil {
			s.settings = settings
			if err = s.callOnce(ctx, wire.MethodStatusPing, &wire.Empty{}, nil); err != nil || !p.replaceSession(s) {
				s.close()
			}
		}
		switch {
		case err == nil:
			return nil
		case !socket.IsDialError(err):
			return fmt.Errorf("TLS with the server %s (%s): %s", t.Name, t.Addr, p.cfg.TLS.Diagnose(err, tlsutil.Outgoing))
		}
	}
	return errNoneReached
}

// verifyingSettings returns the settings with which the pool would dial as Rehearse does.
func (p *Pool) verifyingSettings() tlsutil.Settings {
	settings := p.cfg.TLS.RPC()
	settings.VerifyOutgoing, settings.VerifyServerHostname = true, true
	return settings
}

// replaceSession puts the session of a successful rehearsal in the place of a weaker one to the same server. It reports whether it has
// done so.
func (p *Pool) replaceSession(s *session) bool {
	// Over TLS, the certificate decides about the caller's rights instead of the address. A ping does not show that those are the same.
	if s.settings.CertRole != tlsutil.RoleClient {
		return false
	}
	p.mu.Lock() // a later change of the settings is followed by a Recheck that sees s
	defer p.mu.Unlock()
	t, old := s.target, p.sessions[s.target.key()]
	if hasWeakerSession := old.isOpen() && !old.s.settings.DialsLike(s.settings); !hasWeakerSession {
		return false
	}
	refusal := p.cfg.TLS.OpenSince(s.opened).RecheckVerifying(s.tlsState(), t.Datacenter)
	if isOutdated := refusal != nil || !s.settings.DialsLike(p.verifyingSettings()); isOutdated {
		return false
	}
	e := &poolEntry{ready: make(chan struct{}), s: s, monitor: newLivenessMonitor(p, t)}
	close(e.ready)
	p.monitors.Store(e.monitor, nil)
	p.count(s.conn, t, s.tls != nil, traffic.AllButRoleFaults)
	s.conn.noteAnswer()
	e.monitor.connected(s)
	p.sessions[t.key()] = e
	old.s.drain(unlimitedGrace)
	return true
}

// pingOnce calls a server on a connection that is only for this call. conf is nil for plaintext.
func (p *Pool) pingOnce(ctx context.Context, t Target, conf *tls.Config) error {
	conn, _, err := p.dial(ctx, t, rpc.ByteRPC, conf)
	if err != nil {
		return err
	}
	return callOnce(ctx, conn, wire.MethodStatusPing, &wire.Empty{}, nil)
}
