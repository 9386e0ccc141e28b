package tokens_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl/tokens"
)

type configured = map[tokens.Slot]string

func open(t *testing.T, dir string, c configured) (*tokens.Slots, *bytes.Buffer) {
	t.Helper()
	log := &bytes.Buffer{}
	return tokens.Open(c, tokens.Options{Dir: dir, Persist: true, Log: hclog.New(&hclog.LoggerOptions{Output: log})}), log
}

func wantToken(t *testing.T, s *tokens.Slots, slot tokens.Slot, want string, wantFrom tokens.Slot) {
	t.Helper()
	if got, from := s.For(slot); got != want || from != wantFrom {
		t.Errorf("%s has %q from %s, want %q from %s", slot, got, from, want, wantFrom)
	}
}

func set(t *testing.T, s *tokens.Slots, slot tokens.Slot, token string) {
	t.Helper()
	if err := s.Set(slot, token); err != nil {
		t.Fatal(err)
	}
}

func TestEmptySlotsUseTheDefault(t *testing.T) {
	t.Parallel()
	var s tokens.Slots
	wantToken(t, &s, tokens.Agent, "", tokens.Default)
	set(t, &s, tokens.Default, "d")
	set(t, &s, tokens.DNS, "n")
	wantToken(t, &s, tokens.Agent, "d", tokens.Default)
	wantToken(t, &s, tokens.Registration, "d", tokens.Default)
	wantToken(t, &s, tokens.DNS, "n", tokens.DNS)
	wantToken(t, &s, tokens.Recovery, "", tokens.Recovery)
	wantToken(t, &s, tokens.Replication, "", tokens.Replication)
}

// The newest source of a token counts, also over restarts.
func TestNewestSourceCounts(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, _ := open(t, dir, configured{tokens.Agent: "old"})
	set(t, s, tokens.Agent, "api")
	s, _ = open(t, dir, configured{tokens.Agent: "old"})
	wantToken(t, s, tokens.Agent, "api", tokens.Agent)
	s, _ = open(t, dir, nil) // the operator removes the old token from the file
	wantToken(t, s, tokens.Agent, "api", tokens.Agent)
	s, log := open(t, dir, configured{tokens.Agent: "rotated"})
	wantToken(t, s, tokens.Agent, "rotated", tokens.Agent)
	if !strings.Contains(log.String(), "slot=agent") || strings.Contains(log.String(), "rotated") || strings.Contains(log.String(), "api\n") {
		t.Errorf("the log has %q", log)
	}
	s, _ = open(t, dir, configured{tokens.Agent: "old"}) // the token from the API does not come back
	wantToken(t, s, tokens.Agent, "old", tokens.Agent)
}

func TestReloadOfTokens(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, _ := open(t, dir, configured{tokens.Agent: "a", tokens.DNS: "d"})
	set(t, s, tokens.Agent, "api")
	set(t, s, tokens.DNS, "")
	wantToken(t, s, tokens.DNS, "", tokens.Default)
	c := s.Prepare(configured{tokens.Agent: "b", tokens.DNS: "d"})
	wantToken(t, s, tokens.Agent, "api", tokens.Agent)
	if err := c.Apply(); err != nil {
		t.Fatal(err)
	}
	wantToken(t, s, tokens.Agent, "b", tokens.Agent)
	wantToken(t, s, tokens.DNS, "d", tokens.DNS) // as in Consul
	if err := c.Undo(); err != nil {
		t.Fatal(err)
	}
	wantToken(t, s, tokens.Agent, "api", tokens.Agent)
	s, _ = open(t, dir, configured{tokens.Agent: "a"})
	wantToken(t, s, tokens.Agent, "api", tokens.Agent)
}

// The file has the format of Consul, and a file that Consul wrote is read.
func TestTokensFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "acl-tokens.json")
	s, _ := open(t, dir, nil)
	for _, slot := range tokens.All {
		set(t, s, slot, "t-"+string(slot))
	}
	const want = `{"replication":"t-replication","agent_recovery":"t-agent_recovery","default":"t-default","agent":"t-agent",` +
		`"config_file_service_registration":"t-config_file_service_registration","dns":"t-dns","agent_master":"t-agent_recovery"}`
	if b, err := os.ReadFile(path); err != nil || string(b) != want {
		t.Errorf("the file has %s, %v", b, err)
	}
	files, err := os.ReadDir(dir)
	if err != nil || len(files) != 2 {
		t.Errorf("%v, %v", files, err)
	}
	for _, f := range files {
		info, err := f.Info()
		if err != nil || info.Mode() != 0o600 {
			t.Errorf("%s has mode %v, %v", f.Name(), info.Mode(), err)
		}
		if b, err := os.ReadFile(filepath.Join(dir, f.Name())); err != nil || f.Name() != "acl-tokens.json" && strings.Contains(string(b), "t-") {
			t.Errorf("%s has a token: %s, %v", f.Name(), b, err)
		}
	}

	if err := os.WriteFile(path, []byte(`{"agent":"of consul","agent_master":"old name","unknown":{}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	s, log := open(t, dir, configured{tokens.Agent: "a"})
	wantToken(t, s, tokens.Agent, "of consul", tokens.Agent)
	wantToken(t, s, tokens.Recovery, "old name", tokens.Recovery)
	wantToken(t, s, tokens.DNS, "", tokens.Default)
	if !strings.Contains(log.String(), "WARN") {
		t.Errorf("the log has %q", log)
	}
	s, _ = open(t, dir, configured{tokens.Agent: "b"})
	wantToken(t, s, tokens.Agent, "b", tokens.Agent)
}

// A file that cannot be used does not stop the agent, and a symlink is not followed.
func TestUnusableTokensFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path, target := filepath.Join(dir, "acl-tokens.json"), filepath.Join(dir, "target")
	if err := os.WriteFile(target, []byte(`{"agent":"SECRET"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(target, path); err != nil {
		t.Fatal(err)
	}
	s, log := open(t, dir, configured{tokens.Agent: "a"})
	wantToken(t, s, tokens.Agent, "a", tokens.Agent)
	if !strings.Contains(log.String(), "unable to load persisted tokens") {
		t.Errorf("the log has %q", log)
	}
	set(t, s, tokens.Agent, "b")
	if b, err := os.ReadFile(target); err != nil || string(b) != `{"agent":"SECRET"}` {
		t.Errorf("the target of the symlink has %s, %v", b, err)
	}
	if err := os.WriteFile(path, []byte(`{"agent":"SECRET`), 0o600); err != nil {
		t.Fatal(err)
	}
	s, log = open(t, dir, configured{tokens.Agent: "a"})
	wantToken(t, s, tokens.Agent, "a", tokens.Agent)
	if strings.Contains(log.String(), "SECRET") {
		t.Errorf("the log has a token: %s", log)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if err := s.Set(tokens.Agent, "c"); err == nil {
		t.Error("Set does not say that the token is not saved")
	}
	wantToken(t, s, tokens.Agent, "a", tokens.Agent)
}

func TestParseSlot(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]tokens.Slot{
		"default": tokens.Default, "acl_token": tokens.Default, "agent": tokens.Agent, "acl_agent_token": tokens.Agent,
		"agent_recovery": tokens.Recovery, "agent_master": tokens.Recovery, "acl_agent_master_token": tokens.Recovery, "recovery": tokens.Recovery,
		"replication": tokens.Replication, "acl_replication_token": tokens.Replication,
		"config_file_service_registration": tokens.Registration, "dns": tokens.DNS, "initial_management": "", "": "",
	} {
		if got := tokens.ParseSlot(name); got != want {
			t.Errorf("%q is slot %q, want %q", name, got, want)
		}
	}
}
