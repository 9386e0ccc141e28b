package takeover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"iter"
	"maps"
	"slices"
	"strconv"
	"time"

	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// A server that has just taken over the data of Consul compares its state with that of the other
// servers. If it came to another state from the same log, it must not lead, and must not be trusted with a vote
// for long: the operator gives it back.

const (
	compareEvery = time.Second            // or longer, if it takes long
	compareSoon  = 200 * time.Millisecond // while this server still catches up
	// compareRounds is how often in a row a difference must be seen. While others write, a server is always a
	// little behind.
	compareRounds = 12
)

// errNoACLs stops a server.
var errNoACLs = errors.New("this cluster has access control, and acl.enabled is not true here: everybody could read everything from this server. Set acl.enabled = true, as on the other servers")

// difference is an object that two servers know differently.
type difference struct {
	name string
	// lacks is the index of the object if one of the servers does not have it, or 0. Others may create and delete a
	// key all the time, and one server is always a little behind: each time, that is another difference.
	lacks uint64
}

// suspects counts in how many rounds in a row a difference was seen.
type suspects map[difference]int

// round takes the differences of one more round. It returns the names of the objects that differ for good, and whether
// nothing that differed before does so now. Then both servers have come to the same state, although others write.
func (s suspects) round(seen []difference) (bad []string, same bool) {
	same = len(seen) == 0 || len(s) > 0
	now := map[difference]bool{}
	for _, d := range seen {
		now[d] = true
	}
	maps.DeleteFunc(s, func(d difference, _ int) bool { return !now[d] })
	same = same && len(s) == 0
	for d := range now {
		if s[d]++; s[d] >= compareRounds {
			bad = append(bad, d.name)
		}
	}
	slices.Sort(bad)
	return bad, same
}

// CompareState compares the state of this server with that of each other one, until they are the same, or differ for
// good. It tells announce. It does nothing if the cluster was not taken over, or if that has ended.
func (e *Manager) CompareState(ctx context.Context, announce func(result string)) error {
	for !e.cfg.Consensus.CaughtUp() {
		if !call.Sleep(ctx, compareSoon) {
			return nil
		}
	}
	if !e.cfg.State().MayGoBack() {
		return nil
	}
	if some := e.notServed(); len(some) > 0 { // registered since this server was exchanged
		e.log.Warn("this server does not serve some services, and would refuse this data if Consul had used it since", "services", len(some), "for_example", some[:min(len(some), 20)])
	}
	if e.cfg.Access && e.managementToken() == "" {
		e.log.Warn("cannot compare the state of this server with that of the others: the cluster has no management token")
		e.announceUntilFinish(ctx, announce, wire.StateNotCompared)
		return nil
	} else if !e.cfg.Access && e.cfg.State().ACLBootstrapIndex() != 0 {
		return errNoACLs
	}
	if what := e.tooLarge(); what != "" {
		e.log.Warn("cannot compare the state of this server with that of the others: they cannot send so much in one answer", "what", what)
		e.announceUntilFinish(ctx, announce, wire.StateNotCompared)
		return nil
	}
	announce(wire.StateUnknown)
	seen := suspects{}
	for ctx.Err() == nil && e.cfg.State().MayGoBack() {
		begun := time.Now()
		different, err := e.compareOnce(ctx)
		if err != nil {
			e.log.Debug("could not compare the state with that of the other servers, will try again", "error", err)
		} else if bad, same := seen.round(different); same {
			e.log.Info("this server has the same state as the others")
			e.announceUntilFinish(ctx, announce, wire.StateSame)
			return nil
		} else if len(bad) > 0 {
			e.log.Error("this server has another state than the others. Give it back to Consul: stop it, remove it from Raft (operator raft remove-peer), "+
				"delete the folder raft in its data_dir, and start Consul there", "objects", len(bad), "for_example", bad[:min(len(bad), 20)])
			announce(wire.StateDiffers + strconv.Itoa(len(bad)))
			return nil
		}
		call.Sleep(ctx, max(compareEvery, 5*time.Since(begun)))
	}
	return nil
}

// maxCompared is the most that another server is asked for at once, in bytes. An answer can have 64 MiB. Consul's are a little longer
// than ours.
const maxCompared = 48 << 20

// tooLarge says what in the state of this server takes more than maxCompared in an answer, or returns "". The other servers have as much.
func (e *Manager) tooLarge() (what string) {
	s := e.cfg.State().Snapshot()
	defer s.Close()
	if sum(s.Entries()) > maxCompared {
		return "keys"
	}
	services := func(yield func(*wire.NodeService) bool) {
		s.Services()(func(i *state.Instance) bool { return yield(i.Service) })
	}
	if sum(services)+sum(s.Checks()) > maxCompared {
		return "services and checks"
	}
	return ""
}

// sum returns how many bytes these objects take in an answer.
func sum[T any](objects iter.Seq[T]) (bytes int) {
	var b []byte
	for o := range objects {
		b, _ = rpc.AppendObject(b[:0], o) // what cannot be encoded cannot be stored, either
		bytes += len(b)
	}
	return bytes
}

// notServed describes the services that only Consul serves.
func (e *Manager) notServed() (list []string) {
	s := e.cfg.State().Snapshot()
	defer s.Close()
	for i := range s.Services() {
		if what := fsm.NotServed(i.Node, i.Service); what != "" {
			list = append(list, what)
		}
	}
	return list
}

// announceUntilFinish announces a result, and takes it back when the takeover has ended.
func (e *Manager) announceUntilFinish(ctx context.Context, announce func(result string), result string) {
	announce(result)
	for e.cfg.State().MayGoBack() {
		if !call.Sleep(ctx, compareEvery) {
			return
		}
	}
	announce("")
}

// errNotAsked means that no other server could be asked.
var errNotAsked = errors.New("no other server of the Raft configuration is in gossip at its address")

// compareOnce compares the state with that of each other server. Each request has a management token. Anybody can claim in
// gossip to be a server, so only the addresses in the Raft configuration are asked.
func (e *Manager) compareOnce(ctx context.Context) (different []difference, err error) {
	var raft wire.RaftConfiguration
	if err := e.cfg.Raft.RaftGetConfiguration(ctx, &wire.DCSpecificRequest{}, &raft); err != nil {
		return nil, err
	}
	others := slices.DeleteFunc(e.cfg.Router.Servers(e.cfg.Datacenter), func(t rpc.Target) bool {
		return !slices.ContainsFunc(raft.Servers, func(s *wire.RaftServer) bool { return s.Address == t.Addr })
	})
	if len(others) == 0 && len(raft.Servers) > 1 {
		return nil, errNotAsked
	}
	for _, s := range others {
		c := &comparison{Manager: e, call: func(method string, req, reply any) error {
			return e.cfg.Router.CallServer(ctx, e.cfg.Datacenter, s.Addr, method, req, reply)
		}}
		if c.run(); c.err != nil {
			return nil, fmt.Errorf("%s: %w", s.Name, c.err)
		}
		different = append(different, c.different...)
	}
	slices.SortFunc(different, func(a, b difference) int { return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.lacks, b.lacks)) })
	return slices.Compact(different), nil // two servers may have the same one
}

// comparison compares the state of this server with that of another one. It does nothing after an error.
type comparison struct {
	*Manager
	call      func(method string, req, reply any) error // of the other server
	different []difference
	err       error
}

// ask returns the other server's reply, which is empty after an error.
func ask[Reply any](c *comparison, method string, req any) *Reply {
	reply := new(Reply)
	if c.err == nil {
		c.err = c.call(method, req, reply)
	}
	return reply
}

// run compares one kind of objects after the other.
func (c *comparison) run() {
	dc, options := c.cfg.Datacenter, wire.QueryOptions{AllowStale: true, Token: c.managementToken()}
	all, inCatalog := &wire.DCSpecificRequest{Datacenter: dc, QueryOptions: options}, c.catalogSum()

	keys := ask[wire.IndexedDirEntries](c, wire.MethodKVSList, &wire.KeyRequest{Datacenter: dc, QueryOptions: options})
	compare(c, keys.Index, keys.Entries, (*state.Snapshot).Entries, func(k *wire.DirEntry) (string, stateObject) {
		return "key " + k.Key, summed(k.RaftIndex, k.Value, k.Flags, k.Session, k.LockIndex)
	})

	nodes := ask[wire.IndexedNodes](c, wire.MethodCatalogListNodes, all)
	compare(c, nodes.Index, nodes.Nodes, (*state.Snapshot).Nodes, func(n *wire.Node) (string, stateObject) {
		return "node " + n.Node, inCatalog(n.RaftIndex, n.ID, n.Address)
	})

	dump := ask[wire.IndexedNodeDump](c, wire.MethodInternalNodeDump, all)
	var services []*state.Instance
	var checks []*wire.HealthCheck
	for _, n := range dump.Dump {
		for _, s := range n.Services {
			services = append(services, &state.Instance{Node: n.Node, Service: s})
		}
		checks = append(checks, n.Checks...)
	}
	compare(c, dump.Index, services, (*state.Snapshot).Services, func(i *state.Instance) (string, stateObject) {
		s := i.Service
		return "service " + s.ID + " on " + i.Node, inCatalog(s.RaftIndex, s.Service, s.Port, s.Address, s.Tags)
	})
	compare(c, dump.Index, checks, (*state.Snapshot).Checks, func(h *wire.HealthCheck) (string, stateObject) {
		return "check " + h.CheckID + " on " + h.Node, inCatalog(h.RaftIndex, h.Name, h.Status, h.ServiceName)
	})

	sessions := ask[wire.IndexedSessions](c, wire.MethodSessionList, &wire.SessionSpecificRequest{Datacenter: dc, QueryOptions: options})
	compare(c, sessions.Index, sessions.Sessions, (*state.Snapshot).Sessions, func(s *wire.Session) (string, stateObject) {
		return "session " + s.ID, summed(s.RaftIndex, s.Node, s.Name, s.TTL, s.Behavior)
	})

	queries := ask[wire.IndexedPreparedQueries](c, wire.MethodPreparedQueryList, all)
	compare(c, queries.Index, queries.Queries, (*state.Snapshot).PreparedQueries, func(q *wire.PreparedQuery) (string, stateObject) {
		return "query " + q.ID, summed(q.RaftIndex, q.Name, q.Service.Service)
	})

	if c.cfg.Access {
		compareACL(c, wire.MethodACLTokenList, options, (*state.Snapshot).ACLTokens, func(t *wire.ACLToken) listedObject {
			return listedObject{AccessorID: t.AccessorID, RaftIndex: t.RaftIndex}
		})
		compareACL(c, wire.MethodACLPolicyList, options, (*state.Snapshot).ACLPolicies, func(p *wire.ACLPolicy) listedObject {
			return listedObject{ID: p.ID, RaftIndex: p.RaftIndex}
		})
	}
}

// listedObject is a token or a policy in a list, with the fields that Consul and Lictor both have.
type listedObject struct {
	AccessorID, ID string
	wire.RaftIndex
}

// compareACL compares the tokens or the policies.
func compareACL[T any](c *comparison, method string, o wire.QueryOptions, ours func(*state.Snapshot) iter.Seq[T], listed func(T) listedObject) {
	r := ask[struct {
		Tokens, Policies, Objects []listedObject
		wire.QueryMeta
	}](c, method, &struct {
		IncludeLocal, IncludeGlobal bool
		Datacenter                  string
		wire.QueryOptions
	}{true, true, c.cfg.Datacenter, o})
	theirs := slices.Concat(r.Tokens, r.Policies, r.Objects)
	if len(theirs) == 0 {
		return // there are always some: this server has another form of the list
	}
	expiring := c.expiringTokens()
	theirs = slices.DeleteFunc(theirs, func(o listedObject) bool { return expiring[o.AccessorID] })
	lasting := func(s *state.Snapshot) iter.Seq[listedObject] {
		return func(yield func(listedObject) bool) {
			ours(s)(func(o T) bool { return expiring[listed(o).AccessorID] || yield(listed(o)) })
		}
	}
	compare(c, r.Index, theirs, lasting, func(o listedObject) (string, stateObject) {
		return "token or policy " + o.AccessorID + o.ID, summed(o.RaftIndex)
	})
}

// maxSkew is how different the clocks of two servers may be.
const maxSkew = time.Minute

// expiringTokens returns the accessor IDs of the tokens that have expired, or will have in maxSkew. A server leaves them out of its
// list as soon as they have expired by its own clock.
func (e *Manager) expiringTokens() map[string]bool {
	expiring, s := map[string]bool{}, e.cfg.State().Snapshot()
	defer s.Close()
	for t := range s.ACLTokens() {
		if t.Expired(time.Now().Add(maxSkew)) {
			expiring[t.AccessorID] = true
		}
	}
	return expiring
}

// managementToken returns a secret that may read everything, or "". Old releases of Consul have none for their servers. Then it
// is that of the oldest token with the policy global-management and nothing else: every server has it in its state.
func (e *Manager) managementToken() string {
	if secret, _ := e.cfg.State().ServersToken(nil); secret != "" {
		return secret
	}
	s := e.cfg.State().Snapshot()
	defer s.Close()
	var oldest *wire.ACLToken
	for t := range s.ACLTokens() {
		all := len(t.Policies) == 1 && t.Policies[0].ID == wire.ACLManagementPolicy && len(t.Roles) == 0
		if all && !t.Expired(time.Now().Add(maxSkew)) && (oldest == nil || t.CreateIndex < oldest.CreateIndex) {
			oldest = t
		}
	}
	if oldest == nil {
		return ""
	}
	return oldest.SecretID
}

// stateObject is one object of the state.
type stateObject struct {
	modified uint64 // the index of its last change
	sum      uint64 // of everything that must be the same on all servers
}

// catalogSum returns the function that describes nodes, services and checks. A server of Consul before 1.10 gives them new indexes when
// it starts from a snapshot, so the indexes differ even among those servers.
func (e *Manager) catalogSum() func(wire.RaftIndex, ...any) stateObject {
	if !e.cfg.State().FromBefore("1.10") {
		return summed
	}
	return func(at wire.RaftIndex, parts ...any) stateObject {
		return stateObject{at.ModifyIndex, summed(wire.RaftIndex{}, parts...).sum}
	}
}

// compare compares the objects of one kind. The other server has sent theirs, with the index of their last change.
// Objects that have changed since are left out.
func compare[T any](c *comparison, index uint64, theirs []T, ours func(*state.Snapshot) iter.Seq[T], describe func(T) (name string, o stateObject)) {
	if c.err != nil {
		return
	}
	known := map[string]stateObject{}
	for _, o := range theirs {
		name, obj := describe(o)
		known[name], index = obj, max(index, obj.modified)
	}
	s := c.cfg.State().Snapshot()
	defer s.Close()
	both := min(index, s.LastIndex())
	for o := range ours(s) {
		name, mine := describe(o)
		other, there := known[name]
		switch {
		case mine.modified > both:
		case !there:
			c.different = append(c.different, difference{name, mine.modified})
		case other.modified <= both && other.sum != mine.sum:
			c.different = append(c.different, difference{name, 0})
		}
		delete(known, name)
	}
	for name, other := range known {
		if other.modified <= both {
			c.different = append(c.different, difference{name, other.modified})
		}
	}
}

var sumSeed = maphash.MakeSeed()

// summed describes an object with these indexes and contents.
func summed(at wire.RaftIndex, parts ...any) stateObject {
	var h maphash.Hash
	h.SetSeed(sumSeed)
	maphash.WriteComparable(&h, at)
	for _, part := range parts {
		b, ok := part.([]byte)
		if !ok {
			b = fmt.Append(nil, part)
		}
		maphash.WriteComparable(&h, len(b))
		h.Write(b)
	}
	return stateObject{at.ModifyIndex, h.Sum64()}
}
