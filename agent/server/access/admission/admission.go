// Package admission keeps a server out of its cluster if it has less access control than the other servers. Such a server would
// give the data and all tokens to anybody, and as the leader it would accept anybody's writes. A "protection" is one setting of
// access control (see members.Protections). There are three rules:
//
//   - A server does not start without a protection that it had before, unless its configuration turns it off explicitly.
//   - A server without data (a "new" server) needs each protection that any other server has. If its cluster is a primary
//     datacenter, its primary_datacenter must not name another datacenter.
//   - A server with data needs each protection that a majority of its cluster has, unless its operator has turned it off.
//     The cluster may have got the protection while this server was down.
//
// A server is compared with the other servers only until it is admitted. So protections can be turned on and off server by server,
// and an admitted server is never stopped. members.Unprotected names the servers that differ meanwhile.
//
// The package guards against mistakes in a configuration. It does not defend against a server that lies.
package admission

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Raft is the part of a Raft node that a Gate needs.
type Raft interface {
	LastIndex() uint64
	Servers() []raft.Server
}

// Config configures a Gate. All fields are required, except DataDir.
type Config struct {
	NodeID        string
	DataDir       string              // if it is "", the Record is not stored
	Before        Record              // the protections that this server had in its last run
	Has           members.Protections // the protections that this server starts with
	Raft          Raft
	ServerMembers func() []serf.Member // returns the servers of the LAN pool
	// Ask asks the server at addr for its status.
	Ask func(ctx context.Context, addr string) (wire.NodeStatus, error)
	// CopiesEnforcedTokens reports whether this server has copies of tokens that the primary datacenter enforces, if that is known.
	CopiesEnforcedTokens func() (copies, known bool)
	Log                  hclog.Logger
}

// Gate compares the protections of this server with those of the other servers. It is safe for concurrent use.
type Gate struct {
	cfg      Config
	changed  chan struct{} // holds a value if Run must compare again
	admitted atomic.Bool   // the comparison is over

	mu     sync.Mutex // guards the fields below
	record Record
	stored bool // record has been written to its file
}

// New returns the gate of a server whose Raft has started, and records its protections.
func New(cfg Config) *Gate {
	g := &Gate{cfg: cfg, changed: make(chan struct{}, 1), record: cfg.Before}
	g.Use(cfg.Has)
	return g
}

// Use records the protections that are in force from now on. The caller has made sure that the operator wants them.
func (g *Gate) Use(protections members.Protections) {
	g.update(func(r Record) Record { return r.withProtections(protections) })
}

// Record returns the protections of this server.
func (g *Gate) Record() Record {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.record
}

func (g *Gate) update(change func(Record) Record) {
	g.mu.Lock()
	defer g.mu.Unlock()
	next := change(g.record)
	upToDate := g.stored && next == g.record
	g.record = next
	if upToDate || g.cfg.DataDir == "" {
		return
	}
	err := next.write(g.cfg.DataDir)
	g.stored = err == nil
	if err != nil {
		g.cfg.Log.Warn("could not record this server's access control settings in data_dir, will try again", "error", err)
	}
}

// ServersChanged tells the gate that a server has joined gossip, has gone, or has changed its tags. It does not block.
func (g *Gate) ServersChanged() {
	sleep.Wake(g.changed)
}

// compareInterval is how often Run checks the other servers if gossip reports no change.
const compareInterval = 10 * time.Second

// Run returns an error that names the missing settings if this server is refused. Otherwise it returns nil when ctx ends.
func (g *Gate) Run(ctx context.Context) error {
	tick := time.NewTicker(compareInterval)
	defer tick.Stop()
	for {
		switch err := g.compare(ctx); {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, errUnanswered):
			g.cfg.Log.Warn("this server is not accepting data yet", "reason", err)
		case err != nil:
			return err
		}
		g.update(g.pruneLowered)
		g.update(g.withCurrentCopiesFlag)
		select {
		case <-ctx.Done():
			return nil
		case <-g.changed:
		case <-tick.C:
		}
	}
}

// MayReplicate reports whether this server may accept a Raft connection. A leader sends its log to every server in its Raft
// configuration, also to one that has lost its data and its settings. MayReplicate can take as long as askTimeout.
func (g *Gate) MayReplicate(ctx context.Context) bool {
	hasNothingToCompare := g.cfg.Raft.LastIndex() == 0 && len(g.otherServers()) == 0
	if hasNothingToCompare {
		return false // the leader tries again
	}
	err := g.compare(ctx)
	if err != nil && !errors.Is(err, errUnanswered) {
		g.ServersChanged() // so that Run stops the server
	}
	return err == nil
}

// otherServer is a server of this cluster. member is nil if gossip does not know it as alive.
type otherServer struct {
	id, name, addr string
	member         *members.Member
}

// otherServers returns the other servers: those that are alive in gossip, and those in this server's Raft configuration.
func (g *Gate) otherServers() (list []otherServer) {
	for _, s := range members.Servers(g.cfg.ServerMembers()) {
		if s.Alive() && s.ID != g.cfg.NodeID {
			list = append(list, otherServer{s.ID, s.Name, s.RPCAddr.String(), &s})
		}
	}
	for _, s := range g.cfg.Raft.Servers() {
		id, addr := string(s.ID), string(s.Address)
		if id != g.cfg.NodeID && !slices.ContainsFunc(list, func(o otherServer) bool { return o.id == id }) {
			list = append(list, otherServer{id: id, name: addr, addr: addr})
		}
	}
	return list
}

// askTimeout limits the wait for the answers of other servers.
const askTimeout = 2 * time.Second

// answer is the result of asking another server for its protections.
type answer struct {
	name     string
	extra    members.Protections // the other server has these protections, and this server lacks them
	answered bool
}

// errUnanswered means that a server without data has to wait. It is not refused.
var errUnanswered = errors.New("all other servers announce more access control than this one, and none responds to its RPCs")

// criteria says when this server is refused: if lacking includes a protection that at least threshold other servers have.
type criteria struct {
	isNew     bool                // this server has no data
	lacking   members.Protections // the protections that this server lacks, and that count against it
	threshold int
}

// criteriaFor applies the second and the third rule of the package comment to a server with this record.
func (g *Gate) criteriaFor(record Record) criteria {
	lacking := members.AllProtections &^ record.Has
	if g.cfg.Raft.LastIndex() == 0 {
		return criteria{isNew: true, lacking: lacking, threshold: 1}
	}
	majority := len(g.cfg.Raft.Servers())/2 + 1
	return criteria{lacking: lacking &^ record.Lowered, threshold: majority}
}

// compare compares this server with the other servers. The results are:
//
//   - nil: this server may run. If it has data and the comparison was conclusive, it is also admitted, and is never compared again.
//   - errUnanswered: this server must not take data yet.
//   - any other error: this server is refused.
func (g *Gate) compare(ctx context.Context) error {
	if g.admitted.Load() {
		return nil
	}
	record := g.Record()
	c := g.criteriaFor(record)
	if g.isOnlyServer() {
		g.admitted.Store(true)
		return nil
	}

	if c.isNew && record.Has.Includes(members.Secondary) {
		if err := g.checkSecondary(ctx); err != nil {
			return err
		}
	}

	// The gossip tags often suffice to admit this server. They never suffice to refuse it, because anybody with the gossip key can
	// forge them. The suspects are the servers that may have a protection that this server lacks.
	otherServers := g.otherServers()
	otherCount := len(otherServers)
	suspects := slices.DeleteFunc(otherServers, func(s otherServer) bool { return s.member != nil && s.member.Has()&c.lacking == 0 })
	if len(suspects) < c.threshold {
		g.admitUnlessNew(c.isNew)
		return nil
	}
	return g.askSuspects(ctx, c, suspects, otherCount)
}

// askSuspects asks the suspects for their protections in parallel, and returns as soon as the answers decide. It has the same results
// as compare. otherCount is the number of all other servers.
func (g *Gate) askSuspects(ctx context.Context, c criteria, suspects []otherServer, otherCount int) error {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	answers := make(chan answer, len(suspects))
	for _, s := range suspects {
		asking.Go(func() {
			protections, answered := g.protectionsOf(ctx, s)
			answers <- answer{s.name, protections & c.lacking, answered}
		})
	}
	var stronger []answer
	stillSuspect := len(suspects) // a suspect is cleared only if it answers, and has no extra protection
	for range suspects {
		switch a := <-answers; {
		case a.extra != 0:
			stronger = append(stronger, a)
		case a.answered:
			stillSuspect--
		}
		if err := refusal(stronger, c.threshold); err != nil {
			return err
		}
		if stillSuspect < c.threshold {
			g.admitUnlessNew(c.isNew)
			return nil
		}
	}
	// One stronger server suffices to refuse a new server. So if a new server gets here, its remaining suspects have not answered.
	if c.isNew && stillSuspect == otherCount {
		return errUnanswered
	}
	return nil // too few servers have answered to decide; this server runs on, and the next comparison asks again
}

// checkSecondary checks a new server whose primary_datacenter names another datacenter. It returns an error if all servers with data
// say that this datacenter is the primary. members.Secondary counts as a protection, but here it would make the new server weaker
// than its cluster: the server would accept the tokens of the other datacenter, or apply acl.down_policy to every caller.
func (g *Gate) checkSecondary(ctx context.Context) error {
	withData := slices.DeleteFunc(g.otherServers(), func(s otherServer) bool { return s.member == nil || s.member.Cluster == wire.NoCluster })
	if slices.ContainsFunc(withData, func(s otherServer) bool { return !s.member.Has().IsPrimary() }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	for _, s := range withData { // as in compare, the gossip tags alone refuse nobody
		if protections, _ := g.protectionsOf(ctx, s); protections.IsPrimary() {
			return fmt.Errorf("this server has a different primary_datacenter than its cluster (%s), so it gets no data and no vote. "+
				"Set primary_datacenter = %q. To make the cluster a secondary datacenter, change its running servers first",
				s.name, s.member.Datacenter)
		}
	}
	return nil
}

// admitUnlessNew ends the comparison, unless this server has no data yet. A new server must also be compared with the servers
// that it meets later.
func (g *Gate) admitUnlessNew(isNew bool) {
	if !isNew {
		g.admitted.Store(true)
	}
}

// isOnlyServer reports whether this server is a cluster by itself.
func (g *Gate) isOnlyServer() bool {
	servers := g.cfg.Raft.Servers()
	return len(servers) == 1 && string(servers[0].ID) == g.cfg.NodeID
}

// protectionsOf asks a server for its protections. If the server answers without them, as Consul does, they are taken from its
// gossip tags.
func (g *Gate) protectionsOf(ctx context.Context, s otherServer) (protections members.Protections, answered bool) {
	status, err := g.cfg.Ask(ctx, s.addr)
	_, lacksMethod := errors.AsType[rpc.RemoteError](err)
	isExpectedServer := err == nil && status.ID == s.id
	switch {
	case isExpectedServer && status.Access != nil:
		return members.ParseProtections(status.Access.Has), true
	case isExpectedServer || lacksMethod:
		if s.member != nil {
			return s.member.Has(), true
		}
	}
	return 0, false
}

// refusal returns an error if this server lacks a protection, and the number of servers that have it reaches the threshold.
func refusal(stronger []answer, threshold int) error {
	var missing members.Protections
	for p := members.AccessControl; p&members.AllProtections != 0; p <<= 1 {
		count := 0
		for _, a := range stronger {
			if a.extra.Includes(p) {
				count++
			}
		}
		if count >= threshold {
			missing |= p
		}
	}
	if missing == 0 {
		return nil
	}
	var names []string
	for _, a := range stronger {
		names = append(names, a.name)
	}
	slices.Sort(names)
	return fmt.Errorf("this server has less access control than its cluster (%s), so it gets no data and no vote. "+
		"Its configuration is missing: %s. To run the cluster without these settings, change its running servers first",
		strings.Join(names, ", "), strings.Join(missing.Lines(), ", "))
}

// pruneLowered removes from r.Lowered, the protections that the operator has turned off here, those that no other server has any
// more. If the cluster turns one of them on again while this server is down, the operator's earlier decision must not exempt this server.
func (g *Gate) pruneLowered(r Record) Record {
	if r.Lowered == 0 {
		return r
	}
	var othersMayHave members.Protections
	for _, s := range g.otherServers() {
		if s.member == nil {
			return r // a server that is down may still have any protection
		}
		othersMayHave |= members.AllProtections &^ s.member.Lacks()
	}
	r.Lowered &= othersMayHave
	return r
}

// withCurrentCopiesFlag updates r.CopiesEnforcedTokens. The last value stays while the primary datacenter is not known.
func (g *Gate) withCurrentCopiesFlag(r Record) Record {
	if copies, known := g.cfg.CopiesEnforcedTokens(); known {
		r.CopiesEnforcedTokens = copies
	}
	return r
}
