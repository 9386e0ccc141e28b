package tlsutil

import (
	"crypto/tls"
	"strings"
	"testing"
)

// The peers of the RPC port are agents, and those of the HTTPS API are programs. Each gets the advice that it can follow.
func TestAdviceForAPeerWithoutACertificate(t *testing.T) {
	ca := mustCA(t)
	c := mustNew(t, rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), true, true, true))
	server, err := c.IncomingRPC()
	if err != nil {
		t.Fatal(err)
	}
	_, _, refusal, _ := handshake(t, server, &tls.Config{InsecureSkipVerify: true})
	if d := c.Diagnose(refusal, true); d.Kind != KindNoCert || !strings.Contains(d.Fix, "cert_file") {
		t.Errorf("RPC: %+v", d)
	}
	if d := c.DiagnoseHTTPS(refusal); d.Kind != KindNoCert || !strings.Contains(d.Fix, "-client-cert") {
		t.Errorf("HTTPS: %+v", d)
	}
}
