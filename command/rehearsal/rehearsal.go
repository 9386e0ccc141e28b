// Package rehearsal shows whether Lictor would give the answers that a running cluster gives. It saves a snapshot of the
// cluster, restores it into a server in this process, and asks both the same questions. It changes nothing in the cluster.
//
// The cluster goes on changing meanwhile. So an object about which both disagree is only a suspect. If there are any, a second
// snapshot is saved, and the cluster's answers lie between the two. A difference is real if neither snapshot has what the
// cluster said, and the indexes show that one of them should. An object that has changed too often for that is counted, and
// never called the same.
//
// The snapshot has all secrets of the cluster. It is in a temporary file without a name and in memory, and the server has no port.
// A report has the names of objects and fields, and no value that may be a secret.
package rehearsal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// Report is the result of a rehearsal.
type Report struct {
	Snapshot    Snapshot
	InTheWay    []string // what would stop a takeover
	Kept        []string // what Lictor keeps, and does not use
	Questions   int
	Objects     []Count
	Differences []Difference
	NotAsked    []string // what was left out, and why
}

// Passed reports whether nothing differs, nothing is in the way, and the token could read everything.
func (r *Report) Passed() bool {
	return len(r.InTheWay) == 0 && !slices.ContainsFunc(r.Objects, func(c Count) bool { return c.Different+c.Hidden > 0 })
}

// Snapshot describes the snapshot of a rehearsal.
type Snapshot struct {
	Index          uint64
	Bytes          int64
	RestoreSeconds float64
}

// Count says how the objects of one kind compare.
type Count struct {
	Kind            string
	Same, Different int
	Changing        int // not compared: no snapshot has the version that the cluster has returned
	Hidden          int // not compared: the cluster does not show them to the token
}

// Difference is a field in which the cluster and Lictor differ.
type Difference struct {
	Kind, Object    string
	Field           string // "" if one of them lacks the object
	Cluster, Lictor string
	Path            string // of the question
}

// Parallel is how many requests the cluster gets at a time.
const Parallel = 4

const (
	keyAnswer = 4 << 20 // bytes that an answer with keys should have at most
	keyFields = 120     // bytes that a key takes in an answer besides its name and value
)

// Run rehearses a takeover of the cluster of an agent. It calls progress with a sentence before each step. If the cluster
// refuses a request, the error wraps an api.StatusError.
func Run(ctx context.Context, cluster API, progress func(string)) (*Report, error) {
	r := &run{cluster: cluster, results: map[objectID]result{}, suspects: map[question][]suspect{}}
	r.report = Report{InTheWay: []string{}, Kept: []string{}, Objects: []Count{}, Differences: []Difference{}, NotAsked: []string{}} // not null in JSON
	err := r.all(ctx, progress)
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return nil, err
	}
	return r.finish(), nil
}

// run is one rehearsal.
type run struct {
	cluster API
	seesAll bool // the token is known to permit everything
	unsaved unsaved

	mu       sync.Mutex // guards the fields below
	report   Report
	results  map[objectID]result
	suspects map[question][]suspect
}

type objectID struct{ kind, id string }

// result is how an object compares. If several questions are about it, the highest counts.
type result uint8

const (
	same result = iota
	changing
	hidden
	different
)

func (r *run) all(ctx context.Context, progress func(string)) error {
	progress("Saving a snapshot of the cluster, and restoring it into a server of Lictor ...")
	first, err := r.start(ctx, true)
	if errors.Is(err, fsm.ErrSnapshotCorrupt) { // the checksums are right: a server would refuse it, too
		r.report.InTheWay = append(r.report.InTheWay, "Lictor cannot read the snapshot: "+err.Error())
		return nil
	}
	if err != nil {
		return err
	}
	r.report.Snapshot = first.info
	progress("Asking both the same questions ...")
	if err := r.askAll(ctx, first); err != nil || len(r.suspects) == 0 {
		return err
	}
	progress("Saving a second snapshot, to see what has changed meanwhile ...")
	runtime.GC() // the first server is no longer needed, and the second one takes as much memory
	second, err := r.start(ctx, false)
	if err != nil {
		return err
	}
	return each(ctx, slices.Collect(maps.Keys(r.suspects)), func(ctx context.Context, q question) error { return r.judge(ctx, q, second) })
}

// start returns a server with a new snapshot of the cluster. With examine, it first notes what Lictor would not serve, and checks that there is room.
func (r *run) start(ctx context.Context, examine bool) (*standby, error) {
	a, err := save(ctx, r.cluster)
	if err != nil {
		return nil, err
	}
	defer a.Close()
	if examine {
		x := fsm.NewExaminer()
		if err := x.Snapshot(stateOf(ctx, a)); err != nil {
			return nil, err
		}
		found := x.Findings()
		if err := checkMemory(a.Meta.Size, found.Records); err != nil {
			return nil, err
		}
		r.unsaved = newUnsaved(found.UndatedNodes)
		r.report.Kept = append(r.report.Kept, found.Unused...)
		for _, what := range found.Refused {
			r.report.InTheWay = append(r.report.InTheWay, "Lictor would not serve "+what)
		}
	}
	return restore(ctx, a)
}

// each calls fn for all questions, some at a time, until one fails.
func each(ctx context.Context, questions []question, fn func(context.Context, question) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(Parallel)
	for _, q := range questions {
		if ctx.Err() == nil {
			g.Go(func() error { return fn(ctx, q) })
		}
	}
	return g.Wait()
}

// askAll asks for the lists of all objects, and then about those that have more to say.
func (r *run) askAll(ctx context.Context, s *standby) error {
	about, err := r.aclQuestions(ctx, s)
	if err != nil {
		return err
	}
	values, err := r.keyQuestions(ctx, s)
	if err != nil {
		return err
	}
	var more []question
	err = each(ctx, slices.Concat(lists, about, values), func(ctx context.Context, q question) error {
		ids, err := r.ask(ctx, q, s)
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, id := range ids {
			if next := q.kind.about(id); next != nil && !askable(id) {
				r.report.NotAsked = append(r.report.NotAsked, fmt.Sprintf("details of %q, one of the %s: its name cannot be part of a URL", id, q.kind.name))
			} else {
				more = append(more, next...)
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	return each(ctx, more, func(ctx context.Context, q question) error {
		_, err := r.ask(ctx, q, s)
		return err
	})
}

// get asks the cluster.
func (r *run) get(ctx context.Context, path, query string) (answer any, index uint64, err error) {
	err = retry(ctx, func() (err error) {
		answer, index, err = r.cluster.get(ctx, path, query)
		return err
	})
	if err != nil {
		err = fmt.Errorf("GET %s: %w", path, err)
	}
	return answer, index, err
}

// aclQuestions returns the questions about access control that this datacenter can answer from its own state. It sets seesAll.
func (r *run) aclQuestions(ctx context.Context, s *standby) ([]question, error) {
	self, _, err := r.get(ctx, "/v1/acl/token/self", "")
	switch {
	case status(err) == http.StatusUnauthorized: // access control is off
		r.seesAll = true
		return nil, nil
	case err != nil && status(err) != http.StatusForbidden && status(err) != http.StatusNotFound: // these are for a caller without a token
		return nil, err
	}
	token, _ := self.(object)
	links, _ := token["Policies"].([]any)
	if len(links) == 1 && isEmpty(token["Roles"]) { // another policy could deny something
		link, _ := links[0].(object)
		r.seesAll = text(link, "ID") == wire.ACLManagementPolicy
	}
	if !s.hasTokens() {
		r.report.NotAsked = append(r.report.NotAsked, "tokens, auth methods and binding rules: only the primary datacenter has them")
		return slices.DeleteFunc(slices.Clone(aclLists), func(q question) bool { return q.kind != policies && q.kind != roles }), nil
	}
	return aclLists, nil
}

// keyQuestions returns questions for all keys that the cluster or the server has.
func (r *run) keyQuestions(ctx context.Context, s *standby) ([]question, error) {
	answer, _, err := r.get(ctx, "/v1/kv/", "keys")
	if err != nil && status(err) != http.StatusNotFound {
		return nil, err
	}
	sizes := map[string]int{}
	names, _ := answer.([]any)
	for _, name := range names {
		sizes[fmt.Sprint(name)] = 0
	}
	state := s.state.Snapshot()
	defer state.Close()
	for e := range state.Entries() {
		sizes[e.Key] = len(e.Value) * 4 / 3
	}
	var all []sizedKey
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		all = append(all, sizedKey{name, keyFields + len(name) + sizes[name]})
	}
	return keyQuestions("", all, keyAnswer), nil
}

// objects asks the server.
func (s *standby) objects(ctx context.Context, q question) (map[string]object, error) {
	answer, _, err := s.api.get(ctx, q.path, q.query)
	if err != nil && !q.findsNothing(err) {
		return nil, fmt.Errorf("GET %s at the server of Lictor: %s", q.path, err) // the status is not the cluster's
	}
	return q.kind.byID(answer), nil
}

// ask asks both, and notes the suspects. It returns the IDs of all objects in their answers.
func (r *run) ask(ctx context.Context, q question, s *standby) ([]string, error) {
	answer, index, err := r.get(ctx, q.path, q.query)
	if q.findsNothing(err) {
		if status(err) == http.StatusForbidden { // it may also be the caller's token that is not found
			_, _, err = r.get(ctx, "/v1/acl/roles", "")
		} else {
			err = nil
		}
	}
	if err != nil {
		return nil, err
	}
	cluster := q.kind.byID(answer)
	lictor, err := s.objects(ctx, q)
	if err != nil {
		return nil, err
	}
	ids := slices.Collect(maps.Keys(cluster))
	for id := range lictor {
		if cluster[id] == nil {
			ids = append(ids, id)
		}
	}
	var suspects []suspect
	for _, id := range ids {
		if len(r.unsaved.mismatches(q.kind, cluster[id], lictor[id])) > 0 {
			suspects = append(suspects, suspect{id, cluster[id], lictor[id], index})
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.report.Questions++
	for _, id := range ids {
		r.noteLocked(q.kind, id, same)
	}
	if suspects != nil {
		r.suspects[q] = suspects
	}
	return ids, nil
}

func (r *run) noteLocked(k *kind, id string, is result) {
	key := objectID{k.name, id}
	r.results[key] = max(r.results[key], is)
}

// judge decides about the suspects of a question, with the server that has the second snapshot.
func (r *run) judge(ctx context.Context, q question, second *standby) error {
	after, err := second.objects(ctx, q)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.suspects[q] {
		found, changed := r.unsaved.judge(q.kind, s, after[s.id], r.report.Snapshot.Index)
		switch {
		case changed:
			r.noteLocked(q.kind, s.id, changing)
		case len(found) > 0 && s.cluster == nil && !r.seesAll:
			r.noteLocked(q.kind, s.id, hidden)
		case len(found) > 0:
			r.noteLocked(q.kind, s.id, different)
			for _, m := range found {
				r.report.Differences = append(r.report.Differences, Difference{q.kind.name, s.name(q.kind), m.field, m.cluster, m.lictor, q.path})
			}
		}
	}
	return nil
}

// name returns the name of the object for the report.
func (s suspect) name(k *kind) string {
	switch {
	case k.label == nil:
		return s.id
	case s.cluster != nil:
		return k.label(s.cluster)
	}
	return k.label(s.before)
}

// finish counts the results, and returns the report.
func (r *run) finish() *Report {
	counts := map[string][different + 1]int{}
	for id, is := range r.results {
		c := counts[id.kind]
		c[is]++
		counts[id.kind] = c
	}
	rep := &r.report
	for _, name := range kindNames {
		if c, ok := counts[name]; ok {
			rep.Objects = append(rep.Objects, Count{name, c[same], c[different], c[changing], c[hidden]})
		}
	}
	slices.Sort(rep.NotAsked)
	slices.SortFunc(rep.Differences, func(a, b Difference) int {
		return cmp.Or(slices.Index(kindNames, a.Kind)-slices.Index(kindNames, b.Kind), cmp.Compare(a.Object, b.Object), cmp.Compare(a.Field, b.Field), cmp.Compare(a.Path, b.Path))
	})
	// A list and the object itself have the same fields.
	rep.Differences = slices.CompactFunc(rep.Differences, func(a, b Difference) bool { return a.Kind == b.Kind && a.Object == b.Object && a.Field == b.Field })
	return rep
}
