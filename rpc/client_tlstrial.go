package rpc

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file finds out whether other TLS settings would work, before they are applied.

// Try calls a server once, on a dedicated connection, with the TLS settings of conf instead of the pool's. If the call fails,
// the diagnosis says why.
func (p *Pool) Try(ctx context.Context, t Target, conf *tlsutil.Configurator) (tlsutil.Diagnosis, error) {
	tlsConf, err := conf.OutgoingRPC(t.Datacenter)
	if err != nil {
		return conf.Diagnose(err, outgoingConn), err
	}
	err = p.pingOnce(ctx, t, tlsConf)
	if refusesPlaintext := tlsConf == nil && hungUp(err); refusesPlaintext { // fall back to TLS, as Pool.connect does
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
		return conf.Diagnose(err, outgoingConn), err
	}
	if ctx.Err() != nil {
		return tlsutil.Diagnosis{Kind: tlsutil.KindTimeout, Reason: "the server did not answer in time"}, err
	}
	if tlsConf != nil && hungUp(err) {
		return tlsutil.Diagnosis{Kind: tlsutil.KindClosed, Reason: noAnswer}, err
	}
	return conf.Diagnose(err, outgoingConn), err
}

// Rehearse calls a server over TLS and verifies its certificate and name, whatever the pool's verify settings are. It returns
// the reason if that fails. It returns nil for a server that accepts no TCP connection, because encryption would not make that
// worse.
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
		conf, err := p.cfg.TLS.VerifyingRPC(t.Datacenter)
		if err != nil {
			return err
		}
		switch err := p.pingOnce(ctx, t, conf); {
		case err == nil:
			return nil
		case !isDialError(err):
			return fmt.Errorf("TLS with the server %s (%s): %s", t.Name, t.Addr, p.cfg.TLS.Diagnose(err, outgoingConn))
		}
	}
	return errNoneReached
}

// pingOnce calls a server on a connection that is only for this call. conf is nil for plaintext.
func (p *Pool) pingOnce(ctx context.Context, t Target, conf *tls.Config) error {
	conn, _, err := p.dial(ctx, t, ByteRPC, conf)
	if err != nil {
		return err
	}
	return callOnce(ctx, conn, wire.MethodStatusPing, &wire.Empty{}, nil)
}
