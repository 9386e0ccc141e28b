package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/command/clitest"
)

func TestValidateOfServicesAlone(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "web.hcl"), []byte(`service { name = "web" }`), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := clitest.Run(t, nil, nil, "validate", dir); got.Status != 1 || !strings.Contains(got.ErrOut, "also pass a file that sets data_dir") {
		t.Errorf("%+v", got)
	}
}

func TestValidateOfARegionThatAmazonCannotHave(t *testing.T) {
	t.Setenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")
	dir := t.TempDir()
	text := `server = true data_dir = "` + filepath.ToSlash(dir) + `" backup { s3 { bucket = "backups" region = "site_1" } }`
	if err := os.WriteFile(filepath.Join(dir, "a.hcl"), []byte(text+` bind_addr = "127.0.0.1"`), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := clitest.Run(t, nil, nil, "validate", dir); got.Status != 1 || !strings.Contains(got.ErrOut, "invalid input region") {
		t.Errorf("%+v", got)
	}
}

// The last line and the exit status agree with the warnings before them.
func TestValidateOfWhatWouldNotStart(t *testing.T) {
	t.Parallel()
	const incomplete = "bind_addr = \"127.0.0.1\"\njoin_token_file = \"token\""
	for _, tt := range []struct {
		settings, flag string
		status         int
		out            string
	}{
		{`bind_addr = "127.0.0.1"`, "", 0, "Configuration is valid!\n"},
		{`bind_addr = "127.0.0.1" server = true backup { s3 { bucket = "b" region = "site_1" endpoint = "https://s3.test" } }`, "", 0,
			"Configuration is valid!\n"},
		{incomplete, "", 2, ""},
		{incomplete, "-quiet", 2, ""},
		{incomplete, "-partial", 0, "Configuration is valid, but not complete.\n"},
		{`bind_addr = "198.51.100.77"`, "", 0, "Configuration is valid for another machine, but not for this one.\n"},
		{`bind_addr = "{{ GetInterfaceIP \"none0\" }}"`, "", 0, "Configuration is valid for another machine, but not for this one.\n"},
	} {
		dir := t.TempDir()
		file := filepath.Join(dir, "a.hcl")
		if err := os.WriteFile(file, []byte(tt.settings+"\ndata_dir = \""+filepath.ToSlash(dir)+"\"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		got := clitest.Run(t, nil, nil, append(clitest.Words("validate "+tt.flag), file)...)
		if got.Status != tt.status || got.Out != tt.out || strings.Contains(got.ErrOut, "would not start") == strings.HasSuffix(tt.out, "!\n") {
			t.Errorf("%s %s: %+v", tt.settings, tt.flag, got)
		}
	}
}

// An agent starts with these files, as Consul does. Only a part of a configuration may be like them.
func TestValidateOfProtectionsWithoutEffect(t *testing.T) {
	t.Parallel()
	for settings, status := range map[string]int{
		`server = true acl { default_policy = "deny" }`:                        2,
		`server = true acl_default_policy = "deny"`:                            2,
		`{"server": true, "acl": {"enabled": null, "default_policy": "deny"}}`: 2,
		`audit { sink "a" { path = "/dev/stdout" } }`:                          2,
		`server = true limits { request_limits { write_rate = 5 } }`:           2,
		`server = true acl { enabled = false default_policy = "deny" }`:        0,
		`acl { default_policy = "deny" }`:                                      0,
	} {
		dir := t.TempDir()
		for name, text := range map[string]string{"a.hcl": settings, "b.hcl": `bind_addr = "127.0.0.1" data_dir = "` + filepath.ToSlash(dir) + `"`} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		for command, want := range map[string]int{"validate": status, "validate -partial": 0} {
			if got := clitest.Run(t, nil, nil, append(clitest.Words(command), dir)...); got.Status != want || strings.Count(got.ErrOut, "has no effect") != 1 {
				t.Errorf("%s of %s: %+v", command, settings, got)
			}
		}
	}
}
