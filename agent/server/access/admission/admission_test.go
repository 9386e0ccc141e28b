package admission_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/access/admission"
	"lictor/rpc"
	"lictor/rpc/wire"
)

const (
	all      = members.Protections(members.AllProtections)
	standard = members.AccessControl | members.Enforcing | members.DenyByDefault
)

// eachProtection calls fn with each protection, and with what a server has that lacks only this one.
func eachProtection(fn func(lacks, has members.Protections)) {
	fn(members.AccessControl, 0)
	for p := members.Enforcing; p&all != 0; p <<= 1 {
		fn(p, all&^p)
	}
}

// other is another server of the cluster.
type other struct {
	has       members.Protections
	consul    bool // it does not know the question, and announces only whether it has access control
	silent    bool // it does not answer
	forged    bool // gossip says that it has all protections
	isNew     bool // it has no data
	notGossip bool // only the Raft configuration has it
}

// cluster is what the server "self" sees. It implements admission.Raft.
type cluster struct {
	hasData bool
	others  []other
}

func addr(i int) string { return fmt.Sprintf("10.0.0.%d:8300", i+1) }

func (c *cluster) LastIndex() uint64 {
	if c.hasData {
		return 7
	}
	return 0
}

func (c *cluster) Servers() (list []raft.Server) {
	if !c.hasData {
		return nil
	}
	for i := range c.others {
		list = append(list, raft.Server{ID: raft.ServerID(addr(i)), Address: raft.ServerAddress(addr(i))})
	}
	return append(list, raft.Server{ID: "self"})
}

func (c *cluster) members() (list []serf.Member) {
	for i, o := range c.others {
		tags := members.Tags{Role: members.RoleServer, Datacenter: "dc1", ID: addr(i), Build: "1", Protocol: "2", RPCPort: 8300}
		tags.ACLs, tags.Protections = o.has != 0, o.has
		if o.consul {
			tags.Protections = 0
		}
		if o.isNew {
			tags.Cluster = wire.NoCluster
		}
		if o.forged {
			tags.ACLs, tags.Protections = true, all
		}
		if !o.notGossip {
			list = append(list, serf.Member{Name: fmt.Sprint("s", i), Addr: net.IPv4(10, 0, 0, byte(i+1)), Status: serf.StatusAlive, Tags: tags.Map()})
		}
	}
	return list
}

func (c *cluster) ask(ctx context.Context, at string) (wire.NodeStatus, error) {
	for i, o := range c.others {
		switch {
		case addr(i) != at:
		case o.silent:
			<-ctx.Done()
			return wire.NodeStatus{}, ctx.Err()
		case o.consul:
			return wire.NodeStatus{}, rpc.RemoteError("rpc: can't find method")
		default:
			return wire.NodeStatus{ID: at, Access: &wire.ServerAccess{Has: o.has.String()}}, nil
		}
	}
	return wire.NodeStatus{}, errors.New("nobody is there")
}

func (c *cluster) gate(dir string, before admission.Record, has members.Protections) *admission.Gate {
	return admission.New(admission.Config{
		NodeID: "self", DataDir: dir, Before: before, Has: has, Raft: c, ServerMembers: c.members, Ask: c.ask, Log: hclog.NewNullLogger(),
		CopiesEnforcedTokens: func() (copies, known bool) { return false, false },
	})
}

// runOnce lets the gate compare once, and returns why it refuses the server.
func runOnce(t *testing.T, g *admission.Gate) error {
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() { result <- g.Run(ctx) }()
	g.MayReplicate(ctx) // it takes as long as the comparison of Run
	synctest.Wait()
	cancel()
	return <-result
}

// For each protection, a server lacks it, and meets other servers that have it or not.
func TestWhoIsAdmitted(t *testing.T) {
	eachProtection(func(lacks, has members.Protections) {
		strong, same, silent := other{has: all}, other{has: has}, other{has: all, silent: true}
		for name, c := range map[string]struct {
			cluster
			before  members.Protections
			refused bool
		}{
			"new, among equals":                    {cluster{false, []other{same, same}}, has, false},
			"new, and one other has it":            {cluster{false, []other{same, strong}}, has, true},
			"new, and turned off in words":         {cluster{false, []other{strong}}, all, true},
			"new, and gossip lies":                 {cluster{false, []other{{has: has, forged: true}, silent}}, has, false},
			"new, and servers of Consul":           {cluster{false, []other{{has: all, consul: true}}}, has, lacks == members.AccessControl},
			"back, among equals":                   {cluster{true, []other{same, same}}, has, false},
			"back, and a minority has it":          {cluster{true, []other{strong, same}}, has, false},
			"back, and two of five have it":        {cluster{true, []other{strong, strong, same, silent}}, has, false},
			"back, and the others have it":         {cluster{true, []other{strong, strong}}, has, true},
			"back, and three of five have it":      {cluster{true, []other{strong, same, strong, strong}}, has, true},
			"back before gossip knows the others":  {cluster{true, []other{{has: all, notGossip: true}, {has: all, notGossip: true}}}, has, true},
			"back, and gossip lies":                {cluster{true, []other{{has: has, forged: true}, {has: has, forged: true}}}, has, false},
			"back, and the first to turn it off":   {cluster{true, []other{strong, strong}}, all, false},
			"back, and the others do not answer":   {cluster{true, []other{silent, silent}}, has, false},
			"back, and the only server of its own": {cluster{true, nil}, has, false},
		} {
			synctest.Test(t, func(t *testing.T) {
				g := c.gate("", admission.Record{Has: c.before}, has)
				if may := g.MayReplicate(t.Context()); may == c.refused {
					t.Errorf("without %s, %s: it may replicate: %v", lacks.Lines(), name, may)
				}
				err := runOnce(t, g)
				if refused := err != nil; refused != c.refused {
					t.Errorf("without %s, %s: %v", lacks.Lines(), name, err)
				}
				if err != nil && !strings.Contains(err.Error(), lacks.Lines()[0]) {
					t.Errorf("%s: the error does not name %s: %v", name, lacks.Lines(), err)
				}
			})
		}
	})
}

// A leader still has a server in its Raft configuration that has lost its data, and calls it before gossip has introduced them.
func TestNewServerWaitsForGossip(t *testing.T) {
	c := &cluster{others: []other{{has: standard, notGossip: true}}}
	g := c.gate("", admission.Record{}, standard)
	if g.MayReplicate(t.Context()) {
		t.Error("it takes data from a cluster that it knows nothing about")
	}
	c.others[0].notGossip = false
	if !g.MayReplicate(t.Context()) {
		t.Error("it takes no data from its equal")
	}
}

// A new server cannot call the others, for example because of a firewall, and their leader can call it.
func TestNewServerWaitsForAnAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{others: []other{{has: standard, silent: true}, {has: standard, silent: true}}}
		g := c.gate("", admission.Record{}, 0)
		if g.MayReplicate(t.Context()) {
			t.Error("it takes data from servers that all announce more access control")
		}
		if err := runOnce(t, g); err != nil {
			t.Errorf("gossip alone has stopped it: %v", err)
		}
		c.others[0] = other{forged: true}
		if !g.MayReplicate(t.Context()) {
			t.Error("it takes no data although a server has answered as its equal")
		}
	})
}

// The others get a protection one after the other. A server that runs is not stopped meanwhile.
func TestRunningServerStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{true, []other{{}, {}}}
		g := c.gate("", admission.Record{}, 0)
		if err := runOnce(t, g); err != nil {
			t.Fatal(err)
		}
		c.others = []other{{has: all}, {has: all}}
		if err := runOnce(t, g); err != nil {
			t.Error(err)
		}
	})
}

// The operator's word lasts over restarts while others have the protection, and no longer.
func TestLoweredUntilAllHaveFollowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, report := t.TempDir(), standard&^members.Enforcing
		if err := os.Mkdir(filepath.Join(dir, "raft"), 0o700); err != nil {
			t.Fatal(err)
		}
		restart := func(others members.Protections) error {
			before, found := admission.ReadRecord(dir, admission.Settings{Has: report})
			if !found {
				t.Fatal("there is no record")
			}
			return runOnce(t, (&cluster{true, []other{{has: others}, {has: others}}}).gate(dir, before, report))
		}
		(&cluster{hasData: true}).gate(dir, admission.Record{}, standard).Use(report) // by a reload
		for _, others := range []members.Protections{standard, standard, report} {
			if err := restart(others); err != nil {
				t.Fatalf("beside %q: %v", others, err)
			}
		}
		if restart(standard) == nil {
			t.Error("it is back in report mode, although the cluster has begun to enforce again")
		}
	})
}

// For each protection, a server that had it starts without it.
func TestMissingLineStopsTheStart(t *testing.T) {
	eachProtection(func(lacks, has members.Protections) {
		had := admission.Record{Has: all}
		if err := had.Permits(admission.Settings{Has: has, Written: has}); err == nil || !strings.Contains(err.Error(), lacks.Lines()[0]) {
			t.Errorf("the line %s is missing: %v", lacks.Lines(), err)
		}
		if err := had.Permits(admission.Settings{Has: has, Written: has | lacks}); err != nil {
			t.Errorf("%s is turned off in words: %v", lacks.Lines(), err)
		}
		if err := (admission.Record{Has: has}).Permits(admission.Settings{Has: all, Written: all}); err != nil {
			t.Errorf("%s is new: %v", lacks.Lines(), err)
		}
	})
	primary := all &^ (members.Secondary | members.ClosedWhileDown)
	err := admission.Record{Has: all}.Permits(admission.Settings{Has: primary, Written: primary})
	if err == nil || !strings.Contains(err.Error(), "own datacenter") || strings.Contains(err.Error(), "down_policy") {
		t.Errorf("only the line primary_datacenter is removed: %v", err)
	}
	if err := (admission.Record{Has: all &^ members.Enforcing}).Permits(admission.Settings{}); err != nil {
		t.Errorf("the block of report mode is removed: %v", err)
	}
	if err := (admission.Record{Has: all}).Permits(admission.Settings{Has: standard | members.KeyListPolicy | members.NoBootstrap, Written: all &^ members.ClosedWhileDown}); err != nil {
		t.Errorf("the datacenter becomes the primary one: %v", err)
	}
}

// A server names a primary datacenter, and its cluster does not.
func TestOtherPrimaryDatacenter(t *testing.T) {
	primary, secondary := other{has: standard}, other{has: standard | members.Secondary}
	for name, c := range map[string]struct {
		cluster
		refused bool
	}{
		"new":                                 {cluster{false, []other{primary, primary}}, true},
		"new, beside one with the same slip":  {cluster{false, []other{primary, {has: secondary.has, isNew: true}}}, true},
		"new, while the cluster changes over": {cluster{false, []other{primary, secondary}}, false},
		"new, and so are the others":          {cluster{false, []other{{has: standard, isNew: true}}}, false},
		"new, and servers of Consul":          {cluster{false, []other{{has: standard, consul: true}}}, false},
		"new, and only gossip says so":        {cluster{false, []other{{has: standard, silent: true}}}, false},
		"back, and the first to change over":  {cluster{true, []other{primary, primary}}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			if err := runOnce(t, c.gate("", admission.Record{}, secondary.has)); (err != nil) != c.refused {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}
