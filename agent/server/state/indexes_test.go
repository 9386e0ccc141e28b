package state_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// indexedRead is a read that uses an index, with a scan that must give the same answer.
type indexedRead struct {
	name string
	read func(*state.Store, state.WatchSet) (uint64, any)
	scan func(*state.Store) any
}

func newIndexedRead[T any](name string, read func(*state.Store, state.WatchSet) (uint64, T), scan func(*state.Store) T) indexedRead {
	return indexedRead{name, q1(read), func(s *state.Store) any { return scan(s) }}
}

func where[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(append([]T{}, list...), func(v T) bool { return !keep(v) })
}

// scanInstances returns the instances on nodes with meta, ordered by service and node.
func scanInstances(s *state.Store, meta map[string]string) []wire.CheckServiceNode {
	_, all := s.ServiceDump(nil)
	return where(all, func(i wire.CheckServiceNode) bool { return wire.HasMeta(i.Node.Meta, meta) })
}

func scanServices(s *state.Store, meta map[string]string, keep func(wire.CheckServiceNode) bool) map[string][]string {
	out := map[string][]string{}
	for _, i := range where(scanInstances(s, meta), keep) {
		tags := append(append([]string{}, out[i.Service.Service]...), i.Service.Tags...)
		slices.Sort(tags)
		out[i.Service.Service] = slices.Compact(tags)
	}
	return out
}

func scanChecks(s *state.Store, meta map[string]string, keep func(*wire.HealthCheck) bool) []*wire.HealthCheck {
	return where(slices.Collect(s.Snapshot().Checks()), func(c *wire.HealthCheck) bool {
		_, n := s.Node(nil, c.Node)
		return wire.HasMeta(n.Meta, meta) && keep(c)
	})
}

func catalogReads(meta map[string]string) []indexedRead {
	type store = *state.Store
	type ws = state.WatchSet
	isShown := func(node string) bool { return !strings.ContainsAny(node, "135") }
	instanceIDs := func(idx uint64, list []*wire.ServiceNode) (uint64, []string) {
		return idx, keysOf(list, func(n *wire.ServiceNode) string { return n.Node + "/" + n.ServiceID })
	}
	scanIDs := func(s store, keep func(wire.CheckServiceNode) bool) []string {
		return keysOf(where(scanInstances(s, meta), keep), func(i wire.CheckServiceNode) string { return i.Node.Node + "/" + i.Service.ID })
	}
	isWeb := func(i wire.CheckServiceNode) bool { return wire.SameName(i.Service.Service, "web") }
	reads := []indexedRead{
		newIndexedRead("nodes", func(s store, ws ws) (uint64, []*wire.Node) { return s.Nodes(ws, meta) }, func(s store) []*wire.Node {
			return where(slices.Collect(s.Snapshot().Nodes()), func(n *wire.Node) bool { return wire.HasMeta(n.Meta, meta) })
		}),
		newIndexedRead("services", func(s store, ws ws) (uint64, map[string][]string) { return s.Services(ws, meta, nil) },
			func(s store) map[string][]string {
				return scanServices(s, meta, func(wire.CheckServiceNode) bool { return true })
			}),
		newIndexedRead("readable services", func(s store, ws ws) (uint64, map[string][]string) {
			return s.Services(ws, meta, &state.InstanceFilter{Service: func(name string) bool { return name != "db" }, Node: isShown})
		}, func(s store) map[string][]string {
			return scanServices(s, meta, func(i wire.CheckServiceNode) bool { return i.Service.Service != "db" && isShown(i.Node.Node) })
		}),
		newIndexedRead("matching services", func(s store, ws ws) (uint64, map[string][]string) {
			idx, found := s.Services(ws, meta, &state.InstanceFilter{Matches: func(n *wire.ServiceNode) bool {
				return n.ServiceAddress == "" && n.NodeMeta["rack"] != "0"
			}})
			return max(idx, s.CatalogIndex(ws)), found
		}, func(s store) map[string][]string {
			return scanServices(s, meta, func(i wire.CheckServiceNode) bool { return i.Service.Address == "" && i.Node.Meta["rack"] != "0" })
		}),
		newIndexedRead("services with a tag", func(s store, ws ws) (uint64, map[string][]string) {
			hasTag := func(n *wire.ServiceNode) bool { return slices.Contains(n.ServiceTags, "a") }
			return s.Services(ws, meta, &state.InstanceFilter{Node: isShown, Matches: hasTag, ByNameAndTags: true})
		}, func(s store) map[string][]string {
			return scanServices(s, meta, func(i wire.CheckServiceNode) bool {
				return isShown(i.Node.Node) && slices.Contains(i.Service.Tags, "a")
			})
		}),
		newIndexedRead("instances", func(s store, ws ws) (uint64, []string) { return instanceIDs(s.ServiceNodes(ws, "WEB", nil, meta)) },
			func(s store) []string { return scanIDs(s, isWeb) }),
		newIndexedRead("health", func(s store, ws ws) (uint64, []wire.CheckServiceNode) {
			return s.CheckServiceNodes(ws, "web", nil, meta)
		},
			func(s store) []wire.CheckServiceNode { return where(scanInstances(s, meta), isWeb) }),
		newIndexedRead("checks of a service", func(s store, ws ws) (uint64, []*wire.HealthCheck) { return s.ServiceChecks(ws, "web", meta) },
			func(s store) []*wire.HealthCheck {
				return scanChecks(s, meta, func(c *wire.HealthCheck) bool { return wire.SameName(c.ServiceName, "web") })
			}),
	}
	for _, status := range []string{"any", "passing", "critical"} {
		reads = append(reads, newIndexedRead(status, func(s store, ws ws) (uint64, []*wire.HealthCheck) { return s.ChecksInState(ws, status, meta) },
			func(s store) []*wire.HealthCheck {
				return scanChecks(s, meta, func(c *wire.HealthCheck) bool { return status == "any" || c.Status == status })
			}))
	}
	for _, address := range []string{"::1", "host"} {
		reads = append(reads, newIndexedRead(address, func(s store, ws ws) (uint64, []string) { return instanceIDs(s.ServiceNodesAt(ws, address, meta)) },
			func(s store) []string {
				return scanIDs(s, func(i wire.CheckServiceNode) bool { return i.Service.Address == address })
			}))
	}
	for i := range reads {
		reads[i].name += fmt.Sprint(" ", meta)
	}
	return reads
}

func changeCatalog(t *testing.T, r *rand.Rand, s *state.Store, idx uint64) {
	pick := func(of ...string) string { return of[r.IntN(len(of))] }
	node, id := fmt.Sprint("n", r.IntN(24)), pick("i1", "i2", "i3")
	switch n := r.IntN(20); {
	case n == 0:
		must(t, s.DeleteNode(idx, node))
	case n == 1:
		must(t, s.DeleteService(idx, node, id))
	default:
		q := svc(node, id, pick("web", "web", "Web", "db"), [][]string{nil, {"a"}, {"b", "a"}, {"a", "b"}, {"ab"}, {"c", "c"}}[r.IntN(6)]...)
		q.Service.Address = pick("", "", "::1", "0::1", "host")
		q.NodeMeta, q.SkipNodeUpdate = map[string]string{"rack": fmt.Sprint(r.IntN(8)), pick("all", "all", "all", "other"): ""}, n%2 == 0
		q.Check = check(node, id, id, pick("passing", "critical")).Check
		must(t, s.EnsureRegistration(idx, q))
	}
}

func aclReads() (reads []indexedRead) {
	links := func(links []wire.ACLLink, id string) bool {
		return id == "" || slices.ContainsFunc(links, func(l wire.ACLLink) bool { return strings.EqualFold(l.ID, id) })
	}
	for _, req := range []wire.ACLListRequest{
		{Policy: "P1"}, {Policy: "x"}, {Role: "x"}, {Role: "r1", GlobalOnly: true}, {ServiceName: "X"}, {AuthMethod: "m"}, {Policy: "p1", Role: "x"},
	} {
		reads = append(reads, newIndexedRead(fmt.Sprintf("tokens %+v", req),
			func(s *state.Store, ws state.WatchSet) (uint64, []*wire.ACLToken) { return s.ACLTokens(ws, &req) },
			func(s *state.Store) []*wire.ACLToken {
				found := where(slices.Collect(s.Snapshot().ACLTokens()), func(t *wire.ACLToken) bool {
					return links(t.Policies, req.Policy) && links(t.Roles, req.Role) && !(req.GlobalOnly && t.Local) &&
						(req.ServiceName == "" || t.HasService(req.ServiceName)) && cmp.Or(req.AuthMethod, t.AuthMethod) == t.AuthMethod
				})
				for i, t := range found {
					found[i] = s.ACLTokenWithNames(t)
				}
				return found
			}))
	}
	return append(reads, newIndexedRead("roles",
		func(s *state.Store, ws state.WatchSet) (uint64, []*wire.ACLRole) { return s.ACLRoles(ws, "P1") },
		func(s *state.Store) []*wire.ACLRole {
			_, all := s.ACLRoles(nil, "")
			return where(all, func(r *wire.ACLRole) bool { _, stored := s.ACLRole(nil, r.ID); return links(stored.Policies, "p1") })
		}))
}

func changeACLs(t *testing.T, r *rand.Rand, s *state.Store, idx uint64) {
	pick := func(of ...string) string { return of[r.IntN(len(of))] }
	links := func(of ...string) []wire.ACLLink {
		return []wire.ACLLink{{ID: pick(of...)}, {ID: pick(of...)}}[:r.IntN(3)]
	}
	must(t, s.ACLAuthMethodSet(idx, &state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{{Name: "m", Type: "jwt"}}}))
	id := fmt.Sprint(r.IntN(12))
	switch r.IntN(8) {
	case 0:
		must(t, s.ACLTokenDelete(idx, &state.ACLTokenDeleteRequest{TokenIDs: []string{id}}))
	case 1:
		must(t, s.ACLRoleDelete(idx, &state.ACLRoleDeleteRequest{RoleIDs: []string{"r" + id}}))
	case 2:
		role := &wire.ACLRole{ID: "r" + id, Name: pick("a", "B", "c") + id, Policies: links("p1", "p2")}
		must(t, s.ACLRoleSet(idx, &state.ACLRoleSetRequest{Roles: []*wire.ACLRole{role}, AllowMissingLinks: true}))
	default:
		token := &wire.ACLToken{
			AccessorID: id, SecretID: "s" + id, Local: r.IntN(2) == 0, AuthMethod: pick("", "m"),
			Policies: links("p1", "P1", "p11", "x"), Roles: links("r1", "x"),
			ServiceIdentities: []*wire.ACLServiceIdentity{{ServiceName: pick("x", "y", "z")}},
			TemplatedPolicies: []*wire.ACLTemplatedPolicy{
				{TemplateName: wire.ACLServiceTemplate, TemplateVariables: &wire.ACLTemplateVariables{Name: pick("X", "y")}},
			},
		}
		must(t, s.ACLTokenSet(idx, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{token}, AllowMissingLinks: true}))
	}
}

// hiddenKeys is a state.KeyFilter that hides the keys with a prefix.
type hiddenKeys struct {
	prefix string
	asked  int
}

func (h *hiddenKeys) Keeps(key string) bool { h.asked++; return !strings.HasPrefix(key, h.prefix) }
func (h *hiddenKeys) TreatsAlike(prefix string) bool {
	return len(prefix) >= len(h.prefix) || !strings.HasPrefix(h.prefix, prefix)
}

func keyReads() (reads []indexedRead) {
	for _, c := range []struct{ prefix, separator, hidden string }{
		{"", "/", "x"}, {"a", "/", "a/a"}, {"", "/", "a/"}, {"", "a/", "\xff"}, {"/", "\xff", "/a"}, {"a", "", "aa"},
	} {
		reads = append(reads, newIndexedRead(fmt.Sprintf("keys %q", c), func(s *state.Store, ws state.WatchSet) (uint64, []string) {
			return s.KVSListKeys(ws, c.prefix, c.separator, &hiddenKeys{prefix: c.hidden})
		}, func(s *state.Store) []string {
			names := []string{}
			for e := range s.Snapshot().Entries() {
				rest, isBelow := strings.CutPrefix(e.Key, c.prefix)
				if c.separator != "" {
					rest = strings.SplitAfter(rest, c.separator)[0]
				}
				if isBelow && !strings.HasPrefix(e.Key, c.hidden) {
					names = append(names, c.prefix+rest)
				}
			}
			return slices.Compact(names)
		}))
	}
	return reads
}

func changeKeys(t *testing.T, r *rand.Rand, s *state.Store, idx uint64) {
	k := make([]byte, 1+r.IntN(6))
	for i := range k {
		k[i] = "a/\xff"[r.IntN(3)]
	}
	if r.IntN(4) == 0 {
		must(t, s.KVSDelete(idx, string(k)))
	} else {
		must(t, s.KVSSet(idx, kv(string(k), fmt.Sprint(idx))))
	}
}

// After each random write, a read that uses an index answers like a scan. If its answer has changed, its index has grown, and its
// reader was woken.
func TestIndexedReadsAnswerLikeScans(t *testing.T) {
	t.Parallel()
	for name, subject := range map[string]struct {
		reads  []indexedRead
		change func(*testing.T, *rand.Rand, *state.Store, uint64)
	}{
		"catalog": {slices.Concat(
			catalogReads(nil), catalogReads(map[string]string{"rack": "1"}), catalogReads(map[string]string{"all": ""}),
			catalogReads(map[string]string{"all": "", "rack": "2"}),
		), changeCatalog},
		"access control": {aclReads(), changeACLs},
		"keys":           {keyReads(), changeKeys},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			type answer struct {
				idx     uint64
				value   any
				ws      state.WatchSet
				changes int
			}
			r, s, last := rand.New(rand.NewPCG(1, 2)), newStore(t), make([]answer, len(subject.reads))
			for idx := uint64(1); idx < 400; idx++ {
				subject.change(t, r, s, idx)
				for i, read := range subject.reads {
					was, now := last[i], answer{ws: state.NewWatchSet(), changes: last[i].changes}
					now.idx, now.value = read.read(s, now.ws)
					state.Waits(now.ws)
					if want := read.scan(s); !reflect.DeepEqual(now.value, want) {
						t.Fatalf("%d: %s:\n%+v, but a scan finds\n%+v", idx, read.name, now.value, want)
					}
					if idx > 1 && !reflect.DeepEqual(now.value, was.value) {
						if now.changes++; now.idx <= was.idx || !fired(was.ws) {
							t.Fatalf("%d: %s has changed: index %d to %d, woken %t", idx, read.name, was.idx, now.idx, fired(was.ws))
						}
					}
					last[i] = now
				}
			}
			for i, read := range subject.reads {
				if last[i].changes < 2 {
					t.Errorf("%s has changed only %d times", read.name, last[i].changes)
				}
			}
		})
	}
}

// A small answer costs the same number of visits, however large the store is.
func TestSmallAnswersVisitLittle(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	for i := range 1000 {
		must(t, s.EnsureRegistration(uint64(i+1), largeNode(i, "web")))
		must(t, s.KVSSet(uint64(i+1), kv(largeKey(i), "")))
	}
	visits := 0
	counting := &state.InstanceFilter{Node: func(string) bool { visits++; return true }}
	if _, found := s.Services(nil, nil, counting); len(found["web"]) != 11 || visits != 10 {
		t.Errorf("10 lists of tags: %v after %d visits", found, visits)
	}
	visits = 0
	if _, found := s.Services(nil, map[string]string{"rack": "1", "serial": "11"}, counting); len(found) != 1 || visits != 1 {
		t.Errorf("one node: %v after %d visits", found, visits)
	}
	visits = 0
	counting.ByNameAndTags, counting.Matches = true, func(*wire.ServiceNode) bool { return false }
	if _, found := s.Services(nil, nil, counting); len(found) != 0 || visits != 10 {
		t.Errorf("a filter of tags: %v after %d visits", found, visits)
	}
	filter := &hiddenKeys{prefix: "app/3/key-3"}
	if _, found := s.KVSListKeys(nil, "app/", "/", filter); len(found) != 10 || filter.asked > 20 {
		t.Errorf("10 folders: %v after %d visits", found, filter.asked)
	}
}
