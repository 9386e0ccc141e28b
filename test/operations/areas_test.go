package operations

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// hub is three datacenters: dc1 is linked with dc2 and with dc3, and these are not linked with each other.
type hub struct {
	*harness.Cluster
	t              *testing.T
	s1, s2, c1     *harness.Agent // of dc1
	spoke2, spoke3 *harness.Agent
}

func startHub(t *testing.T) *hub {
	t.Helper()
	c := harness.NewChecked(t)
	h := &hub{Cluster: c, t: t, s1: c.AddServer("s1"), s2: c.AddServer("s2"), spoke2: c.AddServer("t2"), spoke3: c.AddServer("t3"), c1: c.AddClient("c1")}
	for _, a := range c.Agents() {
		if a.Server {
			a.Set(harness.AreaKeys)
		}
	}
	h.s1.Set(harness.Keys{"bootstrap_expect": 2})
	h.s2.Set(harness.Keys{"bootstrap_expect": 2})
	h.spoke2.Set(harness.Keys{"datacenter": "dc2", "bootstrap": true})
	h.spoke3.Set(harness.Keys{"datacenter": "dc3", "bootstrap": true})
	return h
}

func (h *hub) servers() []*harness.Agent { return []*harness.Agent{h.s1, h.s2, h.spoke2, h.spoke3} }

// operator runs a command at an agent, and returns what it prints.
func (h *hub) operator(a *harness.Agent, args ...string) string {
	h.t.Helper()
	r, err := h.OK(h.Dir, append([]string{"operator", "area", args[0], "-http-addr=" + a.Addr(harness.HTTPPort)}, args[1:]...)...)
	harness.Must(h.t, err)
	return strings.TrimSpace(r.Stdout)
}

// link makes the hub and both spokes know each other.
func (h *hub) link() {
	h.t.Helper()
	h.operator(h.s1, "create", "-peer-datacenter=dc2")
	h.operator(h.s1, "create", "-peer-datacenter=dc3", "-retry-join="+h.spoke3.IP)
	h.operator(h.spoke2, "create", "-peer-datacenter=dc1", "-retry-join="+h.s1.Addr(harness.RPCPort))
	h.operator(h.spoke3, "create", "-peer-datacenter=dc1")
	h.linked()
}

// linked waits until all servers see their areas as complete.
func (h *hub) linked() {
	h.t.Helper()
	for _, row := range []struct {
		a     *harness.Agent
		peer  string
		alive []string
	}{
		{h.s1, "dc2", []string{"s1.dc1", "s2.dc1", "t2.dc2"}}, {h.s2, "dc2", []string{"s1.dc1", "s2.dc1", "t2.dc2"}},
		{h.s1, "dc3", []string{"s1.dc1", "s2.dc1", "t3.dc3"}}, {h.s2, "dc3", []string{"s1.dc1", "s2.dc1", "t3.dc3"}},
		{h.spoke2, "dc1", []string{"s1.dc1", "s2.dc1", "t2.dc2"}}, {h.spoke3, "dc1", []string{"s1.dc1", "s2.dc1", "t3.dc3"}},
	} {
		harness.Await(h.t, row.a.Name+" to see the area with "+row.peer, func() error {
			members, err := areaMembers(row.a, row.peer)
			if err != nil {
				return err
			}
			for _, name := range row.alive {
				if members[name] != "alive" {
					return fmt.Errorf("%v", members)
				}
			}
			return nil
		})
	}
}

// areaMembers returns the state of each member of an area, as one server sees it.
func areaMembers(a *harness.Agent, peer string) (map[string]string, error) {
	var all []api.Area
	if err := a.GetJSON("/v1/operator/area", &all); err != nil {
		return nil, err
	}
	i := slices.IndexFunc(all, func(one api.Area) bool { return one.PeerDatacenter == peer })
	if i < 0 {
		return nil, fmt.Errorf("the areas are %v", all)
	}
	var list []api.SerfMember
	err := a.GetJSON("/v1/operator/area/"+all[i].ID+"/members", &list)
	members := map[string]string{}
	for _, m := range list {
		members[m.Name] = m.Status
	}
	return members, err
}

// Servers of three datacenters have no port for WAN gossip. With network areas, requests from the hub and to it work as
// with a WAN pool, and no request goes through the hub to a third datacenter.
func TestNetworkAreas(t *testing.T) {
	t.Parallel()
	h := startHub(t)
	harness.Must(t, h.StartAll())
	for _, a := range []*harness.Agent{h.s1, h.spoke2, h.spoke3} {
		harness.Await(t, "a key in "+a.Datacenter, func() error {
			_, err := a.Do(http.MethodPut, "/v1/kv/where", []byte(a.Datacenter))
			return err
		})
	}
	h.link()

	for _, row := range []struct {
		from *harness.Agent
		to   []string
		not  string
	}{
		{h.c1, []string{"dc2", "dc3"}, ""}, {h.s2, []string{"dc2", "dc3"}, ""}, {h.spoke2, []string{"dc1"}, "dc3"}, {h.spoke3, []string{"dc1"}, "dc2"},
	} {
		for _, dc := range row.to {
			harness.Await(t, fmt.Sprintf("%s to read in %s", row.from.Name, dc), func() error {
				b, err := row.from.Get("/v1/kv/where?raw&dc=" + dc)
				if err == nil && string(b) != dc {
					err = fmt.Errorf("got %q", b)
				}
				return err
			})
			var nodes []struct{ Node string }
			if err := row.from.GetJSON("/v1/catalog/nodes?dc="+dc, &nodes); err != nil || len(nodes) == 0 {
				t.Errorf("%s asks for the nodes of %s: %v, %v", row.from.Name, dc, nodes, err)
			}
		}
		var status *harness.StatusError
		if row.not != "" {
			if _, err := row.from.Get("/v1/kv/where?dc=" + row.not); !errors.As(err, &status) || !strings.Contains(status.Body, "No path to datacenter") {
				t.Errorf("%s asks for %s: %v", row.from.Name, row.not, err)
			}
		}
		var dcs []string
		if err := row.from.GetJSON("/v1/catalog/datacenters", &dcs); err != nil || len(dcs) != len(row.to)+1 || dcs[0] != row.from.Datacenter {
			t.Errorf("%s knows the datacenters %v, %v", row.from.Name, dcs, err)
		}
	}

	t.Run("failover", func(t *testing.T) {
		_, err := h.spoke3.Do(http.MethodPut, "/v1/catalog/register", []byte(`{"Node":"n3","Address":"10.3.0.1","Service":{"Service":"web","Port":80}}`))
		harness.Must(t, err)
		for i, failover := range []string{`{"Datacenters":["dc2","dc3"]}`, `{"NearestN":3}`} {
			b, err := h.s1.Do(http.MethodPost, "/v1/query", []byte(`{"Name":"q`+fmt.Sprint(i)+`","Service":{"Service":"web","Failover":`+failover+`}}`))
			harness.Must(t, err)
			var query struct{ ID string }
			harness.Must(t, json.Unmarshal(b, &query))
			var result struct {
				Datacenter string
				Nodes      []any
			}
			if err := h.c1.GetJSON("/v1/query/"+query.ID+"/execute", &result); err != nil || result.Datacenter != "dc3" || len(result.Nodes) != 1 {
				t.Errorf("with failover to %s: %+v, %v", failover, result, err)
			}
		}
	})

	t.Run("a spoke is cut off and comes back", func(t *testing.T) {
		harness.Must(t, h.spoke2.Signal(syscall.SIGSTOP))
		harness.Await(t, "the hub to miss it", func() error {
			m, err := areaMembers(h.s1, "dc2")
			if err == nil && m["t2.dc2"] != "failed" {
				err = fmt.Errorf("%v", m)
			}
			return err
		})
		harness.Await(t, "the other spoke to answer", func() error { // on a busy machine, it may fail for a moment, too
			if b, err := h.s1.Get("/v1/kv/where?raw&dc=dc3"); err != nil || string(b) != "dc3" {
				return fmt.Errorf("%q, %v", b, err)
			}
			return nil
		})
		harness.Must(t, h.spoke2.Signal(syscall.SIGCONT))
		h.linked()
	})

	t.Run("a restart", func(t *testing.T) {
		for _, a := range []*harness.Agent{h.spoke2, h.s1} {
			harness.Must(t, a.Restart())
		}
		h.linked()
		harness.Await(t, "a read after it", func() error {
			b, err := h.spoke2.Get("/v1/kv/where?raw&dc=dc1")
			if err == nil && string(b) != "dc1" {
				err = fmt.Errorf("got %q", b)
			}
			return err
		})
	})

	t.Run("deleted", func(t *testing.T) {
		h.operator(h.s1, "delete", "-peer-datacenter=dc2")
		harness.Await(t, "the hub to forget dc2", func() error {
			var dcs []string
			if err := h.s2.GetJSON("/v1/catalog/datacenters", &dcs); err != nil || !slices.Equal(dcs, []string{"dc1", "dc3"}) {
				return fmt.Errorf("%v, %w", dcs, err)
			}
			return nil
		})
		harness.Await(t, "the spoke to see that the hub has gone", func() error { // on a busy machine, a server may fail before it leaves
			m, err := areaMembers(h.spoke2, "dc1")
			if err == nil && (m["s1.dc1"] == "alive" || m["s2.dc1"] == "alive") {
				err = fmt.Errorf("%v", m)
			}
			return err
		})
	})
}

// A running area begins to use TLS, and stops using it. Nobody sees a server fail, and no request to the other
// datacenter fails.
func TestAreaChangesToTLS(t *testing.T) {
	t.Parallel()
	h := startHub(t)
	for _, a := range h.servers() { // nobody fails, also if the machine is busy
		a.Set(harness.Keys{"gossip_wan": harness.Keys{"gossip_interval": "100ms"}})
	}
	ca := harness.MustCA(t, "CA")
	for _, a := range h.Agents() {
		harness.PutTLSFiles(t, a, harness.Issue(t, ca, harness.RoleName(a.Server, a.Datacenter)), ca)
		harness.Configure(t, a, harness.TLSFiles)
	}
	harness.Must(t, h.StartAll())
	h.link()
	for _, a := range h.servers() {
		harness.Await(t, "a key in "+a.Datacenter, func() error {
			_, err := a.Do(http.MethodPut, "/v1/kv/where", []byte(a.Datacenter))
			return err
		})
	}
	stop := h.watchAreas()
	loads := []*load.Load{
		load.StartWith(t, load.Options{Datacenter: "dc2"}, h.s1), load.StartWith(t, load.Options{Datacenter: "dc1"}, h.spoke2),
	}
	for _, tls := range []string{"true", "false", "true"} {
		h.operator(h.s1, "update", "-peer-datacenter=dc2", "-use-tls="+tls)
		h.operator(h.spoke2, "update", "-peer-datacenter=dc1", "-use-tls="+tls)
		want := "plaintext gossip"
		if tls == "true" {
			want = "TLS"
		}
		harness.Await(t, "the status to say so", func() error {
			r, err := h.CLI(h.Dir, "encryption", "status", "-http-addr="+h.s1.Addr(harness.HTTPPort))
			if err == nil && (!strings.Contains(r.Stdout, "from dc1 to dc2: "+want) || !strings.Contains(r.Stdout, "from dc2 to dc1: "+want)) {
				err = errors.New(r.Stdout)
			}
			return err
		})
		h.linked()
	}
	for _, programs := range loads {
		programs.Stop()
	}
	stop()
}

// watchAreas reads in the other datacenters and looks at the members of the areas, until stop is called. stop fails the
// test if a read failed or a member was not alive.
func (h *hub) watchAreas() (stop func()) {
	done := make(chan struct{})
	var tasks sync.WaitGroup
	watch := func(look func() error) {
		tasks.Go(func() {
			n := 0
			for {
				select {
				case <-done:
					if n == 0 {
						h.t.Error("the watch saw nothing")
					}
					return
				case <-time.After(2 * harness.Pace): // there are ten of them
				}
				if n++; look == nil {
					return
				}
				if err := look(); err != nil {
					h.t.Error(err)
					return
				}
			}
		})
	}
	for _, row := range []struct {
		a  *harness.Agent
		dc string
	}{{h.s1, "dc2"}, {h.s2, "dc2"}, {h.spoke2, "dc1"}, {h.s1, "dc3"}, {h.spoke3, "dc1"}} {
		watch(func() error {
			if b, err := row.a.Get("/v1/kv/where?raw&dc=" + row.dc); err != nil || string(b) != row.dc {
				return fmt.Errorf("%s reads in %s: %q, %w", row.a.Name, row.dc, b, err)
			}
			return nil
		})
		watch(func() error {
			members, err := areaMembers(row.a, row.dc)
			for name, status := range members {
				if status != "alive" {
					err = errors.Join(err, fmt.Errorf("%s sees %s in the area with %s as %s", row.a.Name, name, row.dc, status))
				}
			}
			return err
		})
	}
	return func() {
		close(done)
		tasks.Wait()
	}
}
