package operations

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// sample finds the code blocks of a document, with their language.
var sample = regexp.MustCompile("(?ms)^```([a-z]*)[^\n]*\n(.*?)^```")

// base is the configuration that the samples of the documents are merged into.
const base = `{
  "data_dir": "/opt/consul",
  "bind_addr": "127.0.0.1",
  "ca_file": "consul-agent-ca.pem",
  "cert_file": "consul-server-dc1-0.pem",
  "key_file": "consul-server-dc1-0-key.pem"
}`

// configSample is a configuration, or a part of one. ext is the extension of a file in its format.
type configSample struct{ name, ext, text string }

// manualSamples returns every configuration in docs and in the README: a block of JSON or HCL that is an object, or is marked as
// javascript as in the guide.
func manualSamples(t *testing.T) (samples []configSample) {
	docs := []string{"../../README.md"}
	harness.Must(t, filepath.WalkDir("../../docs", func(path string, d fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, ".md") {
			docs = append(docs, path)
		}
		return err
	}))
	for _, doc := range docs {
		b, err := os.ReadFile(doc)
		harness.Must(t, err)
		for _, m := range sample.FindAllStringSubmatch(string(b), -1) {
			lang, text := m[1], m[2]
			ext := map[string]string{"json": ".json", "javascript": ".json", "hcl": ".hcl"}[lang]
			if ext == "" || ext == ".json" && !strings.HasPrefix(strings.TrimSpace(text), "{") {
				continue
			}
			samples = append(samples, configSample{filepath.Base(doc) + "/" + strconv.Itoa(len(samples)+1), ext, text})
		}
	}
	return samples
}

// sampleCertificates returns the files that the samples name.
func sampleCertificates(t *testing.T) map[string][]byte {
	ca := harness.MustCA(t, "Consul Agent CA")
	files := map[string][]byte{"consul-agent-ca.pem": ca.PEM}
	for _, role := range []string{"server", "client", "cli"} {
		cert := harness.IssueUntil(t, ca, time.Now().Add(24*time.Hour), role+".dc1.consul", "localhost")
		files["consul-"+role+"-dc1-0.pem"] = cert.CertPEM
		files["consul-"+role+"-dc1-0-key.pem"] = cert.KeyPEM
	}
	return files
}

// Every sample of the manual loads.
func TestConfigSamplesLoad(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	files := sampleCertificates(t)
	for _, s := range manualSamples(t) {
		t.Run(s.name, func(t *testing.T) {
			dir := t.TempDir()
			here := strings.NewReplacer("/etc/lictor.d/tls/", "", "/var/log/lictor/", "").Replace(s.text)
			harness.Must(t, os.WriteFile(filepath.Join(dir, "agent"+s.ext), []byte(here), 0o600))
			for name, b := range files {
				harness.Must(t, os.WriteFile(filepath.Join(dir, name), b, 0o600))
			}
			// A file with a few settings is to be merged with the rest of a
			// configuration: base has what any of them may need.
			harness.Must(t, os.WriteFile(filepath.Join(dir, "base.json"), []byte(base), 0o600))
			r, err := c.CLI(dir, "validate", "base.json", "agent"+s.ext)
			harness.Must(t, err)
			if r.Code != 0 {
				t.Errorf("the sample does not load:\n%s\n%s", s.text, r.Stderr)
			}
		})
	}
}
