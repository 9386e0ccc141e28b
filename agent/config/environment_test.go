package config

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// Each source adds its own name to a list, so the list shows which sources were read, and in which order.
func TestPlaceOfLocalConfig(t *testing.T) {
	folder := func(names ...string) string {
		dir := t.TempDir()
		for _, name := range names {
			if err := os.WriteFile(filepath.Join(dir, name+".json"), []byte(`{"retry_join": ["`+name+`"]}`), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		return dir
	}
	fresh, used := folder("a", "z"), folder("a", "local", "z")
	const text = `{"retry_join": ["variable"]}`
	for name, c := range map[string]struct {
		text, imageDir, path, want string
		isNamed                    bool
	}{
		"among the files":            {text, fresh, fresh, "a variable z", false},
		"in place of an older file":  {text, used, used + "/", "a variable z", true},
		"as a file that is named":    {text, fresh, fresh + "/local.json", "variable", false},
		"before another folder":      {text, fresh, used, "variable a local z", true},
		"without the image's folder": {text, fresh + "/none", used, "variable a local z", true},
		"blank":                      {" \n", used, used, "a local z", false},
	} {
		variables := map[string]string{LocalConfigVariable: c.text, "CONSUL_CONFIG_DIR": c.imageDir}
		cfg, err := loadWithVariables(t, testEnv(), variables, "-data-dir", t.TempDir(), "-config-dir", c.path)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got := strings.Join(cfg.Join.RetryLAN, " "); got != c.want {
			t.Errorf("%s: read %q, want %q", name, got, c.want)
		}
		if strings.Contains(strings.Join(cfg.Warnings, "\n"), LocalConfigVariable) != c.isNamed {
			t.Errorf("%s: warnings %q", name, cfg.Warnings)
		}
		if slices.Contains(cfg.RunTime.Files, LocalConfigVariable) {
			t.Errorf("%s: the variable counts as a file", name)
		}
	}
}

func TestBadVariablesAreNamedAndNotShown(t *testing.T) {
	for _, c := range [][2]string{
		{LocalConfigVariable, `{"encrypt": "s3cret"`},
		{LocalConfigVariable, `{"encrypt": "s3cret"}`},
		{LocalConfigVariable, `'{"encrypt": "s3cret"}'`},
		{LocalConfigVariable, `{"encript": "s3cret"}`},
		{LocalConfigVariable, `s3cret`},
		{devPlaintextVariable, `s3cret`},
	} {
		_, err := loadWithVariables(t, testEnv(), map[string]string{c[0]: c[1]}, "-dev")
		if err == nil || !strings.Contains(err.Error(), c[0]) || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%s=%s: %v", c[0], c[1], err)
		}
	}
}

// A -dev agent in plaintext has no certificate to fall back on. So it obeys or refuses each setting that protects something.
func TestKindsOfDevAgents(t *testing.T) {
	const (
		key   = "-encrypt=AAAAAAAAAAAAAAAAAAAAAA=="
		files = `-hcl=tls { defaults { ca_file = "ca" cert_file = "cert" key_file = "key" verify_outgoing = true } }`
	)
	for _, c := range []struct {
		plaintext       string
		args            []string
		isolated, fails bool
		says            string
	}{
		{isolated: true},
		{plaintext: "false", args: []string{key}, isolated: true},
		{args: []string{files, "-retry-join=a"}, isolated: true, says: "-join-token"},
		{args: []string{files, key}},
		{plaintext: "true", says: "sends gossip and RPC in plaintext"},
		{plaintext: "true", args: []string{key}, says: "sends RPC in plaintext"},
		{plaintext: "true", args: []string{files}, says: "sends gossip in plaintext"},
		{plaintext: "true", args: []string{"-authority"}, fails: true},
		{plaintext: "true", args: []string{"-hcl=verify_incoming = true"}, fails: true},
		{plaintext: "true", args: []string{"-hcl=verify_outgoing = true"}, fails: true},
	} {
		cfg, err := loadWithVariables(t, testEnv(), map[string]string{devPlaintextVariable: c.plaintext}, append(c.args, "-dev")...)
		switch {
		case (err != nil) != c.fails:
			t.Errorf("%+v: %v", c, err)
		case c.fails:
		case cfg.IsolatedDev() != c.isolated || cfg.Server.Bootstrap == c.isolated:
			t.Errorf("%+v: isolated %t, bootstrap %t", c, cfg.IsolatedDev(), cfg.Server.Bootstrap)
		case !strings.Contains(strings.Join(cfg.Warnings, "\n"), c.says):
			t.Errorf("%+v: warnings %q", c, cfg.Warnings)
		}
	}
}
