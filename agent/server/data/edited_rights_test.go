package data_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// This file tests which blocking queries and streams end when a token, a role or a policy is edited.

// readResult is what a read has returned.
type readResult struct {
	content string // the error, or the reply without its index
	rights  uint64
}

// readFunc makes a read with the token "secret".
type readFunc func(t *testing.T, e *server.Methods, o wire.QueryOptions) readResult

func readOf[Reply, Req any](method string, req Req) readFunc {
	return func(t *testing.T, e *server.Methods, o wire.QueryOptions) readResult {
		req, reply := req, new(Reply)
		o.Token = "secret"
		*any(&req).(wire.ReadRequest).Options() = o
		if err := e.Call(t.Context(), method, &req, reply); err != nil {
			return readResult{content: err.Error()}
		}
		meta := any(reply).(interface{ Meta() *wire.QueryMeta }).Meta()
		meta.Index = 0
		content, _ := json.Marshal(reply)
		return readResult{fmt.Sprint(string(content), meta.SeesNothing), meta.Rights}
	}
}

var (
	ofWeb  = wire.ServiceSpecificRequest{ServiceName: "web"}
	ofNode = wire.NodeSpecificRequest{Node: "a"}
	ofAll  = wire.DCSpecificRequest{}
)

// blockingReads has the reads by a name whose first word says what they are about.
var blockingReads = map[string]readFunc{
	"key":               readOf[wire.IndexedDirEntries](wire.MethodKVSGet, wire.KeyRequest{Key: "a/a"}),
	"folder":            readOf[wire.IndexedDirEntries](wire.MethodKVSList, wire.KeyRequest{Key: "a/"}),
	"folder names":      readOf[wire.IndexedKeyList](wire.MethodKVSListKeys, wire.KeyListRequest{Prefix: "a/"}),
	"web":               readOf[wire.IndexedServiceNodes](wire.MethodCatalogServiceNodes, ofWeb),
	"web health":        readOf[wire.IndexedCheckServiceNodes](wire.MethodHealthServiceNodes, ofWeb),
	"web checks":        readOf[wire.IndexedHealthChecks](wire.MethodHealthServiceChecks, ofWeb),
	"nodes":             readOf[wire.IndexedNodes](wire.MethodCatalogListNodes, ofAll),
	"nodes coordinates": readOf[wire.IndexedCoordinates](wire.MethodCoordinateListNodes, ofAll),
	"nodes for DNS":     readOf[wire.IndexedNodeServices](wire.MethodCatalogNodeServices, wire.NodeSpecificRequest{Node: "a", NodeOnly: true}),
	"node checks":       readOf[wire.IndexedHealthChecks](wire.MethodHealthNodeChecks, ofNode),
	"node info":         readOf[wire.IndexedNodeDump](wire.MethodInternalNodeInfo, ofNode),
	"coordinate":        readOf[wire.IndexedCoordinates](wire.MethodCoordinateNode, ofNode),
	"catalog":           readOf[wire.IndexedServices](wire.MethodCatalogListServices, ofAll),
	"catalog list":      readOf[wire.IndexedServiceList](wire.MethodCatalogServiceList, ofAll),
	"catalog of a node": readOf[wire.IndexedNodeServices](wire.MethodCatalogNodeServices, ofNode),
	"catalog node list": readOf[wire.IndexedNodeServiceList](wire.MethodCatalogNodeServiceList, ofNode),
	"catalog checks":    readOf[wire.IndexedHealthChecks](wire.MethodHealthChecksInState, wire.ChecksInStateRequest{State: "any"}),
	"catalog failing":   readOf[wire.IndexedFailing](wire.MethodHealthFailing, ofAll),
	"catalog nodes":     readOf[wire.IndexedNodeDump](wire.MethodInternalNodeDump, ofAll),
	"catalog instances": readOf[wire.IndexedCheckServiceNodes](wire.MethodInternalServiceDump, wire.ServiceDumpRequest{}),
	"catalog address": readOf[wire.IndexedServiceNodes](wire.MethodCatalogServiceNodes,
		wire.ServiceSpecificRequest{ServiceName: "web", ServiceAddress: "10.0.0.9"}),
	"sessions":        readOf[wire.IndexedSessions](wire.MethodSessionList, wire.SessionSpecificRequest{}),
	"sessions by ID":  readOf[wire.IndexedSessions](wire.MethodSessionGet, wire.SessionSpecificRequest{SessionID: heldSession}),
	"sessions a node": readOf[wire.IndexedSessions](wire.MethodSessionNodeSessions, ofNode),
	"locks":           readOf[wire.IndexedSessions](wire.MethodSessionNodeSessions, wire.NodeSpecificRequest{Node: "a", WithLocks: true}),
}

const heldSession = "00000000-0000-0000-0000-000000000001"

// editor changes the token "secret", which has the policies "own" and "later", and the role "role" with the policy "shared".
type editor struct {
	t     *testing.T
	e     *server.Methods
	store *state.Store
	index uint64
	reads atomic.Int64
}

func newEditor(t *testing.T, listKeys bool) *editor {
	d := &editor{t: t, index: 1000}
	e, r := servertest.AloneWith(t, servertest.Options{Datacenter: "dc1", Reads: &d.reads, ACL: access.Settings{Enabled: true, ListKeys: listKeys}})
	d.e, d.store = e, r.FSM.State()
	apply := func(kind fsm.MessageType, req any) {
		_, err := r.Apply(t.Context(), kind, req)
		d.must(err)
	}
	for _, node := range []string{"a", "b"} {
		for _, service := range []string{"web", "db"} {
			apply(fsm.Register, &wire.RegisterRequest{
				Node: node, Address: "10.0.0.1", Service: &wire.NodeService{ID: service, Service: service, Address: "10.0.0.9"},
				Check: &wire.HealthCheck{Node: node, CheckID: service, ServiceID: service, Status: wire.HealthCritical},
			})
		}
	}
	servertest.Place(t, r, map[string]float64{"a": 1, "b": 2})
	apply(fsm.Session, &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{ID: heldSession, Node: "a"}})
	for _, key := range []string{"a/a", "a/b", "b"} {
		apply(fsm.KVS, &wire.KVSRequest{Op: wire.KVLock, DirEnt: wire.DirEntry{Key: key, Session: heldSession}})
	}
	d.setPolicy("own", "")
	d.setPolicy("later", "")
	d.setPolicy("shared", "")
	d.setRole("shared")
	d.setToken()
	d.deletePolicy("later")
	return d
}

func (d *editor) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *editor) next() uint64 { d.index++; return d.index }

func (d *editor) setPolicy(id, rules string, datacenters ...string) {
	policy := &wire.ACLPolicy{ID: id, Name: id, Rules: rules, Datacenters: datacenters}
	d.must(d.store.ACLPolicySet(d.next(), &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{policy}}))
}

func (d *editor) deletePolicy(id string) {
	d.must(d.store.ACLPolicyDelete(d.next(), &state.ACLPolicyDeleteRequest{PolicyIDs: []string{id}}))
}

func identities(services []string) (ids wire.ACLIdentities) {
	for _, name := range services {
		ids.ServiceIdentities = append(ids.ServiceIdentities, &wire.ACLServiceIdentity{ServiceName: name})
	}
	return ids
}

func (d *editor) setRole(policy string, services ...string) {
	role := &wire.ACLRole{ID: "role", Name: "role", Policies: []wire.ACLLink{{ID: policy}}, ACLIdentities: identities(services)}
	d.must(d.store.ACLRoleSet(d.next(), &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{role}, AllowMissingLinks: true}))
}

func (d *editor) setToken(services ...string) {
	token := &wire.ACLToken{
		AccessorID: "accessor", SecretID: "secret", Policies: []wire.ACLLink{{ID: "own"}, {ID: "later"}}, Roles: []wire.ACLLink{{ID: "role"}},
		ACLIdentities: identities(services),
	}
	d.must(d.store.ACLTokenSet(d.next(), &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{token}, AllowMissingLinks: true}))
}

// begin starts a blocking query that no change of the data ends.
func (d *editor) begin(read readFunc, knownRights uint64) <-chan readResult {
	done := make(chan readResult, 1)
	go func() { done <- read(d.t, d.e, wire.QueryOptions{MinQueryIndex: 1 << 40, KnownRights: knownRights}) }()
	return done
}

func rule(kind, name, level string) string {
	return fmt.Sprintf("%s %q { policy = %q }\n", kind, name, level)
}

// An edit ends the queries whose permissions it changes, and no others. The same holds if they begin after the edit, with the stamp of an
// older answer.
func TestWhichQueriesAnEditEnds(t *testing.T) {
	own := rule("key_prefix", "a", "read") + rule("service", "web", "read") + rule("session_prefix", "", "read")
	shared := rule("node_prefix", "", "read")
	add := func(rules string) func(*editor) { return func(d *editor) { d.setPolicy("own", own+rules) } }
	const (
		allNodes    = "web stream nodes catalog"
		nodeA       = allNodes + " node coordinate"
		allServices = "node catalog"
		ownPolicy   = "key folder locks sessions web stream " + allServices
	)
	for name, row := range map[string]struct {
		edit  func(*editor)
		ends  string // the first words of the names in blockingReads, and "stream"
		wakes bool   // the other queries run again
	}{
		"a rule for events":            {edit: add(rule("event", "x", "write"))},
		"a rule for another prefix":    {edit: add(rule("key_prefix", "b", "read")), ends: "locks"},
		"a rule for another key":       {edit: add(rule("key", "a/b", "deny")), ends: "folder locks"},
		"a rule for another service":   {edit: add(rule("service", "db", "read")), ends: allServices},
		"a rule for another node":      {edit: add(rule("node", "b", "deny")), ends: allNodes},
		"the same rules, reworded":     {edit: add("# a comment\n" + rule("service", "WEB", "read"))},
		"rules that change nothing":    {edit: add(rule("node", "a", "read") + rule("key_prefix", "a/a", "read") + rule("service", "db", "deny"))},
		"permissions to write":         {edit: add(rule("node", "a", "write") + rule("key_prefix", "a/", "write") + rule("service", "web", "write"))},
		"the key withdrawn":            {edit: add(rule("key", "a/a", "deny")), ends: "key folder locks"},
		"the folder withdrawn":         {edit: add(rule("key_prefix", "a/", "deny")), ends: "key folder locks"},
		"the service withdrawn":        {edit: add(rule("service", "WEB", "deny")), ends: "web stream " + allServices},
		"the node withdrawn":           {edit: func(d *editor) { d.setPolicy("shared", shared+rule("node", "a", "deny")) }, ends: nodeA},
		"the sessions withdrawn":       {edit: add(rule("session", "a", "deny")), ends: "sessions locks"},
		"another policy":               {edit: func(d *editor) { d.setPolicy("other", rule("key", "a/a", "deny")) }},
		"the policy for elsewhere":     {edit: func(d *editor) { d.setPolicy("own", own, "dc2") }, ends: ownPolicy},
		"the policy deleted":           {edit: func(d *editor) { d.deletePolicy("own") }, ends: ownPolicy},
		"a missing policy has arrived": {edit: func(d *editor) { d.setPolicy("later", rule("key", "a/b", "deny")) }, ends: "folder locks"},
		"the role written again":       {edit: func(d *editor) { d.setRole("shared") }},
		"the role with an identity":    {edit: func(d *editor) { d.setRole("shared", "db") }, ends: allServices},
		"the role without its policy":  {edit: func(d *editor) { d.setRole("own") }, ends: nodeA},
		"the token with an identity":   {edit: func(d *editor) { d.setToken("db") }, ends: allServices, wakes: true},
		"the token deleted": {ends: ownPolicy + " " + nodeA, edit: func(d *editor) {
			d.must(d.store.ACLTokenDelete(d.next(), &state.ACLTokenDeleteRequest{TokenIDs: []string{"accessor"}}))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newEditor(t, false)
				d.setPolicy("own", own)
				d.setPolicy("shared", shared)
				stream, streamEnded := followWeb(t, d.e.Data), make(chan error, 1)
				go func() {
					var err error
					for err == nil {
						_, err = stream.Next()
					}
					streamEnded <- err
				}()
				before, waiting := map[string]readResult{}, map[string]<-chan readResult{}
				for name, read := range blockingReads {
					before[name], waiting[name] = read(t, d.e, wire.QueryOptions{}), d.begin(read, 0)
				}
				synctest.Wait()
				d.reads.Store(0)
				row.edit(d)
				synctest.Wait()
				if reads := d.reads.Load(); row.ends == "" && !row.wakes && reads > 1 {
					t.Errorf("the state was read %d times", reads)
				}
				check := func(name, when string, hasEnded bool) {
					subject, _, _ := strings.Cut(name, " ")
					if want := slices.Contains(strings.Fields(row.ends), subject); hasEnded != want {
						t.Errorf("%s, begun %s the edit: ended = %t, want %t", name, when, hasEnded, want)
					}
				}
				check("stream", "before", len(streamEnded) > 0)
				for name, read := range blockingReads {
					check(name, "before", len(waiting[name]) > 0)
					late := d.begin(read, before[name].rights)
					synctest.Wait()
					check(name, "after", len(late) > 0)
				}
			})
		})
	}
}

// Whatever is edited, a query that goes on waiting would get the same answer if it ran again.
func TestNoEditIsMissed(t *testing.T) {
	names := map[string][]string{"key": {"", "a", "a/", "a/a", "a/b", "b"}, "service": {"", "w", "web", "DB"}, "node": {"", "a", "B"}, "session": {"", "a"}}
	for seed := range uint64(4) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 1))
			pick := func(from ...string) string { return from[random.IntN(len(from))] }
			d, rules := newEditor(t, seed%2 == 0), map[string][]string{}
			answers, waiting := map[string]readResult{}, map[string]<-chan readResult{}
			for step := range 400 {
				for name, read := range blockingReads {
					now, wait := read(t, d.e, wire.QueryOptions{}), waiting[name]
					switch hasEnded := wait == nil || len(wait) > 0; {
					case hasEnded && now.rights == 0: // the read is refused
					case hasEnded:
						answers[name], waiting[name] = now, d.begin(read, now.rights)
					case now != answers[name]:
						t.Fatalf("seed %d, step %d: %s still waits with\n%v\nbut would get\n%v\nrules: %q", seed, step, name, answers[name], now, rules)
					}
				}
				if random.IntN(2) == 0 { // otherwise the edit races with the queries that begin
					synctest.Wait()
				}
				switch policy := pick("own", "later", "shared", "other"); random.IntN(12) {
				case 0:
					d.setRole(policy, []string{"web"}[:random.IntN(2)]...)
				case 1:
					d.deletePolicy(policy)
				case 2:
					d.setPolicy(policy, pick(`operator = "read"`, ""))
				default:
					kind := pick("key", "service", "node", "session")
					added := rule(kind+pick("", "_prefix", "_prefix"), pick(names[kind]...), pick("deny", "read", "read", "write"))
					rules[policy] = append(rules[policy][max(0, len(rules[policy])-3):], added)
					d.setPolicy(policy, strings.Join(rules[policy], ""))
				}
				synctest.Wait()
			}
		})
	}
}

// A client waits at its view with the stamp of a read, and at the servers with that of its view. If they differed, it would never wait.
func TestReadsAndStreamsHaveTheSameStamp(t *testing.T) {
	for name, start := range map[string]func(*testing.T) *server.Methods{
		"without access control": func(t *testing.T) *server.Methods {
			e, _ := servertest.AloneWith(t, servertest.Options{Datacenter: "dc1"})
			return e
		},
		"with access control": func(t *testing.T) *server.Methods {
			d := newEditor(t, false)
			d.setPolicy("own", rule("service", "web", "read")+rule("node", "a", "read")+rule("key", "a", "read"))
			return d.e
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := start(t)
				stream := followWeb(t, e.Data)
				event := new(subscribe.Event)
				for !event.EndOfSnapshot {
					message, err := stream.Next()
					if err == nil {
						event, err = subscribe.DecodeEvent(message)
					}
					if err != nil {
						t.Fatal(err)
					}
				}
				if read := blockingReads["web health"](t, e, wire.QueryOptions{}); read.rights == 0 || read.rights != event.Rights {
					t.Errorf("the read has the stamp %x, and the stream %x", read.rights, event.Rights)
				}
			})
		})
	}
}
