package test

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"lictor/test/harness"
)

// Configurations with what those in use have in common start, and one that asks for
// access control does not.
func TestConfigurationsInUse(t *testing.T) {
	t.Parallel()
	c := cluster(t)

	// As the client library's own tests and packages of many programs write them.
	server := c.AddServer("server")
	config(t, server, keys{
		"bootstrap_expect": 1, "version": "1.21.4", "segments": nil, "peering": keys{"enabled": true}, "acl": keys{"tokens": keys{}},
		"ports":                       keys{"https": 8501, "grpc": 8502},
		"enable_local_script_checks":  true,
		"advertise_addr_wan":          `{{ GetInterfaceIP "none0" }}`,
		"tagged_addresses":            keys{"storage": "10.9.9.9"},
		"sync_coordinate_rate_target": 1000,
		"service":                     keys{"name": "db_1", "check": keys{"args": []string{"true"}, "interval": "1h", "status": "failing"}},
		"watches":                     []keys{{"type": "connect_roots", "args": []string{"true"}}},
	})
	taken, err := net.Listen("tcp", server.Addr("8400"))
	must(t, err)
	t.Cleanup(func() { taken.Close() })

	// A client that finds the server in a cloud. The stand-in answers as EC2 does.
	cloud := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<DescribeInstancesResponse><reservationSet><item><reservationId>r</reservationId><instancesSet>
			<item><instanceId>i</instanceId><privateIpAddress>%s</privateIpAddress></item></instancesSet></item></reservationSet></DescribeInstancesResponse>`, server.IP)
	}))
	t.Cleanup(cloud.Close)
	client := c.AddClient("client")
	client.Alone = true
	const secret = "CANARY-of-the-cloud"
	config(t, client, keys{"log_level": "trace", "enable_debug": true, "retry_join": []string{
		"provider=aws region=eu-west-1 tag_key=role tag_value=server access_key_id=id secret_access_key=" + secret + " endpoint=" + cloud.URL,
	}})

	closed := c.AddClient("closed")
	config(t, closed, keys{"acl": keys{"enabled": true, "default_policy": "deny"}})

	for _, a := range []*harness.Agent{server, client, closed} {
		must(t, a.Launch())
	}
	must(t, server.Ready())
	wantLog(t, server, 0, `HTTPS is off, because it has no certificate`)
	wantLog(t, server, 0, `the local RPC is off, because its address cannot be used`)
	poll(t, "the catalog to have the tagged address", func() error {
		var nodes []struct{ TaggedAddresses map[string]string }
		if err := server.GetJSON("/v1/catalog/nodes?filter=Node==server", &nodes); err != nil { // the client may be there first
			return err
		}
		if len(nodes) != 1 || nodes[0].TaggedAddresses["storage"] != "10.9.9.9" || nodes[0].TaggedAddresses["lan_ipv4"] != server.IP {
			return fmt.Errorf("the nodes are %+v", nodes)
		}
		return nil
	})
	must(t, client.Ready())
	poll(t, "the client to find the server", client.RPC)
	self, err := client.Get("/v1/agent/self")
	must(t, err)
	if log := client.Log().Since(0); strings.Contains(log, secret) || strings.Contains(string(self), secret) {
		t.Error("the client shows its credentials for the cloud")
	}

	poll(t, "the agent to refuse a caller without a token", func() error {
		resp, err := http.Get("http://" + closed.Addr("8500") + "/v1/agent/self")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusForbidden {
			return errors.New(resp.Status)
		}
		return nil
	})
}

// A configuration with all keys that Consul 2.0 and 2.1 have added starts, and the keys reach the parts of the agent.
func TestConfigurationOfConsul21(t *testing.T) {
	t.Parallel()
	ca := newCA(t, "CA")
	c := cluster(t)
	server, client := c.AddServer("server"), c.AddClient("client")
	settings := keys{
		"tls":           keys{"defaults": keys{"tls_ecdh_curves": "X25519MLKEM768,P-256"}, "https": keys{"tls_ecdh_curves": ""}, "grpc": keys{"tls_ecdh_curves": "P-256"}},
		"feature_gates": keys{"bootstrap": keys{"some-feature": true}},
		"limits":        keys{"grpc_max_conns_per_client": 100, "http_max_request_body_size": 3 << 20},
		"http_config":   keys{"read_timeout": "1s", "write_timeout": "1s", "read_header_timeout": "1s", "idle_timeout": "1s"},
		"telemetry": keys{"certificate": keys{"enabled": true, "cache_duration": "5m", "exclude_auto_renewable": false,
			"info_threshold_days": 90, "warning_threshold_days": 36500, "critical_threshold_days": 7}},
	}
	must(t, c.Strict(ca, keys{"bootstrap": true}))
	base := keys{"encrypt": harness.GossipKey, "ports": keys{"https": -1}}
	config(t, server, base, keys{"bootstrap": true}, tlsFiles, verify(true, true, true), settings)
	config(t, client, base, tlsFiles, verify(true, true, true), settings)
	must(t, c.StartAll())
	poll(t, "the first RPC", client.RPC)
	wantLog(t, server, 0, `key "feature_gates" has no effect`)
	wantLog(t, client, 0, `\[WARN\].*a certificate expires soon: kind=rpc`)
	says(t, client, 0, "client: its certificate expires in", "All RPC over TLS has a post-quantum key exchange.")

	// The connection of a request that waits outlives all timeouts: two other connections end meanwhile.
	register := func(tagBytes int) error {
		_, err := client.Do(http.MethodPut, "/v1/catalog/register", fmt.Appendf(nil, `{"Node":"n","Address":"10.0.0.1","Service":{"Service":"web","Tags":["%s"]}}`, strings.Repeat("x", tagBytes)))
		return err
	}
	must(t, register(1))
	var before []struct{ ModifyIndex uint64 }
	must(t, client.GetJSON("/v1/catalog/service/web", &before))
	send := func(text string) net.Conn {
		conn, err := net.Dial("tcp", client.Addr("8500"))
		must(t, err)
		t.Cleanup(func() { conn.Close() })
		_, err = io.WriteString(conn, text)
		must(t, err)
		return conn
	}
	const header = " HTTP/1.1\r\nHost: localhost\r\n"
	waiting := send(fmt.Sprintf("GET /v1/health/service/web?index=%d%s\r\n", before[0].ModifyIndex, header))
	for _, text := range []string{"GET /v1/status/leader" + header, "GET /v1/status/leader" + header + "\r\n"} {
		conn := send(text)
		conn.SetDeadline(time.Now().Add(time.Minute)) // half of the default for an idle connection
		_, err := io.Copy(io.Discard, conn)
		must(t, err)
	}
	must(t, register(2<<20))
	if answer, err := io.ReadAll(waiting); err != nil || len(answer) < 2<<20 {
		t.Errorf("the request that waited got %.200q, %v", answer, err)
	}
	if _, err := client.Do(http.MethodPut, "/v1/kv/large", make([]byte, 600<<10)); err == nil || !strings.Contains(err.Error(), "limits.kv_max_value_size") {
		t.Errorf("a key above its own limit: %v", err)
	}
	if err := register(3 << 20); err == nil || !strings.Contains(err.Error(), "max size: 3145728 bytes. See limits.http_max_request_body_size") {
		t.Errorf("a body above the limit: %v", err)
	}
}
