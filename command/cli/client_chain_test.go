package cli

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
)

func TestClientSendsAnIntermediateFromItsCAFile(t *testing.T) {
	root := harness.MustCA(t, "root")
	intermediate, err := root.Intermediate("intermediate", nil)
	harness.Must(t, err)
	cert, dir := harness.Issue(t, intermediate, "cli.dc1.consul"), t.TempDir()
	file := func(name string, content ...[]byte) string {
		harness.Must(t, os.WriteFile(filepath.Join(dir, name), slices.Concat(content...), 0o600))
		return filepath.Join(dir, name)
	}
	files := api.TLSConfig{CAFile: file("ca", root.PEM, intermediate.PEM), CertFile: file("cert", cert.CertPEM), KeyFile: file("key", cert.KeyPEM)}
	tc, _, err := clientTLS(files, new(pipeCache))
	harness.Must(t, err)
	if chain := tc.Certificates[0].Certificate; len(chain) != 2 || !slices.Equal(chain[1], intermediate.DER()) {
		t.Errorf("the chain has %d certificates", len(chain))
	}
}
