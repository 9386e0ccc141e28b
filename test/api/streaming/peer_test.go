package streaming

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/launch"
)

// A client agent of Consul 1.15 or later, with its default settings, gives the answers of our server.
func TestPeerAsClient(t *testing.T) {
	t.Parallel()
	bin := os.Getenv("LICTOR_TEST_NEWER_CONSUL")
	if bin == "" {
		t.Skip("make test-newer-consul runs it, if LICTOR_TEST_NEWER_CONSUL names Consul 1.15 or later")
	}
	s := oneServer(t, nil)
	peer := startPeer(t, bin, s)
	index := uint64(1)
	step := func(path string, v any) {
		t.Helper()
		put(t, s, path, v)
		now := indexOf(t, s, "web")
		want, _ := get(t, s, "/v1/health/service/web")
		for _, how := range []string{fmt.Sprintf("wait=30s&index=%d", index), "cached"} {
			harness.Must(t, harness.Poll("?"+how+" to agree with the server", func() error {
				got, header, err := tryGet(t.Context(), peer, "/v1/health/service/web?"+how)
				if err != nil {
					return err
				}
				if g, w := summary(t, got), summary(t, want); g != w || header.Get("X-Consul-Index") != fmt.Sprint(now) {
					return fmt.Errorf("%s with index %s, want %s with %d", g, header.Get("X-Consul-Index"), w, now)
				}
				if backend := header.Get("X-Consul-Query-Backend"); backend != "streaming" {
					return fmt.Errorf("answered by %q", backend)
				}
				return nil
			}))
		}
		index = now
	}
	step("/v1/catalog/register", instance("a", "web1", check("a", "web1", "passing")))
	snapshot, err := s.Get("/v1/snapshot")
	harness.Must(t, err)
	step("/v1/catalog/register", instance("b", "web2"))
	step("/v1/catalog/register", keys{"Node": "a", "SkipNodeUpdate": true, "Check": check("a", "", "critical")})
	step("/v1/catalog/deregister", keys{"Node": "b"})
	index = 1 // what was restored may have a lower one
	step("/v1/snapshot", snapshot)
}

// startPeer starts a client agent of another make beside a server and waits until it is a
// member.
func startPeer(t *testing.T, bin string, s *harness.Agent) *harness.Agent {
	t.Helper()
	ip := strings.TrimSuffix(s.IP, ".1") + ".100"
	dir := t.TempDir()
	log, err := os.Create(filepath.Join(dir, "log"))
	harness.Must(t, err)
	process, err := launch.Agent{Program: bin, Output: log, ConfigFile: filepath.Join(dir, "peer.json"), Config: keys{
		"node_name": "peer", "bind_addr": ip, "client_addr": ip, "retry_join": []string{s.IP}, "data_dir": filepath.Join(dir, "data"),
		"disable_update_check": true,
	}}.Start()
	harness.Must(t, err)
	t.Cleanup(func() {
		process.Kill()
		log.Close()
		if t.Failed() {
			b, err := os.ReadFile(log.Name())
			t.Logf("log of the peer (%v):\n%s", err, b)
		}
	})
	peer := &harness.Agent{Name: "peer", IP: ip}
	harness.Must(t, harness.Poll("the peer to reach the server", func() error {
		resp, err := http.Get("http://" + peer.Addr(harness.HTTPPort) + "/v1/catalog/nodes")
		if err != nil {
			return err
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("status %s", resp.Status)
		}
		return nil
	}))
	return peer
}

// summary is what matters of an answer about the health of a service: makes differ in
// which empty fields they show.
func summary(t *testing.T, body []byte) (text string) {
	t.Helper()
	var list []struct {
		Node    struct{ Node, Address string }
		Service struct {
			ID   string
			Port int
			Tags []string
		}
		Checks []struct{ CheckID, Status string }
	}
	harness.Must(t, json.Unmarshal(body, &list))
	return fmt.Sprint(list)
}
