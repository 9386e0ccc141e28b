package rpc

import (
	"context"
	"errors"
	"fmt"
	"net"

	"lictor/rpc/wire"
)

// Rehearse calls a server as an agent does that verifies the servers and their names, whatever the
// settings of this one are. It returns why that fails. A server that accepts no connection at all
// gives no error, because encryption would not change that.
func (p *Pool) Rehearse(ctx context.Context, t Target) error {
	conf, err := p.cfg.TLS.VerifyingRPC(t.Datacenter)
	if err != nil {
		return err
	}
	conn, _, err := p.dial(ctx, t, ByteRPC, conf)
	if op := (*net.OpError)(nil); errors.As(err, &op) && op.Op == "dial" {
		return nil
	}
	if err == nil {
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		err = ask(conn, wire.MethodStatusPing, &wire.Empty{}, nil)
	}
	if err != nil {
		return fmt.Errorf("TLS with the server %s (%s): %s", t.Name, t.Addr, p.cfg.TLS.Diagnose(err, false))
	}
	return nil
}
