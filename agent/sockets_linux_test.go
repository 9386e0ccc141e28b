package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"lictor/agent/localrpc"
	"lictor/rpc/wire"
)

// account is a user of this machine.
type account struct {
	uid, gid int
	groups   []int
}

// do calls f on a thread that runs as the account. The thread ends with f.
func (a account) do(f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		// unix.Setgid and unix.Setuid would change all threads.
		err := unix.Setgroups(a.groups)
		_, _, gidErr := unix.RawSyscall(unix.SYS_SETGID, uintptr(a.gid), 0, 0)
		_, _, uidErr := unix.RawSyscall(unix.SYS_SETUID, uintptr(a.uid), 0, 0)
		if err != nil || gidErr != 0 || uidErr != 0 {
			result <- fmt.Errorf("become user %d: %w", a.uid, errors.Join(err, gidErr, uidErr))
			return
		}
		result <- f()
	}()
	return <-result
}

// mayRequest reports whether the HTTP API lets the account send a request.
func (a account) mayRequest(t *testing.T, network, addr, method, path string) bool {
	t.Helper()
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (conn net.Conn, err error) {
		err = a.do(func() (err error) { conn, err = net.Dial(network, addr); return err })
		return conn, err
	}}
	req, _ := http.NewRequestWithContext(t.Context(), method, "http://localhost"+path, nil) // the URL is valid
	resp, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusForbidden {
		t.Errorf("%s %s: %s", method, path, resp.Status)
	}
	return resp.StatusCode == http.StatusOK
}

// Without access control, unix_sockets gives its user and its group rights on both kinds of sockets, and nowhere else.
func TestOwnersOfSockets(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("needs root: calls as other users")
	}
	const owner, group, other = 4711, 4712, 4713
	for _, acls := range []bool{false, true} {
		dir := t.TempDir()
		if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(dir), 0o755)); err != nil {
			t.Fatal(err)
		}
		tcp := someAddress()
		startNode(t, true, keys{
			"acl":          keys{"enabled": acls},
			"encrypt":      "cg8StVXbQJ0gPvMd9o7yrg==",
			"performance":  keys{"raft_multiplier": 1},
			"addresses":    keys{"http": tcp + " unix://" + dir + "/http", "rpc": "unix://" + dir + "/rpc"},
			"unix_sockets": keys{"user": fmt.Sprint(owner), "group": fmt.Sprint(group), "mode": "0666"},
		})
		for name, c := range map[string]struct {
			account
			reloads, listsKeys bool
		}{
			"the user":                {account{owner, other, nil}, true, true},
			"the primary group":       {account{other, group, nil}, true, false},
			"a supplementary group":   {account{other, other, []int{7, group}}, true, false},
			"the last of many groups": {account{other, other, append(slices.Repeat([]int{7}, 500), group)}, true, false},
			"the two IDs swapped":     {account{group, owner, []int{0}}, false, false},
		} {
			var client *localrpc.Client
			if err := c.do(func() (err error) {
				client, err = localrpc.Dial(t.Context(), "unix://"+dir+"/rpc", localrpc.Options{})
				return err
			}); err != nil {
				t.Fatal(err)
			}
			_, reloadErr := client.Reload(t.Context(), wire.ReloadRequest{})
			_, keysErr := client.Keyring(t.Context(), &wire.KeyringRequest{Operation: wire.KeyringList})
			client.Close()
			got := []bool{
				reloadErr == nil, c.mayRequest(t, "unix", dir+"/http", "PUT", "/v1/agent/reload"),
				keysErr == nil, c.mayRequest(t, "unix", dir+"/http", "GET", "/v1/operator/keyring"),
				c.mayRequest(t, "tcp", tcp+":8500", "PUT", "/v1/agent/reload"),
			}
			want := []bool{c.reloads, c.reloads, c.listsKeys, c.listsKeys, false}
			if acls {
				clear(want)
			}
			if !slices.Equal(got, want) {
				t.Errorf("%s, access control %t: may reload (RPC, HTTP), list keys (RPC, HTTP), reload over TCP: %v, want %v", name, acls, got, want)
			}
		}
	}
}
