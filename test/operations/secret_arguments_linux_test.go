package operations

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"lictor/test/harness"
)

// A key that is given as a flag works, and is not in the process list.
func TestSecretFlagsAreHidden(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s := c.AddServer("s1")
	s.Flags("-encrypt", harness.GossipKey, `-hcl=log_json = false # `+harness.OtherGossipKey, "--node-meta=k:v")
	harness.Must(t, s.Start())
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", s.Pid()))
	harness.Must(t, err)
	if bytes.Contains(b, []byte(harness.GossipKey)) || bytes.Contains(b, []byte(harness.OtherGossipKey)) ||
		bytes.Contains(b, []byte("log_json")) {
		t.Errorf("the command line shows a secret: %q", b)
	}
	if !bytes.Contains(b, []byte("--node-meta=k:v")) {
		t.Errorf("what is no secret is gone too: %q", b)
	}
	harness.WantLog(t, s, 0, "Gossip encrypt: true")
}

// This is also so for a token that is an argument without a flag.
func TestTokenArgumentIsHidden(t *testing.T) {
	t.Parallel()
	const secret = "e0a3bb5a-0000-4000-8000-87bcc0fa8dc9"
	asked, answer := make(chan struct{}), make(chan struct{})
	first := sync.OnceFunc(func() { close(asked) })
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		first()
		<-answer
	}))
	t.Cleanup(srv.Close)
	cmd := exec.CommandContext(t.Context(), filepath.Join(harness.NewChecked(t).BinDir(), "lictor"), "acl", "set-agent-token",
		"-http-addr="+srv.URL, "agent", secret)
	harness.Must(t, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	select {
	case <-asked:
	case err := <-ended:
		t.Fatalf("the command ended before it asked the agent: %v", err)
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", cmd.Process.Pid))
	close(answer)
	harness.Must(t, err)
	if bytes.Contains(b, []byte(secret)) || !bytes.Contains(b, []byte("set-agent-token")) {
		t.Errorf("the command line is %q", b)
	}
	harness.Must(t, <-ended)
}
