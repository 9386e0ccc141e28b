package localrpc

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/gossip"
	"lictor/rpc/wire"
)

const (
	otherUser = 65534
	otherEnv  = "LOCALRPC_TEST_OTHER_USER"
)

// TestMain also runs the program that calls the server as another user.
func TestMain(m *testing.M) {
	if addr := os.Getenv(otherEnv); addr != "" {
		if err := json.NewEncoder(os.Stdout).Encode(callAll(addr)); err != nil {
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// callAll runs one command of each access level and returns the results.
func callAll(addr string) map[string]string {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	out := map[string]string{}
	c, err := Dial(ctx, addr, Options{})
	if err != nil {
		return map[string]string{"dial": err.Error()}
	}
	defer c.Close()
	note := func(name string, err error) {
		out[name] = fmt.Sprint(err)
	}
	_, err = c.Members(ctx, gossip.LAN)
	note("members", err)
	_, err = c.Stats(ctx)
	note("stats", err)
	note("join", c.Join(ctx, "127.0.0.1:1", gossip.LAN))
	_, err = c.Keyring(ctx, &wire.KeyringRequest{Operation: wire.KeyringList})
	note("keyring", err)
	_, err = c.FireEvent(ctx, "", &wire.UserEvent{Name: "x"})
	note("event", err)
	note("force-leave", c.ForceLeave(ctx, "x", false, gossip.LAN))
	_, err = c.Reload(ctx, wire.ReloadRequest{})
	note("reload", err)
	briefly, cancel := context.WithTimeout(ctx, patience/2) // a monitor that is allowed does not end by itself
	defer cancel()
	note("monitor", c.Monitor(briefly, "INFO", func(string) {}))
	note("leave", c.Leave(ctx))
	return out
}

func asOtherUser(t *testing.T, addr string) map[string]string {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("needs root: calls as another user")
	}
	exe, err := os.Open("/proc/self/exe") // other users may not be able to enter its directory
	if err != nil {
		t.Fatal(err)
	}
	defer exe.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/proc/self/fd/3")
	cmd.ExtraFiles = []*os.File{exe}
	cmd.Dir, cmd.Env, cmd.Stderr = "/", []string{otherEnv + "=" + addr}, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: otherUser, Gid: otherUser}}
	raw, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %s", err, raw)
	}
	var out map[string]string
	if err := json.Unmarshal(raw, &out); err != nil {
		t.Fatalf("%v: %s", err, raw)
	}
	return out
}

func TestOtherUserMayOnlyRead(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	out := asOtherUser(t, start(t, Config{Backend: f}))
	for cmd, got := range out {
		want := "not for user 65534"
		if cmd == "members" || cmd == "stats" {
			want = "<nil>"
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: %s", cmd, got)
		}
	}
	if len(out) != 9 {
		t.Error(out)
	}
	if calls := f.list(); len(calls) != 0 {
		t.Errorf("the agent was asked: %q", calls)
	}
}

func TestOtherUserOnASocketMayOnlyRead(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("", "rpc")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	addr := "unix://" + filepath.Join(dir, "s")
	ln, err := Listen(t.Context(), addr, false, SocketOptions{Mode: "0666"})
	if err != nil {
		t.Fatal(err)
	}
	f := newFake(t)
	serve(t, Config{Backend: f}, ln)
	for cmd, got := range asOtherUser(t, addr) {
		if reads := cmd == "members" || cmd == "stats"; reads == strings.Contains(got, "not for user 65534") {
			t.Errorf("%s: %s", cmd, got)
		}
	}
	if calls := f.list(); len(calls) != 0 {
		t.Errorf("the agent was asked: %q", calls)
	}
}

func TestOwnUserIsFound(t *testing.T) {
	t.Parallel()
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0"} {
		ln, err := Listen(t.Context(), addr, false, SocketOptions{})
		if err != nil {
			t.Logf("%s: %v", addr, err) // the machine may have no IPv6
			continue
		}
		f := newFake(t)
		serve(t, Config{Backend: f}, ln)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		c, err := Dial(ctx, ln.Addr().String(), Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Reload(ctx, wire.ReloadRequest{}); err != nil {
			t.Errorf("%s: %v", addr, err)
		}
	}
}
