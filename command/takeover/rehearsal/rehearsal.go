// Package rehearsal shows whether Lictor would give the same answers as a running cluster. It saves a snapshot of the cluster, restores
// the snapshot into a server in this process (the "standby"), and sends the same requests ("questions") to both. It also compares the
// settings of Consul's agents with what Lictor would do with those settings, and lets the standby sign a certificate. It changes nothing in
// the cluster.
//
// The cluster keeps changing during a rehearsal, so an object whose two answers differ is at first only a "suspect". If
// there are suspects, a second snapshot is saved, so that all answers of the cluster lie between the two snapshots. A
// difference is real if neither snapshot has the cluster's answer, although the Raft indexes show that one of them should.
// An object that has changed too often for this test is counted as changing, and never as the same.
//
// The snapshot has all secrets of the cluster. It is kept only in memory and in a temporary file without a name, and the
// server listens on no port. A report has the names of objects and fields, but no value that may be a secret.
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

	"github.com/hashicorp/serf/serf"
	"golang.org/x/sync/errgroup"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// Report is the result of a rehearsal.
type Report struct {
	Snapshot    Snapshot
	InTheWay    []string // what would stop a takeover
	Kept        []string // data that Lictor stores, but does not use
	Questions   int
	Objects     []Count
	Differences []Difference
	Settings    []Setting // settings for which Lictor would behave differently
	NotAsked    []string  // what was left out, and why
}

// Passed reports whether nothing differs, nothing is in the way, and the token could read everything.
func (r *Report) Passed() bool {
	objectsDiffer := slices.ContainsFunc(r.Objects, func(c Count) bool { return c.Different+c.Hidden > 0 })
	return len(r.InTheWay) == 0 && !objectsDiffer && !r.SettingsStop()
}

// SettingsStop reports whether a setting stops a takeover.
func (r *Report) SettingsStop() bool {
	return slices.ContainsFunc(r.Settings, func(s Setting) bool { return s.Stops })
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
	Field           string // "" if one side lacks the object
	Cluster, Lictor string
	Path            string // of the question
}

// Parallel is how many requests the cluster gets at a time.
const Parallel = 4

const (
	maxKeyAnswerBytes = 4 << 20 // the target for the largest answer with KV entries, in bytes
	keyOverheadBytes  = 120     // the size of a KV entry in an answer without its key and value, in bytes
)

// Run rehearses a takeover of the cluster of an agent. It calls progress with a sentence before each step. If the cluster
// refuses a request, the error wraps an api.StatusError.
func Run(ctx context.Context, cluster API, opts Options, progress func(string)) (*Report, error) {
	r := newRun(cluster, opts)
	err := r.runSteps(ctx, progress)
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return nil, err
	}
	return r.finish(), nil
}

func newRun(cluster API, opts Options) *run {
	r := &run{cluster: cluster, opts: opts, results: map[objectID]result{}, suspects: map[question][]suspect{}}
	r.report = Report{ // no list is null in JSON
		InTheWay: []string{}, Kept: []string{}, Objects: []Count{},
		Differences: []Difference{}, Settings: []Setting{}, NotAsked: []string{},
	}
	return r
}

// run is one rehearsal.
type run struct {
	cluster API
	opts    Options
	seesAll bool          // the token is known to permit everything
	unsaved unsaved       // the fields that a snapshot does not preserve, and that are therefore not compared
	live    []serf.Member // the live members of the datacenter; consulAgents sets it

	mu       sync.Mutex // guards the fields below
	report   Report
	results  map[objectID]result
	suspects map[question][]suspect
}

type objectID struct{ kind, id string }

// result is the outcome of comparing an object; see Count. If several questions cover the object, the highest result counts.
type result uint8

const (
	same result = iota
	changing
	hidden
	different
)

// runSteps runs the steps of a rehearsal, and fills in the report. It saves the second snapshot only if there are suspects.
func (r *run) runSteps(ctx context.Context, progress func(string)) error {
	progress("Saving a snapshot of the cluster, and restoring it into a Lictor server ...")
	first, err := r.newStandby(ctx, withExamination)
	if errors.Is(err, fsm.ErrSnapshotCorrupt) { // the checksums are valid, so a real server would refuse the snapshot too
		r.report.InTheWay = append(r.report.InTheWay, "Lictor cannot read the snapshot: "+err.Error())
		return nil
	}
	if err != nil {
		return err
	}
	r.report.Snapshot = first.info
	progress("Sending the same requests to both ...")
	if err := r.askAll(ctx, first); err != nil {
		return err
	}
	if err := r.compareSettings(ctx, func() (*standby, error) { return first, nil }); err != nil {
		return err
	}
	if len(r.suspects) == 0 {
		return nil
	}
	progress("Saving a second snapshot, to see what has changed in the meantime ...")
	runtime.GC() // the first server is no longer needed, and the second one takes as much memory
	second, err := r.newStandby(ctx, withoutExamination)
	if err != nil {
		return err
	}
	return forEachQuestion(ctx, slices.Collect(maps.Keys(r.suspects)), func(ctx context.Context, q question) error { return r.judge(ctx, q, second) })
}

// examination says whether newStandby looks into a snapshot before it restores it.
type examination int

const (
	withoutExamination examination = iota
	withExamination
)

// newStandby saves a new snapshot of the cluster, and restores it into a server. With examination, it first records what
// Lictor would not serve, and checks that this machine has enough memory.
func (r *run) newStandby(ctx context.Context, exam examination) (*standby, error) {
	a, err := Save(ctx, r.cluster)
	if err != nil {
		return nil, fmt.Errorf("save a snapshot: %w", err)
	}
	defer a.Close()
	if exam == withExamination {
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
			r.report.InTheWay = append(r.report.InTheWay, "Lictor does not support "+what)
		}
		if err := found.LegacyTokenError(); err != nil {
			r.report.InTheWay = append(r.report.InTheWay, err.Error())
		}
	}
	return restore(ctx, a)
}

// forEachQuestion calls fn for all questions, Parallel at a time, until a call fails.
func forEachQuestion(ctx context.Context, questions []question, fn func(context.Context, question) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(Parallel)
	for _, q := range questions {
		if ctx.Err() == nil {
			g.Go(func() error { return fn(ctx, q) })
		}
	}
	return g.Wait()
}

// askAll compares the lists of all objects, and then the details of the objects whose lists omit fields, and some lists with filters.
func (r *run) askAll(ctx context.Context, s *standby) error {
	forACLs, err := r.aclQuestions(ctx, s)
	if err != nil {
		return err
	}
	forKeys, err := r.keyQuestions(ctx, s)
	if err != nil {
		return err
	}
	var followUps []question
	err = forEachQuestion(ctx, slices.Concat(lists, forACLs, forKeys), func(ctx context.Context, q question) error {
		ids, err := r.ask(ctx, q, s)
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, id := range ids {
			if next := q.kind.followUps(id); next != nil && !survivesInPath(id) {
				r.report.NotAsked = append(r.report.NotAsked,
					fmt.Sprintf("details of %q, one of the %s: its name cannot be part of a URL", id, q.kind.name))
			} else {
				followUps = append(followUps, next...)
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	followUps = append(followUps, withFilters(slices.Concat(lists, followUps))...)
	return forEachQuestion(ctx, followUps, func(ctx context.Context, q question) error {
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
	// 403 and 404 are normal for a caller without a token. Any other error ends the rehearsal.
	case err != nil && status(err) != http.StatusForbidden && status(err) != http.StatusNotFound:
		return nil, err
	}
	token, _ := self.(object)
	links, _ := token["Policies"].([]any)
	// A token is known to see everything only if global-management is its only policy, because another policy could deny
	// something.
	if len(links) == 1 && isEmpty(token["Roles"]) {
		link, _ := links[0].(object)
		r.seesAll = text(link, "ID") == wire.ACLManagementPolicy
	}
	if !s.hasTokens() {
		r.report.NotAsked = append(r.report.NotAsked, "tokens, auth methods and binding rules: only the primary datacenter has them")
		return slices.DeleteFunc(slices.Clone(aclLists), func(q question) bool { return q.kind != policies && q.kind != roles }), nil
	}
	return aclLists, nil
}

// keyQuestions returns questions for all KV keys that the cluster or the standby has.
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
		sizes[e.Key] = len(e.Value) * 4 / 3 // the size in base64
	}
	var all []sizedKey
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		all = append(all, sizedKey{name, keyOverheadBytes + len(name) + sizes[name]})
	}
	return keyQuestions("", all, maxKeyAnswerBytes), nil
}

// objects sends a question to the standby server, and returns the objects of the answer by ID.
func (s *standby) objects(ctx context.Context, q question) (map[string]object, error) {
	answer, _, err := s.api.get(ctx, q.path, q.query)
	if err != nil && !q.findsNothing(err) {
		// The error is not wrapped, because callers would mistake its HTTP status for an answer of the cluster.
		return nil, fmt.Errorf("GET %s on the Lictor server: %s", q.path, err)
	}
	return q.kind.byID(answer), nil
}

// ask sends a question to the cluster and to s, and records the suspects. It returns the IDs of all objects in the two answers.
func (r *run) ask(ctx context.Context, q question, s *standby) ([]string, error) {
	answer, index, err := r.get(ctx, q.path, q.query)
	if q.findsNothing(err) {
		// A missing object is no error. But the status 403 ("ACL not found") can also mean that the command's own token does not
		// exist. A request for any ACL list tells the two apart: it fails if the token does not exist.
		if status(err) == http.StatusForbidden {
			_, _, err = r.get(ctx, "/v1/acl/roles", "")
		} else {
			err = nil
		}
	}
	if refusesFilter := q.kind.name == filteredLists && status(err) != 0; refusesFilter {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.addNotAsked("%s: the cluster responds with status %d", q.kind.id(nil), status(err))
		return nil, nil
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
		// Suspects also count as the same for now. judge raises their result later.
		r.raiseResultLocked(q.kind, id, same)
	}
	if suspects != nil {
		r.suspects[q] = suspects
	}
	return ids, nil
}

// raiseResultLocked records the result for an object, unless the object already has a higher one. The caller holds r.mu.
func (r *run) raiseResultLocked(k *kind, id string, outcome result) {
	key := objectID{k.name, id}
	r.results[key] = max(r.results[key], outcome)
}

// judge decides which suspects of a question really differ. second is the server with the second snapshot.
func (r *run) judge(ctx context.Context, q question, second *standby) error {
	inSecond, err := second.objects(ctx, q)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.suspects[q] {
		found, isChanging := r.unsaved.judge(q.kind, s, inSecond[s.id], r.report.Snapshot.Index)
		switch {
		case isChanging:
			r.raiseResultLocked(q.kind, s.id, changing)
		case len(found) > 0 && s.cluster == nil && !r.seesAll: // the cluster may have the object, and hide it from the token
			r.raiseResultLocked(q.kind, s.id, hidden)
		case len(found) > 0:
			r.raiseResultLocked(q.kind, s.id, different)
			for _, m := range found {
				r.report.Differences = append(r.report.Differences,
					Difference{q.kind.name, s.name(q.kind), m.field, m.cluster, m.lictor, q.path})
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
	return k.label(s.inFirst)
}

// finish counts the results, and returns the report.
func (r *run) finish() *Report {
	counts := map[string][different + 1]int{}
	for id, outcome := range r.results {
		c := counts[id.kind]
		c[outcome]++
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
		return cmp.Or(slices.Index(kindNames, a.Kind)-slices.Index(kindNames, b.Kind),
			cmp.Compare(a.Object, b.Object), cmp.Compare(a.Field, b.Field), cmp.Compare(a.Path, b.Path))
	})
	// A list and the details of an object share fields, so the same difference can be found twice.
	rep.Differences = slices.CompactFunc(rep.Differences,
		func(a, b Difference) bool { return a.Kind == b.Kind && a.Object == b.Object && a.Field == b.Field })
	return rep
}
