package acl

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// A "use" is one decision about access: a caller has asked for a level of access to an object, and its rules allow that or
// not. A report counts equal uses.

// Report records the decisions of report mode: what callers do, and what enforcement would refuse. Its memory is limited: if a
// caller uses many objects, the report keeps only prefixes of their names. It is safe for concurrent use, and the zero value is
// ready.
type Report struct {
	on      atomic.Bool
	toggled sleep.Signal // raised when on changes

	mu      sync.Mutex // guards the fields below
	groups  map[useGroup]*useCounts
	dropped int              // how many uses were forgotten because of maxUseGroups
	waiting map[*Caller]bool // see KeepInReport
}

// useGroup has everything about a use except the name of the object.
type useGroup struct {
	accessor, from, node, resource, access string
	allowed                                bool
}

// useCounts counts the uses of one group, by the name of the object and by prefix of the name.
type useCounts struct {
	exact, prefix map[string]tally
	total         tally
}

type tally struct {
	count int
	last  time.Time
}

// Limits of a report.
const (
	maxUseGroups   = 4096
	maxUseNames    = 64  // in a group; more are counted by prefix
	usePrefixes    = 16  // the most prefixes that replace these names
	maxUsePrefixes = 256 // in a group; more are merged into shorter prefixes
)

// Start begins report mode with an empty report. It does nothing if report mode is on.
func (r *Report) Start() {
	if !r.on.Swap(true) {
		r.reset()
		r.toggled.Raise()
	}
}

func (r *Report) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.groups, r.dropped = nil, 0
}

// Stop ends report mode. The report can still be read.
func (r *Report) Stop() {
	if r.on.Swap(false) {
		r.toggled.Raise()
	}
}

// Toggled returns a channel that is closed when report mode next begins or ends.
func (r *Report) Toggled() <-chan struct{} { return r.toggled.Next() }

// Observer returns the function for Caller.Observe, or nil if report mode is off or r is nil.
func (r *Report) Observer() func(c *Caller, p Permission, allowed bool) {
	if r == nil || !r.on.Load() {
		return nil
	}
	return r.observe
}

// Watch returns c. In report mode, it returns a copy of c whose decisions are recorded in the report.
func (r *Report) Watch(c *Caller) *Caller {
	observe := r.Observer()
	if observe == nil {
		return c
	}
	watched := *c
	watched.Observe, watched.refused = observe, &refusals{report: r}
	return &watched
}

// refusals has the first maxUseNames permissions that enforcement would have refused to one request.
type refusals struct {
	report      *Report
	permissions []Permission // guarded by report.mu
}

// KeepInReport is for a request that waits. Until release is called, the report treats the refusals of c as if they happened just now,
// because enforcement would end the wait. KeepInReport does nothing outside report mode.
func (c *Caller) KeepInReport() (release func()) {
	if c.refused == nil {
		return func() {}
	}
	r := c.refused.report
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.waiting == nil {
		r.waiting = map[*Caller]bool{}
	}
	r.waiting[c] = true
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.waiting, c)
	}
}

// onNode separates the address of a program from the name of its node, in Caller.From.
const onNode = " on "

// Sender returns the value of Caller.From for a program that calls the agent of node from addr. It includes the node if every machine
// has that address. The zero addr stands for a caller without an IP address, such as one on a unix socket.
func Sender(addr netip.Addr, node string) string {
	switch {
	case !addr.IsValid():
		return "local" + onNode + node
	case addr.IsLoopback() || addr.IsLinkLocalUnicast():
		return addr.String() + onNode + node
	}
	return addr.String()
}

func (r *Report) observe(c *Caller, p Permission, allowed bool) {
	u := c.Use(p, allowed)
	u.Count = 1
	r.mu.Lock()
	defer r.mu.Unlock()
	r.addLocked(u)
	if known := c.refused; !u.Allowed && known != nil && len(known.permissions) < maxUseNames && !slices.Contains(known.permissions, p) {
		known.permissions = append(known.permissions, p)
	}
}

// Use describes a decision about c that holds now. It counts no request. allowed is what the rules of c say.
func (c *Caller) Use(p Permission, allowed bool) wire.ACLUse {
	u := c.deniedUse(p)
	u.Allowed = allowed && !c.Unknown // enforcement refuses an unknown token, whatever the anonymous token may do
	return u
}

// deniedUse is like Use, for a permission that the rules of c deny.
func (c *Caller) deniedUse(p Permission) wire.ACLUse {
	u := wire.ACLUse{Accessor: c.Accessor, Resource: p.Resource.String(), Name: p.Name, Access: p.Level.String(), Last: time.Now()}
	if c.Anonymous || c.Unknown {
		u.From, u.Node, _ = strings.Cut(c.From, onNode)
	}
	return u
}

// Add records uses, which this agent or another agent has seen.
func (r *Report) Add(uses ...wire.ACLUse) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, u := range uses {
		r.addLocked(u)
	}
}

func (r *Report) addLocked(u wire.ACLUse) {
	if r.groups == nil {
		r.groups = map[useGroup]*useCounts{}
	}
	key := useGroup{u.Accessor, u.From, u.Node, u.Resource, u.Access, u.Allowed}
	g := r.groups[key]
	if g == nil {
		if len(r.groups) >= maxUseGroups {
			r.makeRoomLocked()
		}
		g = &useCounts{exact: map[string]tally{}, prefix: map[string]tally{}}
		r.groups[key] = g
	}
	g.total = g.total.plus(u.Count, u.Last)
	g.add(u)
}

// makeRoomLocked forgets an eighth of the groups: permitted ones before refused ones, and old ones before new ones. So a full report
// still has the latest refusals.
func (r *Report) makeRoomLocked() {
	keys := slices.SortedFunc(maps.Keys(r.groups), func(a, b useGroup) int {
		return cmp.Or(refusedFirst(b.allowed, a.allowed), r.groups[a].total.last.Compare(r.groups[b].total.last))
	})
	for _, key := range keys[:len(keys)/8] {
		r.dropped += max(r.groups[key].total.count, 1)
		delete(r.groups, key)
	}
}

// add counts a use under its name, or under a known prefix if the name is new. When the group has more than maxUseNames names,
// add replaces them all with a few prefixes.
func (g *useCounts) add(u wire.ACLUse) {
	defer g.limitPrefixes()
	tallies := g.exact
	if u.Prefix {
		tallies = g.prefix
	}
	if _, known := tallies[u.Name]; !known {
		for p := range g.prefix {
			if strings.HasPrefix(u.Name, p) {
				count(g.prefix, p, u.Count, u.Last)
				return
			}
		}
	}
	count(tallies, u.Name, u.Count, u.Last)
	if len(g.exact) <= maxUseNames {
		return
	}
	for p, names := range groupByPrefix(slices.Collect(maps.Keys(g.exact)), usePrefixes) {
		for _, name := range names {
			count(g.prefix, p, g.exact[name].count, g.exact[name].last)
			delete(g.exact, name)
		}
	}
}

// limitPrefixes merges prefixes into their parents until at most maxUsePrefixes are left. It begins with the longest parent, so
// that suggested rules stay narrow.
func (g *useCounts) limitPrefixes() {
	for len(g.prefix) > maxUsePrefixes {
		longest := ""
		for p := range g.prefix {
			if parent := parentPrefix(p); len(parent) > len(longest) {
				longest = parent
			}
		}
		for p, t := range g.prefix {
			if p != longest && strings.HasPrefix(p, longest) {
				count(g.prefix, longest, t.count, t.last)
				delete(g.prefix, p)
			}
		}
	}
}

func count(tallies map[string]tally, name string, n int, last time.Time) {
	tallies[name] = tallies[name].plus(n, last)
}

func (t tally) plus(n int, last time.Time) tally {
	t.count += n
	if last.After(t.last) {
		t.last = last
	}
	return t
}

// separators are the characters after which the prefix of a name may end.
const separators = "/-.:_ "

// parentPrefix cuts the last part off a name: "app/db/host" and "app/db/host/" both become "app/db/".
func parentPrefix(p string) string {
	return p[:strings.LastIndexAny(strings.TrimRight(p, separators), separators)+1]
}

// groupByPrefix groups names under at most limit prefixes, and returns the names by prefix. The prefixes end after a separator, and are as
// long as possible.
func groupByPrefix(names []string, limit int) map[string][]string {
	found := map[string][]string{}
	for _, name := range names {
		p := parentPrefix(name)
		found[p] = append(found[p], name)
	}
	for len(found) > limit {
		shorter := map[string][]string{}
		for p, names := range found {
			p = parentPrefix(p)
			shorter[p] = append(shorter[p], names...)
		}
		found = shorter
	}
	return found
}

// Uses returns the recorded uses, beginning with those that would be refused. dropped is the number of uses for which there was no
// room.
func (r *Report) Uses() (uses []wire.ACLUse, dropped int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	uses = r.usesLocked()
	return uses, r.dropped
}

func (r *Report) usesLocked() (uses []wire.ACLUse) {
	for c := range r.waiting {
		for _, p := range c.refused.permissions {
			r.addLocked(c.deniedUse(p))
		}
	}
	for k, g := range r.groups {
		for prefix, names := range map[bool]map[string]tally{false: g.exact, true: g.prefix} {
			for name, t := range names {
				uses = append(uses, wire.ACLUse{
					Accessor: k.accessor, From: k.from, Node: k.node, Resource: k.resource, Name: name, Prefix: prefix, Access: k.access,
					Allowed: k.allowed, Count: t.count, Last: t.last,
				})
			}
		}
	}
	sortUses(uses)
	return uses
}

// Take returns the report like Uses, and empties it.
func (r *Report) Take() []wire.ACLUse {
	r.mu.Lock()
	defer r.mu.Unlock()
	uses := r.usesLocked()
	r.groups, r.dropped = nil, 0
	return uses
}

// sortUses sorts uses: those that would be refused first, then by caller and object.
func sortUses(uses []wire.ACLUse) {
	slices.SortFunc(uses, func(a, b wire.ACLUse) int {
		return cmp.Or(refusedFirst(a.Allowed, b.Allowed), cmp.Compare(a.Accessor, b.Accessor), cmp.Compare(a.From, b.From),
			cmp.Compare(a.Node, b.Node), cmp.Compare(a.Resource, b.Resource), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Access, b.Access))
	})
}

// refusedFirst compares two uses by whether they are allowed.
func refusedFirst(aAllowed, bAllowed bool) int {
	switch {
	case aAllowed == bAllowed:
		return 0
	case bAllowed:
		return -1
	}
	return 1
}
