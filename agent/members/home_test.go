package members_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// gossipOf reads servers such as "s1=A s2=B,A:failed s3'=". After the name come the identity and the status. The digit is the
// address, and a server with ' has a new node ID.
func gossipOf(text, dc string) (list pool) {
	statuses := map[string]serf.MemberStatus{"": serf.StatusAlive, "failed": serf.StatusFailed, "left": serf.StatusLeft}
	for _, word := range strings.Fields(text) {
		id, rest, _ := strings.Cut(word, "=")
		identity, status, _ := strings.Cut(rest, ":")
		tags := members.Tags{Role: members.RoleServer, Datacenter: dc, RPCPort: 8300, Cluster: wire.ParseClusterIdentity(identity)}
		m := member(id, "10.0.0."+id[1:2], statuses[status], tags)
		m.Name = strings.TrimSuffix(id, "'")
		list = append(list, m)
	}
	return list
}

// homeCases has what gossip says, one step after the other, and the servers that an agent calls then. If a server of another
// datacenter calls others, they follow after "|".
var homeCases = map[string][]string{
	"a new cluster":                  {"s1=new s2=new > s1 s2", "s1=A s2=new > s1", "s1=A s2=A > s1 s2"},
	"a new agent takes the larger":   {"s1=A s2=B s3=B > s2 s3"},
	"a new agent takes the older":    {"s1=B s2=A > s2"},
	"a new agent beside Consul":      {"s1=B s2= s3= > s2 s3"},
	"a server without data":          {"s1=A s2=A > s1 s2", "s1'=new s2=A > s2", "s1'=new s2=A:failed >", "s1'=A s2=A > s1 s2"},
	"a second cluster":               {"s1=A s2=A > s1 s2", "s1'=B s2=A > s2", "s1'=B s2=A:failed >", "s1'=B > | s1", "s1'=B s2=A > s2"},
	"one with the old node ID":       {"s1=A s2=A > s1 s2", "s1=B s2=A > s2", "s1=B s2=A:failed >"},
	"a larger and older one":         {"s1=B > s1", "s1=B s2=A s3=A > s1", "s1=B:failed s2=A s3=A >", "s2=A s3=A > | s2 s3"},
	"one that was upgraded":          {"s1=A > s1", "s1=A s2=B,- > s1", "s1=A:failed s2=B,- >"},
	"one beside Consul":              {"s1= s2= > s1 s2", "s1=B s2= > s2", "s1=B s2=:failed >", "s1=B s2=:left >", "s1=B s2= > s2"},
	"one without an identity":        {"s1=A s2=A > s1 s2", "s1'= s2=A > s2"},
	"a trial restore":                {"s1=A > s1", "s1=A s2=B,A > s1"},
	"a restore of a third cluster":   {"s1=A > s1", "s1=A:failed s2=B,C >"},
	"a restore":                      {"s1=A s2=A > s1 s2", "s1=A:failed s2=A:failed s3=B >", "s3=B,A > s3", "s1=A s3=B,A > s3"},
	"a restore of an old snapshot":   {"s1=A s2=A > s1 s2", "s3=B,* > s3"},
	"a restore of Consul's snapshot": {"s1= s2= > s1 s2", "s3=B,* > s3"},
	"a restore into Consul":          {"s1=A > s1", "s2= s3= > s2 s3", "s2=B,- s3=B,- > s2 s3"},
	"all servers set up again":       {"s1=A s2=A > s1 s2", "s1'=B s2=A:failed >", "s1'=B s2'=B > s1 s2"},
	"new names at the old addresses": {"s1=A > s1", "s1=A:failed t1=B > t1"},
	"all servers have left":          {"s1=A > s1", "s1=A:left s2=B > s2", "s1=A s2=B > s1"},
	"moved to another cluster":       {"s1=A s2=A > s1 s2", "s3=B > s3", "s1=A s3=B > s1"},
	"moved away from Consul":         {"s1= s2= > s1 s2", "s3=B > s3"},
	"moved twice":                    {"s1=A > s1", "s2=B > s2", "s3=C s4=D s5=D > s4 s5"},
	"a second one at an old address": {"s1=A s2=A > s1 s2", "t1=B > | t1"},
	"peers.json":                     {"s1=A s2=A s3=A > s1 s2 s3", ">", "s3=A > s3"},
	"an upgrade or a takeover":       {"s1= s2= s3= > s1 s2 s3", "s1=A,- s2= s3=:failed > s1 s2", "s1=A,- s2=A,- s3= > s1 s2 s3"},
	"an upgrade by new machines":     {"s1= > s1", "s1= s2=A,- > s1", "s1=:failed s2=A,- > s2"},
	"a downgrade and back":           {"s1=A s2=A > s1 s2", "s1= s2=A > s1 s2", "s1= s2= s3= > s1 s2 s3", "s1=A s2= s3= > s1 s2 s3"},
}

// An agent calls the servers of one cluster, in its own datacenter and in others. A client also remembers it across a restart.
func TestAgentsStayWithTheirCluster(t *testing.T) {
	for name, steps := range homeCases {
		for _, agent := range []string{"client", "restarted client", "server of another datacenter"} {
			t.Run(name+"/"+agent, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { followSteps(t, steps, agent) })
			})
		}
	}
}

func followSteps(t *testing.T, steps []string, agent string) {
	conns := rpcclient.NewPool(rpcclient.PoolConfig{})
	defer conns.Close()
	var gossip pool
	cfg := members.DirectoryConfig{Datacenter: "dc1", LAN: gossip.lookup(), Home: &members.Home{}, Conns: conns}
	if agent == "server of another datacenter" {
		cfg = members.DirectoryConfig{Datacenter: "dc2", LAN: new(pool).lookup(), Remote: gossip.Members, Conns: conns}
	}
	cfg.Router = rpcroute.New(cfg.Datacenter, conns, rpcroute.Options{})
	d := members.NewDirectory(cfg)
	for _, step := range steps {
		if agent == "restarted client" {
			stored, _ := json.Marshal(cfg.Home.Memory())
			var memory members.HomeMemory
			if err := json.Unmarshal(stored, &memory); err != nil {
				t.Fatal(err)
			}
			cfg.Home = members.NewHome(memory)
			d = members.NewDirectory(cfg)
		}
		says, want, _ := strings.Cut(step, ">")
		want, remote, differs := strings.Cut(want, "|")
		if differs && cfg.Home == nil {
			want = remote
		}
		gossip = gossipOf(says, "dc1")
		d.Refresh()
		time.Sleep(members.SettleTime)
		d.Refresh()
		var got []string
		for _, s := range cfg.Router.Servers("dc1") {
			got = append(got, s.Name)
		}
		if slices.Sort(got); !slices.Equal(got, strings.Fields(want)) {
			t.Fatalf("at %q it calls %q", step, got)
		}
		time.Sleep(time.Minute)
	}
}

// A datacenter was built again on new machines, and gossip has forgotten the old ones. Other datacenters have no file to delete.
func TestOtherDatacentersFollowARebuiltOne(t *testing.T) {
	for _, steps := range [][]string{
		{"s1=A s2=A > s1 s2", "s1=A:failed s2=A:failed s3=B >", "s3=B > s3", "s2=A s3=B > s2"},
		{"s1=A s2=A > s1 s2", "s1=A:left s3=B > s3"},
		{"s1= s2= > s1 s2", "s1=:failed s3=B >", "s3=B > s3"},
	} {
		synctest.Test(t, func(t *testing.T) { followSteps(t, steps, "server of another datacenter") })
	}
}

// Gossip reports the members of a join one by one, so the first server that a new agent sees does not decide.
func TestFirstChoiceWaitsForTheWholeJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h members.Home
		h.Choose(members.Servers(gossipOf("s1=B", "dc1")))
		h.Choose(members.Servers(gossipOf("s1=B s2=A s3=A", "dc1")))
		if got := h.Memory().Cluster; got != "A" {
			t.Errorf("the cluster is %q", got)
		}
	})
}

// A restarted client may hear of another cluster's server a moment before it hears of its own.
func TestMoveWaitsForTheWholeJoin(t *testing.T) {
	for _, own := range []string{"s1=A", "s1="} {
		synctest.Test(t, func(t *testing.T) {
			h := &members.Home{}
			h.Choose(members.Servers(gossipOf(own, "dc1")))
			h = members.NewHome(h.Memory())
			h.Choose(nil)
			time.Sleep(time.Minute)
			for _, says := range []string{"s2=B", "s2=B s3=B", "s2=B s3=B " + own} {
				for _, s := range h.Choose(members.Servers(gossipOf(says, "dc1"))) {
					if s.Name != "s1" {
						t.Errorf("at %q it calls %s", says, s.Name)
					}
				}
			}
		})
	}
}

// Gossip may bring the servers of a rebuilt cluster before it has noticed that the old ones are gone.
func TestNoAdviceAgainstRestoredServers(t *testing.T) {
	for newServer, advises := range map[string]bool{"s2=B": true, "s2=B,C": true, "s2=B,A": false, "s2=B,*": false, "s2=B,A s3=C": true} {
		conns := rpcclient.NewPool(rpcclient.PoolConfig{})
		defer conns.Close()
		gossip := gossipOf("s1=A "+newServer, "dc1")
		home := members.NewHome(members.HomeMemory{Cluster: "A", Servers: []members.HomeServer{{Name: "s1", ID: "s1"}}})
		d := members.NewDirectory(members.DirectoryConfig{
			Datacenter: "dc1", LAN: gossip.lookup(), Home: home, Conns: conns, Router: rpcroute.New("dc1", conns, rpcroute.Options{}),
		})
		var log strings.Builder
		record := d.HomeRecorder(t.Context(), "", func() {}, hclog.New(&hclog.LoggerOptions{Output: &log}))
		d.Refresh()
		record()
		if strings.Contains(log.String(), wire.TwoClustersAdvice) != advises || !strings.Contains(log.String(), "s2") {
			t.Errorf("%s: the log is %q", newServer, &log)
		}
	}
}
