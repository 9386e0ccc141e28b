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

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
)

// A server that has just taken over Consul's data compares its state with that of the other servers. If it has reached
// a different state from the same log, it must not become the leader, and should not remain a voter for long: the
// operator returns it to Consul.

const (
	compareEvery = time.Second            // or longer, if a comparison is slow
	compareSoon  = 200 * time.Millisecond // while this server still catches up
	// compareRounds is the number of consecutive rounds in which a difference must be seen. While clients write, one
	// server is always a little behind.
	compareRounds = 12
)

// errNoACLs stops a server that has access control turned off, although the data that it has taken over has access control.
var errNoACLs = errors.New("this cluster has access control, and acl.enabled is not true here: " +
	"anyone could read everything from this server. Set acl.enabled = true, as on the other servers")

// difference names an object that differs between two servers.
type difference struct {
	name string
	// missingAt is the modify index of the object if one of the servers does not have it, and 0 otherwise. Clients may create
	// and delete the same key all the time, and one server is always a little behind. With the index, each new version of the
	// key is a separate difference, so the key does not look like one difference that persists.
	missingAt uint64
}

// suspects counts, for each difference, the consecutive rounds in which it was seen.
type suspects map[difference]int

// recordRound records the differences of one round. The list persistent names the objects that have differed for compareRounds
// rounds. statesAgree is true if there is no difference, or if all differences of the previous round have gone. In that case the
// servers agree, and any new difference comes from concurrent writes.
func (s suspects) recordRound(seen []difference) (persistent []string, statesAgree bool) {
	hadSuspects := len(s) > 0
	seenNow := map[difference]bool{}
	for _, d := range seen {
		seenNow[d] = true
	}
	maps.DeleteFunc(s, func(d difference, _ int) bool { return !seenNow[d] })
	earlierOnesAreGone := hadSuspects && len(s) == 0
	statesAgree = len(seen) == 0 || earlierOnesAreGone
	for d := range seenNow {
		s[d]++
		if s[d] >= compareRounds {
			persistent = append(persistent, d.name)
		}
	}
	slices.Sort(persistent)
	return persistent, statesAgree
}

// CompareState compares the state of this server with that of each other server, until the states are the same or a difference
// persists. It passes the result to announce. It does nothing unless a takeover is in progress.
//
// It announces wire.StateNotCompared if there is no token to read the other servers' state, or if the state is too large for
// one reply. After announcing a difference, it returns at once. After any other result, it waits for the end of the takeover,
// and then announces "" to withdraw the result. Its only error is errNoACLs.
func (e *Manager) CompareState(ctx context.Context, announce func(result string)) error {
	for !e.cfg.Consensus.CaughtUp() {
		if !sleep.For(ctx, compareSoon) {
			return nil
		}
	}
	if !e.takeoverInProgress() {
		return nil
	}
	// Lictor refuses to take over data with services that only Consul serves. So any such services were registered after Lictor
	// replaced Consul on this server.
	if unserved := e.notServed(); len(unserved) > 0 {
		e.log.Warn("this server does not serve some services, and would refuse this data if Consul had used it since",
			"services", len(unserved), "for_example", unserved[:min(len(unserved), 20)])
	}
	if e.cfg.Access && managementToken(e.cfg.State()) == "" {
		e.log.Warn("cannot compare the state of this server with that of the others: the cluster has no management token")
		e.announceUntilFinish(ctx, announce, wire.StateNotCompared)
		return nil
	}
	if !e.cfg.Access && e.cfg.State().ACLBootstrapIndex() != 0 { // the cluster has bootstrapped its ACLs
		return errNoACLs
	}
	if description := e.oversizedPart(); description != "" {
		e.log.Warn("cannot compare the state of this server with that of the others: it is too large for one response", "what", description)
		e.announceUntilFinish(ctx, announce, wire.StateNotCompared)
		return nil
	}
	e.compareInRounds(ctx, announce)
	return nil
}

// compareInRounds repeats the comparison until the states agree or a difference persists, and announces that result. It returns
// without a result if ctx or the takeover ends first.
func (e *Manager) compareInRounds(ctx context.Context, announce func(result string)) {
	announce(wire.StateUnknown)
	suspected := suspects{}
	for ctx.Err() == nil && e.takeoverInProgress() {
		begun := time.Now()
		different, err := e.compareOnce(ctx)
		if err != nil {
			e.log.Debug("could not compare the state with that of the other servers, will try again", "error", err)
		} else if persistent, statesAgree := suspected.recordRound(different); statesAgree {
			e.log.Info("this server has the same state as the others")
			e.announceUntilFinish(ctx, announce, wire.StateSame)
			return
		} else if len(persistent) > 0 {
			e.log.Error("this server has a different state than the others. Do not replace any more servers, and see "+
				"guides/moving.md#when-something-goes-wrong in the manual",
				"objects", len(persistent), "for_example", persistent[:min(len(persistent), 20)])
			announce(wire.StateDiffers + strconv.Itoa(len(persistent)))
			return
		}
		sleep.For(ctx, max(compareEvery, 5*time.Since(begun)))
	}
}

// maxCompared is the largest reply that is requested from another server, in bytes. The limit for a reply is 64 MiB,
// and Consul's replies are a little longer than Lictor's.
const maxCompared = 48 << 20

// oversizedPart names the part of this server's state whose reply would exceed maxCompared, or returns "". The other servers
// have the same amount of data.
func (e *Manager) oversizedPart() (description string) {
	s := e.cfg.State().Snapshot()
	defer s.Close()
	if encodedSize(s.Entries()) > maxCompared {
		return "keys"
	}
	services := func(yield func(*wire.NodeService) bool) {
		for i := range s.Services() {
			if !yield(i.Service) {
				return
			}
		}
	}
	if encodedSize(services)+encodedSize(s.Checks()) > maxCompared {
		return "services and checks"
	}
	return ""
}

// encodedSize returns how many bytes these objects take in an answer.
func encodedSize[T any](objects iter.Seq[T]) (bytes int) {
	var b []byte
	for o := range objects {
		b, _ = rpc.AppendObject(b[:0], o) // stored objects always encode
		bytes += len(b)
	}
	return bytes
}

// notServed describes the services that only Consul serves: those of its service mesh.
func (e *Manager) notServed() (list []string) {
	s := e.cfg.State().Snapshot()
	defer s.Close()
	for i := range s.Services() {
		if description := fsm.DescribeMeshService(i.Node, i.Service); description != "" {
			list = append(list, description)
		}
	}
	return list
}

// announceUntilFinish announces a result, and withdraws it when the takeover has finished.
func (e *Manager) announceUntilFinish(ctx context.Context, announce func(result string), result string) {
	announce(result)
	for e.takeoverInProgress() {
		if !sleep.For(ctx, compareEvery) {
			return
		}
	}
	announce("")
}

// errNotAsked means that no other server could be asked.
var errNotAsked = errors.New("no other server in the Raft configuration is in gossip at its address")

// compareOnce compares the state with that of each other server. Each request carries a management token. Anyone can
// claim in gossip to be a server, so only the addresses in the Raft configuration are asked.
func (e *Manager) compareOnce(ctx context.Context) (different []difference, err error) {
	var raft wire.RaftConfiguration
	if err := e.cfg.Raft.RaftGetConfiguration(ctx, &wire.DCSpecificRequest{}, &raft); err != nil {
		return nil, err
	}
	others := slices.DeleteFunc(e.cfg.Router.Servers(e.cfg.Datacenter), func(t rpcclient.Target) bool {
		return !slices.ContainsFunc(raft.Servers, func(s *wire.RaftServer) bool { return s.Address == t.Addr })
	})
	if len(others) == 0 && len(raft.Servers) > 1 {
		return nil, errNotAsked
	}
	for _, s := range others {
		c := &comparison{Manager: e, call: func(method string, req, reply any) error {
			return e.cfg.Router.CallServer(ctx, e.cfg.Datacenter, s.Addr, method, req, reply)
		}}
		c.run()
		if c.err != nil {
			return nil, fmt.Errorf("%s: %w", s.Name, c.err)
		}
		different = append(different, c.different...)
	}
	slices.SortFunc(different, func(a, b difference) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.missingAt, b.missingAt))
	})
	return slices.Compact(different), nil // two servers may report the same difference
}

// comparison compares the state of this server with that of another one. It does nothing after an error.
type comparison struct {
	*Manager
	call      func(method string, req, reply any) error // calls the other server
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
	dc, options := c.cfg.Datacenter, wire.QueryOptions{AllowStale: true, Token: managementToken(c.cfg.State())}
	all := &wire.DCSpecificRequest{Datacenter: dc, QueryOptions: options}

	keys := ask[wire.IndexedDirEntries](c, wire.MethodKVSList, &wire.KeyRequest{Datacenter: dc, QueryOptions: options})
	compare(c, keys.Index, keys.Entries, (*state.Snapshot).Entries, func(k *wire.DirEntry) (string, objectSummary) {
		return "key " + k.Key, summarize(k.RaftIndex, k.Value, k.Flags, k.Session, k.LockIndex)
	})

	nodes := ask[wire.IndexedNodes](c, wire.MethodCatalogListNodes, all)
	compare(c, nodes.Index, nodes.Nodes, (*state.Snapshot).Nodes, func(n *wire.Node) (string, objectSummary) {
		return "node " + n.Node, summarizeCatalog(n.RaftIndex, n.ID, n.Address, n.TaggedAddresses, n.Meta)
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
	compare(c, dump.Index, services, (*state.Snapshot).Services, func(i *state.Instance) (string, objectSummary) {
		s := i.Service
		return "service " + s.ID + " on " + i.Node, summarizeCatalog(s.RaftIndex, s.Service, s.Port, s.Address, s.Tags, s.Meta)
	})
	compare(c, dump.Index, checks, (*state.Snapshot).Checks, func(h *wire.HealthCheck) (string, objectSummary) {
		return "check " + h.CheckID + " on " + h.Node, summarizeCatalog(h.RaftIndex, h.Name, h.Status, h.ServiceID, h.Notes, h.Output)
	})

	sessions := ask[wire.IndexedSessions](c, wire.MethodSessionList, &wire.SessionSpecificRequest{Datacenter: dc, QueryOptions: options})
	compare(c, sessions.Index, sessions.Sessions, (*state.Snapshot).Sessions, func(s *wire.Session) (string, objectSummary) {
		return "session " + s.ID, summarize(s.RaftIndex, s.Node, s.Name, s.TTL, s.Behavior)
	})

	queries := ask[wire.IndexedPreparedQueries](c, wire.MethodPreparedQueryList, all)
	compare(c, queries.Index, queries.Queries, (*state.Snapshot).PreparedQueries, func(q *wire.PreparedQuery) (string, objectSummary) {
		return "query " + q.ID, summarize(q.RaftIndex, q.Name, q.Service.Service)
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

// aclListRequest and aclListReply list tokens or policies. The other server may run Consul or Lictor, so these types have the
// fields of both programs. A reply fills only one of its three lists.
type (
	aclListRequest struct {
		IncludeLocal, IncludeGlobal bool
		Datacenter                  string
		wire.QueryOptions
	}
	aclListReply struct {
		Tokens, Policies, Objects []listedObject
		wire.QueryMeta
	}
)

// compareACL compares the tokens or the policies. ours returns this server's objects, and listed converts one of them to the
// form of the reply. Tokens that expire about now are left out: see expiringTokens.
func compareACL[T any](
	c *comparison, method string, o wire.QueryOptions, ours func(*state.Snapshot) iter.Seq[T], listed func(T) listedObject,
) {
	r := ask[aclListReply](c, method, &aclListRequest{IncludeLocal: true, IncludeGlobal: true, Datacenter: c.cfg.Datacenter, QueryOptions: o})
	theirs := slices.Concat(r.Tokens, r.Policies, r.Objects)
	if len(theirs) == 0 {
		return // a cluster always has tokens and policies, so the reply has an unknown format
	}
	expiring := c.expiringTokens()
	theirs = slices.DeleteFunc(theirs, func(o listedObject) bool { return expiring[o.AccessorID] })
	oursWithoutExpiring := func(s *state.Snapshot) iter.Seq[listedObject] {
		return func(yield func(listedObject) bool) {
			for stored := range ours(s) {
				obj := listed(stored)
				if expiring[obj.AccessorID] {
					continue
				}
				if !yield(obj) {
					return
				}
			}
		}
	}
	compare(c, r.Index, theirs, oursWithoutExpiring, func(o listedObject) (string, objectSummary) {
		return "token or policy " + o.AccessorID + o.ID, summarize(o.RaftIndex)
	})
}

// maxSkew is how different the clocks of two servers may be.
const maxSkew = time.Minute

// expiringTokens returns the accessor IDs of the tokens that have expired, or expire within maxSkew. A server omits a
// token from its list as soon as the token has expired by that server's clock.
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

// managementToken returns the secret of a token that may read everything, or "". It prefers the servers' own token,
// which old releases of Consul do not have. The fallback is a token with the policy global-management: the one with the fewest
// other policies and roles, which may deny something, and among those the oldest, which every server has in its state.
func managementToken(store *state.Store) string {
	if secret, _ := store.ServersToken(nil); secret != "" {
		return secret
	}
	s := store.Snapshot()
	defer s.Close()
	links := func(t *wire.ACLToken) int { return len(t.Policies) + len(t.Roles) }
	var best *wire.ACLToken
	for t := range s.ACLTokens() {
		isManagement := slices.ContainsFunc(t.Policies, func(p wire.ACLLink) bool { return p.ID == wire.ACLManagementPolicy })
		if !isManagement || t.Expired(time.Now().Add(maxSkew)) {
			continue
		}
		if best == nil || cmp.Or(cmp.Compare(links(t), links(best)), cmp.Compare(t.CreateIndex, best.CreateIndex)) < 0 {
			best = t
		}
	}
	if best == nil {
		return ""
	}
	return best.SecretID
}

// objectSummary is the summary by which one object of the state is compared.
type objectSummary struct {
	modified uint64 // the index of its last change
	sum      uint64 // hash of the fields that must be the same on all servers
}

// summarizeCatalog is like summarize, for nodes, services and checks. Their indexes are left out of the hash, because they differ
// among servers with the same content: Consul before 1.10 assigns new ones when it starts from a snapshot, and releases disagree on
// whether an empty list in place of none is a change.
func summarizeCatalog(indexes wire.RaftIndex, parts ...any) objectSummary {
	return objectSummary{indexes.ModifyIndex, summarize(wire.RaftIndex{}, parts...).sum}
}

// compare compares the objects of one kind. theirObjects and theirIndex are from the other server's reply. Objects that have
// changed after the lower of the two servers' indexes are skipped.
func compare[T any](
	c *comparison, theirIndex uint64, theirObjects []T, ourObjects func(*state.Snapshot) iter.Seq[T], describe func(T) (name string, o objectSummary),
) {
	if c.err != nil {
		return
	}
	theirsByName := map[string]objectSummary{}
	for _, o := range theirObjects {
		name, obj := describe(o)
		theirsByName[name] = obj
		theirIndex = max(theirIndex, obj.modified)
	}
	s := c.cfg.State().Snapshot()
	defer s.Close()
	commonIndex := min(theirIndex, s.LastIndex())
	for o := range ourObjects(s) {
		name, mine := describe(o)
		other, found := theirsByName[name]
		switch {
		case mine.modified > commonIndex: // the other server may not have this change yet
		case !found:
			c.different = append(c.different, difference{name, mine.modified})
		case other.modified <= commonIndex && other.sum != mine.sum:
			c.different = append(c.different, difference{name: name})
		}
		delete(theirsByName, name)
	}
	// The remaining objects are those that only the other server has.
	for name, other := range theirsByName {
		if other.modified <= commonIndex {
			c.different = append(c.different, difference{name, other.modified})
		}
	}
}

var sumSeed = maphash.MakeSeed()

// summarize returns the summary of an object with these indexes and contents.
func summarize(indexes wire.RaftIndex, parts ...any) objectSummary {
	var h maphash.Hash
	h.SetSeed(sumSeed)
	maphash.WriteComparable(&h, indexes)
	for _, part := range parts {
		b, ok := part.([]byte)
		if !ok {
			b = fmt.Append(nil, part)
		}
		maphash.WriteComparable(&h, len(b))
		h.Write(b)
	}
	return objectSummary{indexes.ModifyIndex, h.Sum64()}
}
