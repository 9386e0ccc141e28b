package trust

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lictor/agent/trust/roster"
	"lictor/tlsutil"
)

// A member has missed an eviction, and its retry_join names the evicted server.
func TestAdviceForTokenAndEvictedServer(t *testing.T) {
	t.Parallel()
	evicted, present := startIssuer(t, nil), startIssuer(t, nil)
	cfg := evicted.newMember(t)
	if said := startWith(t, cfg, present.token); !strings.Contains(said, "name another server in retry_join, and restart this agent") {
		t.Fatal(said)
	}
	cfg.RPCPort = present.port
	if said := startWith(t, cfg, present.token); !cfg.Self.Trusts(present.token.CAHash) {
		t.Error(said)
	}
}

// A member's certificate has expired, and the servers have come back with an older disk.
func TestAdviceForExpiredDivergedMember(t *testing.T) {
	t.Parallel()
	s, first := startIssuer(t, nil), statementAfter(t, nil, roster.Facts{})
	s.statement.Store(statementAfter(t, first, roster.Facts{Signer: "seen"}))
	cfg := s.newMember(t)
	s.statement.Store(first)
	expireCertificate(t, cfg.CertFile, s.ca)

	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	var said string
	const advice = "If that server is yours, restart this agent with a new join token"
	_, err := Enroll(ctx, &EnrollSettings{Settings: *cfg}, EnrollOptions{Say: func(line string) {
		if said += line + "\n"; strings.Contains(line, advice) {
			stop()
		}
	}})
	if err == nil || !strings.Contains(said, advice) {
		t.Fatalf("%v:\n%s", err, said)
	}
	if said := startWith(t, cfg, s.token); !strings.Contains(said, "Joined datacenter") || cfg.Self.Statement().Ref() != first.Ref() {
		t.Error(said)
	}
}

// expireCertificate signs the first certificate in a file again, with an end in the past.
func expireCertificate(t *testing.T, file string, ca *tlsutil.Pair) {
	content, err := os.ReadFile(file)
	must(t, err)
	block, rest := pem.Decode(content)
	cert, err := x509.ParseCertificate(block.Bytes)
	must(t, err)
	signer, err := tlsutil.ParseCA(slices.Concat(ca.Cert, ca.Key))
	must(t, err)
	key, err := tlsutil.ParseKey(ca.Key)
	must(t, err)
	cert.NotAfter = time.Now().Add(-time.Second)
	block.Bytes, err = x509.CreateCertificate(rand.Reader, cert, signer, cert.PublicKey, key)
	must(t, err)
	must(t, os.WriteFile(file, append(pem.EncodeToMemory(block), rest...), 0o600))
}
