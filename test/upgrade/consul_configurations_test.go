package upgrade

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
	c := harness.NewChecked(t)

	// As the client library's own tests and packages of many programs write them.
	server := c.AddServer("server")
	harness.Configure(t, server, harness.Keys{
		"bootstrap_expect": 1, "version": "1.21.4", "segments": nil, "peering": harness.Keys{"enabled": true},
		"acl":                         harness.Keys{"tokens": harness.Keys{}},
		"ports":                       harness.Keys{"https": 8501, "grpc": 8502},
		"enable_local_script_checks":  true,
		"advertise_addr_wan":          `{{ GetInterfaceIP "none0" }}`,
		"tagged_addresses":            harness.Keys{"storage": "10.9.9.9"},
		"sync_coordinate_rate_target": 1000,
		"service": harness.Keys{"name": "db_1",
			"check": harness.Keys{"args": []string{"true"}, "interval": "1h", "status": "failing"}},
		"watches": []harness.Keys{{"type": "connect_roots", "args": []string{"true"}}},
	})
	taken := harness.Listen(t, server.Addr("8400"))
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
	harness.Configure(t, client, harness.Keys{"log_level": "trace", "enable_debug": true, "retry_join": []string{
		"provider=aws region=eu-west-1 tag_key=role tag_value=server access_key_id=id secret_access_key=" + secret + " endpoint=" + cloud.URL,
	}})

	closed := c.AddClient("closed")
	harness.Configure(t, closed, harness.Keys{"acl": harness.Keys{"enabled": true, "default_policy": "deny"}})

	for _, a := range []*harness.Agent{server, client, closed} {
		harness.Must(t, a.Launch())
	}
	harness.Must(t, server.Ready())
	harness.WantLog(t, server, 0, `HTTPS is off, because it has no certificate`)
	harness.WantLog(t, server, 0, `the local RPC is off, because its address cannot be used`)
	harness.Await(t, "the catalog to have the tagged address", func() error {
		var nodes []struct{ TaggedAddresses map[string]string }
		if err := server.GetJSON("/v1/catalog/nodes?filter=Node==server", &nodes); err != nil { // the client may be there first
			return err
		}
		if len(nodes) != 1 || nodes[0].TaggedAddresses["storage"] != "10.9.9.9" || nodes[0].TaggedAddresses["lan_ipv4"] != server.IP {
			return fmt.Errorf("the nodes are %+v", nodes)
		}
		return nil
	})
	harness.Must(t, client.Ready())
	harness.Await(t, "the client to find the server", client.RPC)
	self, err := client.Get("/v1/agent/self")
	harness.Must(t, err)
	if log := client.Log().Since(0); strings.Contains(log, secret) || strings.Contains(string(self), secret) {
		t.Error("the client shows its credentials for the cloud")
	}

	harness.Await(t, "the agent to refuse a caller without a token", func() error {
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
	ca := harness.MustCA(t, "CA")
	c := harness.NewChecked(t)
	server, client := c.AddServer("server"), c.AddClient("client")
	settings := harness.Keys{
		"tls": harness.Keys{"defaults": harness.Keys{"tls_ecdh_curves": "X25519MLKEM768,P-256"},
			"https": harness.Keys{"tls_ecdh_curves": ""}, "grpc": harness.Keys{"tls_ecdh_curves": "P-256"}},
		"feature_gates": harness.Keys{"bootstrap": harness.Keys{"some-feature": true}},
		"limits":        harness.Keys{"grpc_max_conns_per_client": 100, "http_max_request_body_size": 3 << 20},
		"http_config":   harness.Keys{"read_timeout": "1s", "write_timeout": "1s", "read_header_timeout": "1s", "idle_timeout": "1s"},
		"telemetry": harness.Keys{"certificate": harness.Keys{"enabled": true, "cache_duration": "5m", "exclude_auto_renewable": false,
			"info_threshold_days": 90, "warning_threshold_days": 36500, "critical_threshold_days": 7}},
	}
	harness.Must(t, c.Strict(ca, harness.Keys{"bootstrap": true}))
	base := harness.Keys{"encrypt": harness.GossipKey, "ports": harness.Keys{"https": -1}}
	harness.Configure(t, server, base, harness.Keys{"bootstrap": true}, harness.TLSFiles, harness.VerifyKeys(true, true, true), settings)
	harness.Configure(t, client, base, harness.TLSFiles, harness.VerifyKeys(true, true, true), settings)
	harness.Must(t, c.StartAll())
	harness.Await(t, "the first RPC", client.RPC)
	harness.WantLog(t, server, 0, `key "feature_gates" has no effect`)
	harness.WantLog(t, client, 0, `\[WARN\].*a certificate expires soon: kind=rpc`)
	harness.AwaitEncryptionStatus(t, client, 0, "client: its certificate expires in", "All RPC over TLS uses a post-quantum key exchange.")

	// The connection of a request that waits outlives all timeouts: two other connections end meanwhile.
	register := func(tagBytes int) error {
		_, err := client.Do(http.MethodPut, "/v1/catalog/register", fmt.Appendf(nil, `{"Node":"n","Address":"10.0.0.1","Service":{"Service":"web","Tags":["%s"]}}`, strings.Repeat("x", tagBytes)))
		return err
	}
	harness.Must(t, register(1))
	var before []struct{ ModifyIndex uint64 }
	harness.Must(t, client.GetJSON("/v1/catalog/service/web", &before))
	send := func(text string) net.Conn {
		conn, err := net.Dial("tcp", client.Addr("8500"))
		harness.Must(t, err)
		t.Cleanup(func() { conn.Close() })
		_, err = io.WriteString(conn, text)
		harness.Must(t, err)
		return conn
	}
	const header = " HTTP/1.1\r\nHost: localhost\r\n"
	waiting := send(fmt.Sprintf("GET /v1/health/service/web?index=%d%s\r\n", before[0].ModifyIndex, header))
	for _, text := range []string{"GET /v1/status/leader" + header, "GET /v1/status/leader" + header + "\r\n"} {
		conn := send(text)
		conn.SetDeadline(time.Now().Add(time.Minute)) // half of the default for an idle connection
		_, err := io.Copy(io.Discard, conn)
		harness.Must(t, err)
	}
	harness.Must(t, register(2<<20))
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
