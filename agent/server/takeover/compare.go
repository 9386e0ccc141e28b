package takeover

import (
	"cmp"
	"context"
	"encoding/binary"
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

// A server that has just taken over the data of another program compares its state with that of the other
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
		if call.Sleep(ctx, compareSoon); ctx.Err() != nil {
			return nil
		}
	}
	if s := e.cfg.State(); !s.MayGoBack() {
		return nil
	}
	if some := e.notServed(); len(some) > 0 { // registered since this server was exchanged
		e.log.Warn("this server does not serve some services, and would refuse this data if Consul had used it since", "services", len(some), "for_example", some[:min(len(some), 20)])
	}
	if e.cfg.Access && e.managementToken() == "" {
		e.log.Warn("cannot compare the state of this server with that of the others: the cluster has no management token")
		announce(wire.StateNotCompared)
		e.awaitFinish(ctx, announce)
		return nil
	} else if !e.cfg.Access && e.cfg.State().ACLBootstrapIndex() != 0 {
		return errNoACLs
	}
	if what := e.tooLarge(); what != "" {
		e.log.Warn("cannot compare the state of this server with that of the others: they cannot send so much in one answer", "what", what)
		announce(wire.StateNotCompared)
		e.awaitFinish(ctx, announce)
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
			announce(wire.StateSame)
			e.awaitFinish(ctx, announce)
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
		s.Services()(func(_ string, svc *wire.NodeService) bool { return yield(svc) })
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
	for node, svc := range s.Services() {
		if what := fsm.NotServed(node, svc); what != "" {
			list = append(list, what)
		}
	}
	return list
}

// awaitFinish announces nothing any more when the takeover has ended.
func (e *Manager) awaitFinish(ctx context.Context, announce func(result string)) {
	for e.cfg.State().MayGoBack() {
		if call.Sleep(ctx, compareEvery); ctx.Err() != nil {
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
		call := func(method string, req, reply any) error {
			return e.cfg.Router.CallServer(ctx, e.cfg.Datacenter, s.Addr, method, req, reply)
		}
		for _, compare := range comparisons {
			some, err := compare(e, call)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", s.Name, err)
			}
			different = append(different, some...)
		}
	}
	slices.SortFunc(different, func(a, b difference) int { return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.lacks, b.lacks)) })
	return slices.Compact(different), nil // two servers may have the same one
}

// caller calls a method of another server.
type caller func(method string, req, reply any) error

// comparisons has a function for each kind of objects. It returns those that differ.
var comparisons = []func(*Manager, caller) ([]difference, error){
	func(e *Manager, call caller) ([]difference, error) {
		r := new(wire.IndexedDirEntries)
		err := call(wire.MethodKVSList, &wire.KeyRequest{Datacenter: e.cfg.Datacenter, QueryOptions: e.everything()}, r)
		return compareObjects(e, err, r.Index, slices.Values(r.Entries), (*state.Snapshot).Entries, func(k *wire.DirEntry) (string, stateObject) {
			return "key " + k.Key, summed(k.RaftIndex, k.Value, k.Flags, k.Session, k.LockIndex)
		})
	},
	func(e *Manager, call caller) ([]difference, error) {
		r := new(wire.IndexedNodes)
		err := call(wire.MethodCatalogListNodes, &wire.DCSpecificRequest{Datacenter: e.cfg.Datacenter, QueryOptions: e.everything()}, r)
		inCatalog := e.catalogSum()
		return compareObjects(e, err, r.Index, slices.Values(r.Nodes), (*state.Snapshot).Nodes, func(n *wire.Node) (string, stateObject) {
			return "node " + n.Node, inCatalog(n.RaftIndex, n.ID, n.Address)
		})
	},
	func(e *Manager, call caller) ([]difference, error) {
		r := new(wire.IndexedNodeDump)
		if err := call(wire.MethodInternalNodeDump, &wire.DCSpecificRequest{Datacenter: e.cfg.Datacenter, QueryOptions: e.everything()}, r); err != nil {
			return nil, err
		}
		inCatalog := e.catalogSum()
		services := func(yield func(serviceOn) bool) {
			for _, n := range r.Dump {
				for _, s := range n.Services {
					if !yield(serviceOn{n.Node, s}) {
						return
					}
				}
			}
		}
		ours := func(s *state.Snapshot) iter.Seq[serviceOn] {
			return func(yield func(serviceOn) bool) {
				s.Services()(func(node string, svc *wire.NodeService) bool { return yield(serviceOn{node, svc}) })
			}
		}
		different, _ := compareObjects(e, nil, r.Index, services, ours, func(s serviceOn) (string, stateObject) {
			return "service " + s.ID + " on " + s.node, inCatalog(s.RaftIndex, s.Service, s.Port, s.Address, s.Tags)
		})
		checks := func(yield func(*wire.HealthCheck) bool) {
			for _, n := range r.Dump {
				slices.Values(n.Checks)(yield)
			}
		}
		more, _ := compareObjects(e, nil, r.Index, checks, (*state.Snapshot).Checks, func(c *wire.HealthCheck) (string, stateObject) {
			return "check " + c.CheckID + " on " + c.Node, inCatalog(c.RaftIndex, c.Name, c.Status, c.ServiceName)
		})
		return append(different, more...), nil
	},
	func(e *Manager, call caller) ([]difference, error) {
		r := new(wire.IndexedSessions)
		err := call(wire.MethodSessionList, &wire.SessionSpecificRequest{Datacenter: e.cfg.Datacenter, QueryOptions: e.everything()}, r)
		return compareObjects(e, err, r.Index, slices.Values(r.Sessions), (*state.Snapshot).Sessions, func(s *wire.Session) (string, stateObject) {
			return "session " + s.ID, summed(s.RaftIndex, s.Node, s.Name, s.TTL, s.Behavior)
		})
	},
	func(e *Manager, call caller) ([]difference, error) {
		r := new(wire.IndexedPreparedQueries)
		err := call(wire.MethodPreparedQueryList, &wire.DCSpecificRequest{Datacenter: e.cfg.Datacenter, QueryOptions: e.everything()}, r)
		return compareObjects(e, err, r.Index, slices.Values(r.Queries), (*state.Snapshot).PreparedQueries, func(q *wire.PreparedQuery) (string, stateObject) {
			return "query " + q.ID, summed(q.RaftIndex, q.Name, q.Service.Service)
		})
	},
	func(e *Manager, call caller) ([]difference, error) {
		return e.compareACL(call, wire.MethodACLTokenList, func(s *state.Snapshot) iter.Seq[listedObject] {
			return mapped(s.ACLTokens(), func(t *wire.ACLToken) listedObject {
				return listedObject{AccessorID: t.AccessorID, RaftIndex: t.RaftIndex}
			})
		})
	},
	func(e *Manager, call caller) ([]difference, error) {
		return e.compareACL(call, wire.MethodACLPolicyList, func(s *state.Snapshot) iter.Seq[listedObject] {
			return mapped(s.ACLPolicies(), func(p *wire.ACLPolicy) listedObject { return listedObject{ID: p.ID, RaftIndex: p.RaftIndex} })
		})
	},
}

type serviceOn struct {
	node string
	*wire.NodeService
}

// listedObject is a token or a policy in a list, with the fields of all programs of the family.
type listedObject struct {
	AccessorID, ID string
	wire.RaftIndex
}

// compareACL compares the tokens or the policies.
func (e *Manager) compareACL(call caller, method string, ours func(*state.Snapshot) iter.Seq[listedObject]) ([]difference, error) {
	if !e.cfg.Access {
		return nil, nil
	}
	var r struct {
		Tokens, Policies, Objects []listedObject
		wire.QueryMeta
	}
	err := call(method, &struct {
		IncludeLocal, IncludeGlobal bool
		Datacenter                  string
		wire.QueryOptions
	}{true, true, e.cfg.Datacenter, e.everything()}, &r)
	theirs := slices.Concat(r.Tokens, r.Policies, r.Objects)
	if err == nil && len(theirs) == 0 {
		return nil, nil // there are always some: this server has another form of the list
	}
	expiring := e.expiringTokens()
	theirs = slices.DeleteFunc(theirs, func(o listedObject) bool { return expiring[o.AccessorID] })
	lasting := func(s *state.Snapshot) iter.Seq[listedObject] {
		return func(yield func(listedObject) bool) {
			ours(s)(func(o listedObject) bool { return expiring[o.AccessorID] || yield(o) })
		}
	}
	return compareObjects(e, err, r.Index, slices.Values(theirs), lasting, func(o listedObject) (string, stateObject) {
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

// everything returns the options for a request that reads all objects of another server.
func (e *Manager) everything() wire.QueryOptions {
	return wire.QueryOptions{AllowStale: true, Token: e.managementToken()}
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

// compareObjects compares the objects of one kind. Another server has sent theirs, with the index of their last change, or
// err. Objects that have changed since are left out.
func compareObjects[T any](e *Manager, err error, index uint64, theirs iter.Seq[T], ours func(*state.Snapshot) iter.Seq[T],
	describe func(T) (name string, o stateObject)) (different []difference, _ error) {
	if err != nil {
		return nil, err
	}
	known := map[string]stateObject{}
	for o := range theirs {
		name, obj := describe(o)
		known[name], index = obj, max(index, obj.modified)
	}
	s := e.cfg.State().Snapshot()
	defer s.Close()
	both := min(index, s.LastIndex())
	for o := range ours(s) {
		name, mine := describe(o)
		other, there := known[name]
		switch {
		case mine.modified > both:
		case !there:
			different = append(different, difference{name, mine.modified})
		case other.modified <= both && other.sum != mine.sum:
			different = append(different, difference{name, 0})
		}
		delete(known, name)
	}
	for name, other := range known {
		if other.modified <= both {
			different = append(different, difference{name, other.modified})
		}
	}
	return different, nil
}

func mapped[A, B any](all iter.Seq[A], f func(A) B) iter.Seq[B] {
	return func(yield func(B) bool) {
		all(func(a A) bool { return yield(f(a)) })
	}
}

var sumSeed = maphash.MakeSeed()

// summed describes an object with these indexes and contents.
func summed(at wire.RaftIndex, parts ...any) stateObject {
	var h maphash.Hash
	h.SetSeed(sumSeed)
	number := func(n uint64) {
		var b [8]byte
		binary.BigEndian.PutUint64(b[:], n)
		h.Write(b[:])
	}
	number(at.CreateIndex)
	number(at.ModifyIndex)
	for _, part := range parts {
		switch v := part.(type) {
		case []byte:
			number(uint64(len(v)))
			h.Write(v)
		case string:
			number(uint64(len(v)))
			h.WriteString(v)
		case uint64:
			number(v)
		default:
			text := fmt.Sprint(v)
			number(uint64(len(text)))
			h.WriteString(text)
		}
	}
	return stateObject{at.ModifyIndex, h.Sum64()}
}
