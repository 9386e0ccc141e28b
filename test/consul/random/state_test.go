package random_test

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"lictor/test/consul"
)

// The names that requests choose from. They are few, so that requests meet what earlier ones have left.
var (
	nodeNames    = []string{"app1", "app2", "db1"}
	serviceNames = []string{"web", "web-admin", "sql"}
	serviceIDs   = []string{"s1", "s2", "web"}
	checkIDs     = []string{"c1", "c2", "c3"}
	statuses     = []string{"passing", "passing", "passing", "warning", "critical"}
)

// state is all that a server stores for the requests of a test, with labels.
type state struct {
	Keys, Sessions, Nodes object // by name or ID
	Services, Checks      object // by "NODE/ID"
	Others                object // by path: see store.others
}

// store is a pair whose states are compared after each request.
type store struct {
	*pair
	state  state     // that of both servers
	others []request // further parts of the state
	facts  string    // about the next request
	atRisk []string  // keys whose lock-delay a failed transaction may have begun in Consul
	apart  bool      // the states differ, perhaps with a reason
}

func (s *side) read(others []request) (state, error) {
	var errs []error
	read := func(r request) any {
		a, err := s.ask(r)
		if err == nil && a.Status != http.StatusOK && a.Status != http.StatusNotFound {
			err = fmt.Errorf("%s: status %d: %v", r, a.Status, a.Body)
		}
		errs = append(errs, err)
		return a.Body
	}
	all := state{object{}, object{}, object{}, object{}, object{}, object{}}
	for _, e := range elements(read(get("/v1/kv/?recurse"))) {
		all.Keys[field(e, "Key")] = e
	}
	for _, e := range elements(read(get("/v1/session/list"))) {
		all.Sessions[field(e, "ID")] = e
	}
	for _, name := range nodeNames {
		if node, ok := read(get("/v1/catalog/node/" + name)).(object); ok {
			all.Nodes[name] = node["Node"]
			services, _ := node["Services"].(object)
			for id, service := range services {
				all.Services[name+"/"+id] = service
			}
		}
	}
	for _, e := range elements(read(get("/v1/health/state/any").seen(withoutServer))) {
		all.Checks[field(e, "Node")+"/"+field(e, "CheckID")] = e
	}
	for _, r := range others {
		all.Others[r.path] = read(r)
	}
	return all, errors.Join(errs...)
}

func (r request) seen(view func(any) any) request {
	r.view = view
	return r
}

// withoutServer leaves the server's own node out of a list. Each server registers it in its own time.
func withoutServer(body any) any {
	return slices.DeleteFunc(elements(body), func(e any) bool { return field(e, "Node") == serverName })
}

// clear deletes all keys and nodes, and the sessions with them.
func (s *store) clear() {
	s.atRisk = nil
	s.prepare(del("/v1/kv/?recurse"))
	for _, name := range nodeNames {
		s.prepare(put("/v1/catalog/deregister", object{"Node": name}))
	}
	consul, lictor := s.readStates()
	s.compare("the beginning of the round", consul, lictor)
}

// fact notes something about the next request that only the state shows. Reasons find it in brackets after the request.
func (s *store) fact(text string) { s.facts += " (" + text + ")" }

// goesOn reports whether the round can have another request.
func (s *store) goesOn() bool { return !s.failed && !s.apart }

// send sends both servers a request, and compares their answers and then their states. It returns the status of Lictor's answer,
// and whether the state has changed.
func (s *store) send(r request) (status int, changed bool) {
	s.t.Helper()
	text := r.String() + s.facts
	s.facts = ""
	if slices.ContainsFunc(s.atRisk, func(key string) bool { return locks(text, key) }) {
		text += " (held during a failed transaction)"
	}
	s.note(text)
	consul, lictor := both(s.pair, func(side *side) (consul.Answer, error) {
		a, err := side.ask(r)
		return r.essence(a), err
	})
	if consul.Status == lictor.Status {
		s.compare(text, consul, lictor)
	} else { // one difference, which has the bodies
		s.compare(text, object{"status": fmt.Sprint(consul.Status, " ", consul.Body)}, object{"status": fmt.Sprint(lictor.Status, " ", lictor.Body)})
	}
	if lictor.Status != http.StatusOK && mayEndSessions.MatchString(text) {
		for key, e := range s.state.Keys {
			if field(s.state.Sessions[field(e, "Session")], "LockDelay") != "" {
				s.atRisk = append(s.atRisk, key)
			}
		}
	}
	before := s.state
	if r.method == http.MethodGet || s.failed {
		return lictor.Status, false
	}
	// If only one server has accepted the request, the reason for that is the one for the states, too.
	onlyOneAccepted := (consul.Status == http.StatusOK) != (lictor.Status == http.StatusOK)
	if consulState, lictorState := s.readStates(); s.apart && !onlyOneAccepted {
		s.compare(text, consulState, lictorState)
	}
	return lictor.Status, !reflect.DeepEqual(before, s.state)
}

// locks reports whether a request asks for the lock of a key.
func locks(request, key string) bool {
	key = regexp.QuoteMeta(key)
	return regexp.MustCompile(key + `\?flags=\d+&acquire=|"Key":"` + key + `"[^}]*"Verb":"lock"`).MatchString(request)
}

var (
	// mayEndSessions matches transactions with operations on the catalog, and registrations that would replace a node.
	mayEndSessions = regexp.MustCompile(`/v1/txn .*\{"(Node|Service|Check)":\{|/v1/catalog/register .*\(ID of another node\)`)
	// wrapping is what servers put before an error while they pass it on. It differs between releases.
	wrapping = regexp.MustCompile(`^(rpc error making call: |(raft )?apply failed: )+`)
	// refusal is the text of a refusal. Each release has its own way to say what is missing.
	refusal = regexp.MustCompile(`(?s).*Permission denied.*`)
	// indexes are those in the error of check-index.
	indexes = regexp.MustCompile(`index \d+ != \d+`)
)

const denied = "Permission denied"

func plainError(text string) string {
	text = refusal.ReplaceAllString(wrapping.ReplaceAllString(strings.TrimSpace(text), ""), denied)
	return indexes.ReplaceAllString(text, "index N != M")
}

// essence returns the part of an answer that is compared. The errors of a transaction are named after their operations. If some
// of them are refusals, only those count, and the status is that of other refusals.
func (r request) essence(a consul.Answer) consul.Answer {
	if text, ok := a.Body.(string); ok {
		a.Body = plainError(text)
	}
	if body, ok := a.Body.(object); ok && r.token != "" && body["Results"] != nil { // by name, because some may be hidden
		results := object{}
		for _, result := range elements(body["Results"]) {
			for subject, v := range result.(object) {
				name := subject + " " + field(v, "Key") + field(v, "Node") + field(v, "ID") + field(v, "CheckID")
				results[name] = append(elements(results[name]), v)
			}
		}
		a.Body = results
	}
	if body, ok := a.Body.(object); ok && a.Status == http.StatusConflict {
		ops, errs := r.body.([]object), object{}
		for _, e := range slices.Backward(elements(body["Errors"])) { // the first error of an operation stays
			i, _ := strconv.Atoi(field(e, "OpIndex")) // 0 is left out
			for subject, op := range ops[i] {
				errs[fmt.Sprint(i, " ", subject, " ", field(op, "Verb"))] = plainError(field(e, "What"))
			}
		}
		if slices.Contains(slices.Collect(maps.Values(errs)), any(denied)) {
			maps.DeleteFunc(errs, func(_ string, what any) bool { return what != denied })
			a.Status = http.StatusForbidden
		}
		a.Body = errs
	}
	return a
}

func (s *store) readStates() (consul, lictor state) {
	s.t.Helper()
	consul, lictor = both(s.pair, func(side *side) (state, error) { return side.read(s.others) })
	s.state, s.apart = lictor, !reflect.DeepEqual(consul, lictor)
	return consul, lictor
}
