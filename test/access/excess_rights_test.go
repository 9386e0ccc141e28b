package access

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// These attacks on an agent worked once. Each caller gets more than its token permits.
func TestTokensPermitNoMore(t *testing.T) {
	t.Parallel()
	server, client := startWithACLs(t)
	do := func(a *harness.Agent, method, path, body string) []byte {
		t.Helper()
		out, err := a.Do(method, path, []byte(body))
		harness.Must(t, err)
		return out
	}
	harness.Await(t, "the client to know the management token", func() error { _, err := client.Get("/v1/agent/self"); return err })
	token := func(name, rules string) string {
		t.Helper()
		policy, err := json.Marshal(map[string]string{"Name": name, "Rules": rules})
		harness.Must(t, err)
		do(server, "PUT", "/v1/acl/policy", string(policy))
		var made struct{ SecretID string }
		harness.Must(t, json.Unmarshal(do(server, "PUT", "/v1/acl/token", `{"Policies":[{"Name":"`+name+`"}]}`), &made))
		return made.SecretID
	}
	do(client, "PUT", "/v1/agent/service/register", `{"Name":"db","Check":{"CheckID":"db-ttl","TTL":"1h"}}`)
	do(client, "PUT", "/v1/agent/check/update/db-ttl", `{"Status":"critical","Output":"canary"}`)

	t.Run("encryption of others", func(t *testing.T) {
		// A client agent collects this itself if the servers do not answer. A refusal is an answer.
		for _, a := range []*harness.Agent{server, client} {
			if out, err := a.Get("/v1/operator/encryption?token=anonymous"); err == nil || !strings.Contains(err.Error(), "operator:read") {
				t.Errorf("%s tells everybody: %.200s, %v", a.Name, out, err)
			}
		}
	})
	t.Run("event with another name inside", func(t *testing.T) {
		pool := rpcclient.NewPool(rpcclient.PoolConfig{LocalAddr: netip.MustParseAddr(client.IP)}) // as the client agent
		defer pool.Close()
		var payload []byte
		deploy := &wire.UserEvent{ID: "11111111-2222-3333-4444-555555555555", Name: "deploy", Version: 1}
		harness.Must(t, codec.NewEncoderBytes(&payload, &codec.MsgpackHandle{WriteExt: true}).Encode(deploy))
		req := &wire.EventFireRequest{Datacenter: "dc1", Name: "mine", Payload: payload}
		req.Token = token("event", `event "mine" { policy = "write" }`)
		harness.Must(t, pool.Call(t.Context(), rpcclient.Target{Addr: server.Addr("8300"), Datacenter: "dc1"}, "Internal.EventFire", req,
			&wire.EventFireResponse{}))
		harness.Await(t, "the event", func() error {
			var events []struct{ Name string }
			if err := client.GetJSON("/v1/event/list", &events); err != nil || len(events) != 1 {
				return fmt.Errorf("%+v, %v", events, err)
			}
			if events[0].Name != "mine" {
				t.Errorf("the token for the event mine fires %s", events[0].Name)
			}
			return nil
		})
	})
	t.Run("output of another check", func(t *testing.T) {
		mine := token("mine", `service "mine" { policy = "write" }`)
		do(client, "PUT", "/v1/agent/service/register?token="+mine, `{"Name":"mine","Check":{"CheckID":"spy","AliasService":"db"}}`)
		harness.Await(t, "the alias check", func() error {
			out, err := client.Get("/v1/agent/checks?token=" + mine)
			if strings.Contains(string(out), "canary") {
				t.Fatalf("the alias check shows what its author may not read: %s", out)
			}
			if err == nil && !strings.Contains(string(out), "does not permit to read") {
				err = fmt.Errorf("%s", out)
			}
			return err
		})
	})
	t.Run("answers from before", func(t *testing.T) {
		reader := token("reader", `service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }`)
		paths := []string{"/v1/catalog/service/db?cached", "/v1/health/service/db?cached", "/v1/health/checks/db?cached", "/v1/catalog/services?cached"}
		for _, path := range paths {
			harness.Await(t, "an answer to "+path, func() error {
				out, err := client.Get(path + "&token=" + reader)
				if err == nil && !strings.Contains(string(out), "db") {
					err = fmt.Errorf("%s", out)
				}
				return err
			})
		}
		var policy struct{ ID string }
		harness.Must(t, json.Unmarshal(do(server, "GET", "/v1/acl/policy/name/reader", ""), &policy))
		do(server, "PUT", "/v1/acl/policy/"+policy.ID, `{"Name":"reader","Rules":""}`)
		for _, path := range paths {
			since := time.Now()
			harness.Await(t, "the end of the rights for "+path, func() error {
				out, err := client.Get(path + "&token=" + reader)
				if err == nil && strings.Contains(string(out), "db") {
					err = fmt.Errorf("after %s: %s", time.Since(since), out)
				}
				return err
			})
		}
	})
}
