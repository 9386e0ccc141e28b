package tlsutil

import (
	"crypto/tls"
	"io"
	"strings"
	"syscall"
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
	if d := c.Diagnose(refusal, Incoming); d.Kind != KindNoCert || !strings.Contains(d.Fix, "cert_file") {
		t.Errorf("RPC: %+v", d)
	}
	if d := c.DiagnoseHTTPS(refusal); d.Kind != KindNoCert || !strings.Contains(d.Fix, "-client-cert") {
		t.Errorf("HTTPS: %+v", d)
	}
}

// A peer that closes our connection may lack a certificate. A peer that began the handshake itself does not need that advice.
func TestAdviceForAClosedConnection(t *testing.T) {
	c := mustNew(t, rpcConfig(mustCA(t).Cert, nil, false, true, false))
	for _, err := range []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE} {
		if d := c.Diagnose(err, Incoming); d.Kind != KindClosed || d.Fix != "" {
			t.Errorf("incoming, %v: %+v", err, d)
		}
		if d := c.Diagnose(err, Outgoing); d.Kind != KindClosed || !strings.Contains(d.Fix, "cert_file") {
			t.Errorf("outgoing, %v: %+v", err, d)
		}
	}
}

// The reason names our minimum version, if the agent has TLS settings.
func TestReasonForAnOldTLSVersion(t *testing.T) {
	ca := mustCA(t)
	cfg := rpcConfig(ca.Cert, mustIssue(t, ca, RoleServer, "dc1"), true, true, true)
	cfg.InternalRPC.MinVersion = "TLSv1_3"
	c := mustNew(t, cfg)
	server, err := c.IncomingRPC()
	if err != nil {
		t.Fatal(err)
	}
	_, _, refusal, _ := handshake(t, server, &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12})
	if d := c.Diagnose(refusal, Incoming); d.Kind != KindVersion || !strings.Contains(d.Reason, "tls_min_version, which is TLS 1.3") {
		t.Fatalf("with TLS settings: %+v", d)
	}
	var withoutTLS *Configurator
	if d := withoutTLS.Diagnose(refusal, Incoming); d.Kind != KindVersion || strings.Contains(d.Reason, "which is") {
		t.Errorf("without TLS settings: %+v", d)
	}
}
