package autoreload

import (
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"lictor/agent/config"
	"lictor/tlsutil"
)

func TestWatchedFilesChange(t *testing.T) {
	dir := t.TempDir()
	file, cert := filepath.Join(dir, "agent.json"), filepath.Join(dir, "cert.pem")
	write := func(path, text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(file, "{}")
	cfg := &config.Config{
		RunTime: config.RunTime{Files: []string{file}},
		TLS:     config.TLS{InternalRPC: tlsutil.Stanza{CertFile: cert}},
	}
	first := watchedFiles(cfg)
	if !maps.Equal(first, watchedFiles(cfg)) {
		t.Error("nothing has changed, and it is seen as a change")
	}
	write(cert, "new") // the file was missing before
	second := watchedFiles(cfg)
	if maps.Equal(first, second) {
		t.Error("a new certificate is not seen")
	}
	cas, conf := filepath.Join(dir, "ca", "deep"), filepath.Join(dir, "conf.d")
	for _, d := range []string{cas, conf} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	write(filepath.Join(cas, "ca.pem"), "one")
	cfg.TLS.HTTPS.CAPath, cfg.RunTime.Dirs = filepath.Join(dir, "ca"), []string{conf}
	before := watchedFiles(cfg)
	write(filepath.Join(cas, "ca.pem"), "another") // the directory itself does not change
	second = watchedFiles(cfg)
	if maps.Equal(before, second) {
		t.Error("a changed CA in ca_path is not seen")
	}
	write(filepath.Join(conf, "new.hcl"), "")
	third := watchedFiles(cfg)
	if maps.Equal(second, third) {
		t.Error("a new file in a folder of the configuration is not seen")
	}
	second = third
	write(file, "{ }")
	if maps.Equal(second, watchedFiles(cfg)) {
		t.Error("a changed configuration is not seen")
	}
}

// Tools deploy certificates through symlinks. In a Nix store or an image, all files have the same time, too.
func TestWatchedFilesBehindSymlinks(t *testing.T) {
	dir := t.TempDir()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, version := range []string{"1", "2"} {
		file := filepath.Join(dir, version, "a.pem")
		must(os.Mkdir(filepath.Dir(file), 0o700))
		must(os.WriteFile(file, []byte(version), 0o600))
		must(os.Chtimes(file, time.Time{}, time.Unix(1, 0)))
	}
	link := filepath.Join(dir, "current")
	must(os.Symlink("1", link))
	cfg := &config.Config{TLS: config.TLS{HTTPS: tlsutil.Stanza{CertFile: filepath.Join(link, "a.pem")}}}
	before := watchedFiles(cfg)
	must(os.Remove(link))
	must(os.Symlink("2", link))
	if maps.Equal(before, watchedFiles(cfg)) {
		t.Error("a link to another file of the same size and time is not seen")
	}
	cfg.TLS.HTTPS = tlsutil.Stanza{CAPath: link}
	before = watchedFiles(cfg)
	must(os.WriteFile(filepath.Join(link, "a.pem"), []byte("two CAs"), 0o600))
	if maps.Equal(before, watchedFiles(cfg)) {
		t.Error("a changed CA is not seen if ca_path is a link")
	}
}
