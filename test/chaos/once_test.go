package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"lictor/test/harness"
)

// writer makes the nth write of one kind. count returns how many of them the cluster has.
type writer struct {
	write func(n int) error
	count func() (int, error)
	done  atomic.Int64
}

// No write through a client agent fails while leaders die, pause and are cut off, and each happens once. Package agent/server/call
// tests the exact moments at which a connection can be cut.
func TestWritesHappenOnce(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const secret = "11111111-2222-3333-4444-555555555555"
	c := harness.NewNetwork(t, t.TempDir())
	c.Token(secret)
	client := c.AddClient("c1")
	client.Set(map[string]any{"performance": map[string]any{"rpc_hold_timeout": "30s"}})
	servers := startClusterWith(t, c, "30s", map[string]any{"acl": map[string]any{
		"enabled": true, "default_policy": "deny", "tokens": map[string]any{"initial_management": secret, "agent": secret},
	}})
	harness.Await(t, "the node of the sessions", func() error {
		_, err := client.Do("PUT", "/v1/catalog/register", []byte(`{"Node": "n", "Address": "10.0.0.1"}`))
		return err
	})
	writers := map[string]*writer{
		"cas":          casCounter(client),
		"transactions": txnCounter(client),
		"sessions":     creator(client, "/v1/session/create", "/v1/session/list", "ID", `{"Node": "n", "NodeChecks": [], "Name": "once"}`),
		"tokens":       creator(client, "/v1/acl/token", "/v1/acl/tokens", "SecretID", `{"Description": "once"}`),
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	stop := func() { cancel(); running.Wait() }
	defer stop()
	for name, w := range writers {
		running.Go(func() {
			for ; ctx.Err() == nil; w.done.Add(1) {
				if err := w.write(int(w.done.Load())); err != nil {
					t.Errorf("%s: write %d: %v", name, w.done.Load(), err)
					return
				}
			}
		})
	}
	advance := func() {
		for name, w := range writers {
			from := w.done.Load()
			harness.Await(t, name, func() error {
				if w.done.Load() < from+progress && !t.Failed() {
					return errors.New("too few writes")
				}
				return nil
			})
		}
	}
	list := slices.DeleteFunc(faultsOf(true), func(f fault) bool { return !strings.Contains(f.name, "the leader") })
	const maxFaults = 15 // the sessions and tokens pile up
	for i := 0; i < min(*faults, maxFaults) && !t.Failed(); i++ {
		advance()
		lead, err := leader(servers, nil)
		harness.Must(t, err)
		t.Logf("%s (%s)", list[i%len(list)].name, lead.Name)
		harness.Must(t, list[i%len(list)].do(c, servers, lead))
	}
	advance()
	stop()
	for name, w := range writers {
		n, err := w.count()
		t.Logf("%s: %d writes were acknowledged, and %d have happened", name, w.done.Load(), n)
		if err != nil || n != int(w.done.Load()) {
			t.Errorf("%s: the numbers differ (%v)", name, err)
		}
	}
}

// counter counts in the flags of a key. It has no rival, so the condition of each cas must hold.
func counter(a *harness.Agent, key string, cas func(index uint64, value int) error) *writer {
	read := func() (index uint64, value int, err error) {
		entries := make([]struct {
			ModifyIndex uint64
			Flags       int
		}, 1)
		err = a.GetJSON("/v1/kv/"+key+"?consistent", &entries)
		return entries[0].ModifyIndex, entries[0].Flags, err
	}
	return &writer{
		write: func(n int) error {
			index, value, err := read()
			if err != nil && n > 0 {
				return err
			}
			return cas(index, value+1)
		},
		count: func() (int, error) { _, value, err := read(); return value, err },
	}
}

func casCounter(a *harness.Agent) *writer {
	return counter(a, "cas", func(index uint64, value int) error {
		answer, err := a.Do("PUT", fmt.Sprintf("/v1/kv/cas?cas=%d&flags=%d", index, value), nil)
		if err == nil && strings.TrimSpace(string(answer)) != "true" {
			return fmt.Errorf("the answer is %s", answer)
		}
		return err
	})
}

func txnCounter(a *harness.Agent) *writer {
	return counter(a, "txn", func(index uint64, value int) error {
		_, err := a.Do("PUT", "/v1/txn", fmt.Appendf(nil, `[{"KV": {"Verb": "cas", "Key": "txn", "Index": %d, "Flags": %d}}]`, index, value))
		return err
	})
}

// creator makes objects with the name or description "once". Each that exists must have been in an answer.
func creator(a *harness.Agent, createPath, listPath, idField, body string) *writer {
	answered := map[any]bool{}
	return &writer{
		write: func(int) error {
			answer, err := a.Do("PUT", createPath, []byte(body))
			if err != nil {
				return err
			}
			var object map[string]any
			err = json.Unmarshal(answer, &object)
			answered[object[idField]] = true
			return err
		},
		count: func() (int, error) {
			var objects []map[string]any
			err := a.GetJSON(listPath+"?consistent", &objects)
			objects = slices.DeleteFunc(objects, func(o map[string]any) bool { return o["Name"] != "once" && o["Description"] != "once" })
			if slices.ContainsFunc(objects, func(o map[string]any) bool { return !answered[o[idField]] }) {
				err = errors.New("an object was in no answer")
			}
			return len(objects), err
		},
	}
}
