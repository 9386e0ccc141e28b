package hostile

import (
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"strings"
	"testing"
	"uuid"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/test/harness"
	"lictor/test/harness/expect"
)

// Somebody with the gossip key invents servers of other datacenters at the addresses of
// real ones. What is asked of these datacenters is answered or refused at once: it does
// not go round among the real servers until they have no streams left.
func TestInventedDatacenters(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	ca := harness.MustCA(t, "CA")
	s1, s2 := c.AddServer("s1"), c.AddServer("s2")
	s2.Set(harness.Keys{"datacenter": "dc2", "retry_join_wan": []string{s1.IP}, "retry_interval_wan": "500ms"})
	for _, a := range []*harness.Agent{s1, s2} {
		// Certificates are verified, and the names in them are not, so that a server may
		// stand for any datacenter.
		harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey, "bootstrap": true}, harness.TLSFiles,
			harness.VerifyKeys(true, true, false))
		harness.PutTLSFiles(t, a, harness.Issue(t, ca, harness.RoleName(true, a.Datacenter)), ca)
		harness.Must(t, a.Start())
	}
	harness.Await(t, "a key to be written", func() error {
		_, err := s1.Do(http.MethodPut, "/v1/kv/a", []byte("here"))
		return err
	})

	// dc9 is at both servers, so that each has another one to send the request to.
	inventServer(t, s1, "x1", "DC1")
	inventServer(t, s1, "x9", "dc9")
	inventServer(t, s2, "y9", "dc9")
	for _, a := range []*harness.Agent{s1, s2} {
		harness.Await(t, a.Name+" to see the invented servers", func() error {
			members, err := a.Members(true)
			for _, name := range []string{"s1.dc1", "s2.dc2", "x1.DC1", "x9.dc9", "y9.dc9"} {
				if members[name] != "alive" {
					err = errors.Join(err, fmt.Errorf("%s is %q", name, members[name]))
				}
			}
			return err
		})
	}
	for _, a := range []*harness.Agent{s1, s2} {
		for _, dc := range []string{"dc1", "DC1", "Dc1"} {
			b, err := a.Get("/v1/kv/a?raw&dc=" + dc)
			if err != nil || string(b) != "here" {
				t.Errorf("%s asked for %s: %q, %v", a.Name, dc, b, err)
			}
		}
		for _, path := range []string{"/v1/kv/a", "/v1/catalog/nodes", "/v1/health/service/consul", "/v1/snapshot"} {
			_, err := a.Get(path + "?dc=dc9")
			var status *harness.StatusError
			if !errors.As(err, &status) || !strings.Contains(status.Body, "No path to datacenter") || strings.Count(status.Body, "error making call") > 1 {
				t.Errorf("%s asked for dc9, %s: %v", a.Name, path, err)
			}
		}
		// A prepared query goes on to other datacenters by itself.
		_, err := a.Do(http.MethodPost, "/v1/query", []byte(`{"Name":"far","Service":{"Service":"none","Failover":{"Datacenters":["DC9","DC1"]}}}`))
		harness.Must(t, err)
		var status *harness.StatusError
		if _, err := a.Get("/v1/query/far/execute"); !errors.As(err, &status) || !strings.Contains(status.Body, "dc9") {
			t.Errorf("%s ran a query that goes on to dc9: %v", a.Name, err)
		}
		var dcs []string
		if err := a.GetJSON("/v1/catalog/datacenters", &dcs); err != nil || strings.Contains(strings.Join(dcs, " "), "DC1") {
			t.Errorf("%s knows the datacenters %v, %v", a.Name, dcs, err)
		}
	}
}

// inventServer joins a member to the WAN pool that says it is a server of dc, with the RPC
// port of a.
func inventServer(t *testing.T, a *harness.Agent, name, dc string) {
	expect.NotApproved(t, "the nonces of memberlist's own encryption, with which this test plays another program")
	t.Helper()
	id := uuid.NewV4().String()
	key, err := base64.StdEncoding.DecodeString(harness.GossipKey)
	harness.Must(t, err)
	conf := serf.DefaultConfig()
	conf.NodeName = name + "." + dc
	conf.Tags = map[string]string{
		"role": "consul", "dc": dc, "id": id, "port": harness.RPCPort, "vsn": "2", "vsn_min": "2", "vsn_max": "3", "raft_vsn": "3", "build": "1.20.0:x",
	}
	conf.Logger = log.New(io.Discard, "", 0)
	conf.MemberlistConfig = memberlist.DefaultWANConfig()
	conf.MemberlistConfig.BindAddr, conf.MemberlistConfig.BindPort = a.IP, 0
	conf.MemberlistConfig.SecretKey = key
	conf.MemberlistConfig.Logger = conf.Logger
	s, err := serf.Create(conf)
	harness.Must(t, err)
	t.Cleanup(func() { s.Shutdown() })
	harness.Await(t, name+" to join", func() error {
		_, err := s.Join([]string{a.Addr(harness.WANPort)}, true)
		return err
	})
}
