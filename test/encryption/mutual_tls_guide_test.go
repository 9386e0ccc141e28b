package encryption

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/harness"
)

// The two programs of the guide talk to each other. A third service, and a caller without a
// certificate, are refused.
func TestMutualTLSGuide(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s, a := c.AddServer("s1"), c.AddClient("c1")
	harness.Configure(t, s, harness.Keys{"bootstrap": true})
	harness.Configure(t, a, harness.Keys{"retry_join": []string{s.IP}})
	harness.Must(t, c.StartAll())

	dir := t.TempDir()
	harness.Must(t, os.CopyFS(dir, os.DirFS("../../docs/examples/mutual-tls")))
	run := func(name string, args ...string) *exec.Cmd {
		t.Helper()
		build := exec.Command("go", "build", "-ldflags=-s -w", "-o", name, name+".go", "identity.go")
		build.Dir = dir
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%s does not build: %v\n%s", name, err, out)
		}
		cmd := exec.Command(filepath.Join(dir, name), args...)
		cmd.Env = append(os.Environ(), "LICTOR_HTTP_ADDR="+a.Addr("8500"))
		return cmd
	}
	addr := net.JoinHostPort(a.IP, "8443")
	orders := run("orders", addr)
	orders.Stdout, orders.Stderr = t.Output(), t.Output()
	harness.Must(t, orders.Start())
	t.Cleanup(func() { orders.Process.Kill(); orders.Wait() })
	web := run("web", addr)
	harness.Await(t, "web to get an answer from orders", func() error {
		again := *web
		out, err := again.CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		harness.WantMatch(t, "the answer", string(out), `^Hello, spiffe://[0-9a-f-]{36}\.consul/ns/default/dc/dc1/svc/web\n$`)
		return nil
	})

	var leaf struct{ CertPEM, PrivateKeyPEM string }
	b, err := a.Get("/v1/agent/connect/ca/leaf/other")
	harness.Must(t, err)
	harness.Must(t, json.Unmarshal(b, &leaf))
	other, err := tls.X509KeyPair([]byte(leaf.CertPEM), []byte(leaf.PrivateKeyPEM))
	harness.Must(t, err)
	ask := func(certs ...tls.Certificate) (string, error) {
		tr := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true, Certificates: certs}}
		defer tr.CloseIdleConnections()
		resp, err := (&http.Client{Transport: tr}).Get("https://" + addr)
		if err != nil {
			return "", err
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		return string(text), err
	}
	if text, err := ask(other); err != nil || !strings.Contains(text, "only web may ask") {
		t.Errorf("another service: %q, %v", text, err)
	}
	if text, err := ask(); err == nil {
		t.Errorf("a caller without a certificate got %q", text)
	}
}
