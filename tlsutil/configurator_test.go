package tlsutil

import (
	"errors"
	"testing"
)

func TestNoIncomingTLSWithoutACertificate(t *testing.T) {
	c := mustNew(t, rpcConfig(mustCA(t).Cert, nil, false, true, true))
	if _, err := c.IncomingRPC(); !errors.Is(err, ErrNoCertificate) {
		t.Errorf("RPC: %v", err)
	}
	if _, err := c.IncomingHTTPS(); !errors.Is(err, ErrNoCertificate) {
		t.Errorf("HTTPS: %v", err)
	}
}
