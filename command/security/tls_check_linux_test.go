package security

import (
	"fmt"
	"os"
	"testing"

	"lictor/command/clitest"
	"lictor/tlsutil"
)

func TestTLSCheckReadsPipes(t *testing.T) {
	ca, cert, key, err := tlsutil.MakeDev("dc1", "consul", nil)
	if err != nil {
		t.Fatal(err)
	}
	pipe := func(content []byte) string {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { r.Close() })
		defer w.Close()
		if _, err := w.Write(content); err != nil {
			t.Fatal(err)
		}
		return fmt.Sprint("/dev/fd/", r.Fd())
	}
	addr := rpcPort(t, tlsutil.Stanza{CAPEM: ca, CertPEM: cert, KeyPEM: key, VerifyIncoming: true})
	if got := clitest.Run(t, nil, nil, "tls", "check", "-ca-file", pipe(ca), "-cert-file", pipe(cert), "-key-file", pipe(key), addr); got.Status != 0 {
		t.Errorf("%+v", got)
	}
}
