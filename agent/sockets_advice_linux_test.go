package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/agent/localrpc"
	"lictor/rpc/wire"
)

// A member of the group in unix_sockets asks for the gossip keys, and then each user that the refusal names. The agent runs as root.
func TestAdviceForGroupOfSockets(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("needs root: calls as other users")
	}
	const owner, group, other = 4711, 4712, 4713
	dir := t.TempDir()
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(filepath.Dir(dir), 0o755)); err != nil {
		t.Fatal(err)
	}
	startNode(t, true, keys{
		"encrypt":      "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=",
		"performance":  keys{"raft_multiplier": 1},
		"addresses":    keys{"http": someAddress() + " unix://" + dir + "/http", "rpc": "unix://" + dir + "/rpc"},
		"unix_sockets": keys{"user": fmt.Sprint(owner), "group": fmt.Sprint(group), "mode": "0660"},
	})
	overRPC := func(a account) error {
		var client *localrpc.Client
		if err := a.do(func() (err error) {
			client, err = localrpc.Dial(t.Context(), "unix://"+dir+"/rpc", localrpc.Options{})
			return err
		}); err != nil {
			return err
		}
		defer client.Close()
		_, err := client.Keyring(t.Context(), &wire.KeyringRequest{Operation: wire.KeyringList, LocalOnly: true})
		return err
	}
	overHTTP := func(a account) error {
		transport := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (conn net.Conn, err error) {
			err = a.do(func() (err error) { conn, err = net.Dial("unix", dir+"/http"); return err })
			return conn, err
		}}
		resp, err := (&http.Client{Transport: transport}).Get("http://localhost/v1/operator/keyring?local-only=true")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if body, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
			return errors.Join(errors.New(string(body)), err)
		}
		return nil
	}
	const advice = "Run the command as root, as the agent's own user, or as the user in unix_sockets"
	for name, listKeys := range map[string]func(account) error{"RPC": overRPC, "HTTP": overHTTP} {
		if err := listKeys(account{other, group, nil}); !strings.Contains(fmt.Sprint(err), advice) {
			t.Errorf("%s as the group: %v", name, err)
		}
		for _, user := range []int{0, owner} {
			if err := listKeys(account{user, other, nil}); err != nil {
				t.Errorf("%s as user %d: %v", name, user, err)
			}
		}
	}
}
