package identity

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/serf/client"

	"lictor/test/harness"
)

// keyChanges has each way in which a caller can install, use or remove a gossip key at an agent.
var keyChanges = map[string]func(a *harness.Agent, op, key string) error{
	"the HTTP API": func(a *harness.Agent, op, key string) error {
		method := map[string]string{"install": http.MethodPost, "use": http.MethodPut, "remove": http.MethodDelete}[op]
		_, err := a.Do(method, "/v1/operator/keyring", fmt.Appendf(nil, `{"Key": %q}`, key))
		return err
	},
	"lictor keyring": func(a *harness.Agent, op, key string) error {
		r, err := a.CLI(a.Dir, "keyring", "-rpc-addr="+a.Addr(harness.LocalPort), "-"+op+"="+key)
		if err == nil && r.Code != 0 {
			return errors.New(r.Stderr)
		}
		return err
	},
	"Consul's dialect": func(a *harness.Agent, op, key string) error {
		return callLocalRPC(a, map[string]any{"Command": op + "-key", "Token": ""}, map[string]any{"Key": key})
	},
	"Serf's dialect": func(a *harness.Agent, op, key string) error {
		c, err := client.NewRPCClient(a.Addr(harness.LocalPort))
		if err != nil {
			return err
		}
		defer c.Close()
		_, err = map[string]func(string) (map[string]string, error){"install": c.InstallKey, "use": c.UseKey, "remove": c.RemoveKey}[op](key)
		return err
	},
}

// callLocalRPC sends one command to the local RPC port, and returns the error in the header of the response.
func callLocalRPC(a *harness.Agent, header, body map[string]any) error {
	conn, err := net.Dial("tcp", a.Addr(harness.LocalPort))
	if err != nil {
		return err
	}
	defer conn.Close()
	header["Seq"] = 2
	requests := codec.NewEncoder(conn, &codec.MsgpackHandle{})
	for _, part := range []map[string]any{{"Command": "handshake", "Seq": 1}, {"Version": 1}, header, body} {
		if err := requests.Encode(part); err != nil {
			return err
		}
	}
	responses := codec.NewDecoder(conn, &codec.MsgpackHandle{})
	for range 2 {
		var response struct{ Error string }
		if err := responses.Decode(&response); err != nil {
			return err
		}
		if response.Error != "" {
			return errors.New(response.Error)
		}
	}
	return nil
}

// Without a quorum, every way refuses to remove the key of the trust statement, and permits every other change.
func TestEveryWayToChangeKeysHasTheSameGuard(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c, s1, s2 := startWithoutQuorum(t, "c1")
	guarded, agents := onlyGossipKey(t, s1), c.Running()
	wantKey := func(key string, want bool, after string) {
		t.Helper()
		for _, a := range agents {
			ring, err := a.Keyring("local")
			if harness.Must(t, err); strings.Contains(ring, key) != want {
				t.Fatalf("after %s: %s has the key: %t, want %t", after, a.Name, !want, want)
			}
		}
	}
	var count byte
	newKey := func() string { count++; return base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{count}, 32)) }
	for _, a := range agents {
		for name, change := range keyChanges {
			name += " on " + a.Name
			spare, next := newKey(), newKey()
			for _, step := range [][2]string{{"install", spare}, {"install", next}, {"use", next}, {"remove", spare}} {
				if err := change(a, step[0], step[1]); err != nil {
					t.Fatalf("%s, %s: %v", name, step[0], err)
				}
				wantKey(step[1], step[0] != "remove", name)
			}
			if err := change(a, "remove", guarded); err == nil || !strings.Contains(err.Error(), "while dc1 has no leader") {
				t.Errorf("%s, for the guarded key: got %v", name, err)
			}
			wantKey(guarded, true, name)
		}
	}

	// With a leader, Serf's command removes the key too.
	harness.Must(t, keyChanges["the HTTP API"](s1, "use", guarded)) // Serf's dialect has left the WAN pool with another key than the LAN pool
	harness.Must(t, s2.Start())
	awaitOnlyOff(t, s1, nil)
	harness.AwaitLeader(t, agents[1])
	change, next := keyChanges["Serf's dialect"], newKey()
	harness.Await(t, "the rotation with a quorum", func() error {
		return errors.Join(change(agents[1], "install", next), change(agents[1], "use", next), change(agents[1], "remove", guarded))
	})
}
