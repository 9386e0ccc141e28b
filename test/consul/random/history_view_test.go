package random_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// view is what programs can read about the client agent of a history. Its keys are like "catalog check: disk".
type view map[string]fact

// fact has the fields of an object that are compared.
type fact map[string]string

// The beginnings of the keys of a view. Services and checks are there twice: as the agent has them, and as the catalog has them.
const (
	inAgent, inCatalog = "agent ", "catalog "
	services, checks   = "service", "check"

	inDNS, healthy, sessions, lockedKeys = "DNS", "healthy", "session", "lock"
)

var (
	historyNames  = []string{"web", "db"}
	serviceFields = []string{"Service", "Tags", "Port", "Meta"}
	// ServiceTags is missing, because Consul leaves old tags in the checks that a registration does not name.
	checkFields = []string{"Name", "Status", "ServiceID", "ServiceName", "Notes"}
)

func viewKey(kind, id string) string { return kind + ": " + id }

func factOf(decoded any, fields ...string) fact {
	f := fact{}
	for _, name := range fields {
		if value := field(decoded, name); value != "" {
			f[name] = value
		}
	}
	return f
}

// all returns the facts of a kind by their IDs.
func (v view) all(kind string) map[string]fact {
	found := map[string]fact{}
	for key, f := range v {
		if id, ok := strings.CutPrefix(key, viewKey(kind, "")); ok {
			found[id] = f
		}
	}
	return found
}

// changesSince returns the facts that differ from those of old. A fact that is gone is nil.
func (v view) changesSince(old view) view {
	changes := view{}
	for key := range old {
		if v[key] == nil {
			changes[key] = nil
		}
	}
	for key, f := range v {
		if old[key] == nil || !maps.Equal(f, old[key]) {
			changes[key] = f
		}
	}
	return changes
}

// with returns a copy of v with the changes.
func (v view) with(changes view) view {
	next := view{}
	maps.Copy(next, v)
	maps.Copy(next, changes)
	return next.without(func(key string) bool { return next[key] == nil })
}

// without returns a copy of v without some keys.
func (v view) without(drop func(key string) bool) view {
	rest := maps.Clone(v)
	maps.DeleteFunc(rest, func(key string, _ fact) bool { return drop(key) })
	return rest
}

// unsent returns the changes that would give the catalog the services and checks of the agent.
func (v view) unsent() view {
	local, stored := view{}, view{}
	for key, f := range v {
		if key, ok := strings.CutPrefix(key, inAgent); ok {
			local[key] = maps.Clone(f)
			delete(local[key], "Output")
		} else if key, ok := strings.CutPrefix(key, inCatalog); ok {
			stored[key] = f
		}
	}
	return local.changesSince(stored)
}

// reader collects a view through one agent. It stops at its first error.
type reader struct {
	*side
	view view
	err  error
}

// readView reads each fact once. It begins with DNS and the catalog, because they are the last to learn of a change.
func (s *side) readView() (view, error) {
	r := &reader{side: s, view: view{}}
	for _, name := range historyNames {
		r.readDNS(name)
		r.readHealthy(name)
	}
	for _, check := range elements(r.get("/v1/health/node/" + clientName)) {
		if id := field(check, "CheckID"); id != "serfHealth" {
			r.view[viewKey(inCatalog+checks, id)] = factOf(check, checkFields...)
		}
	}
	node, _ := r.get("/v1/catalog/node/" + clientName).(object)
	r.addServices(inCatalog, node["Services"])
	for _, session := range elements(r.get("/v1/session/list")) {
		r.view[viewKey(sessions, field(session, "ID"))] = factOf(session, "Name")
	}
	for _, entry := range elements(r.get("/v1/kv/?recurse")) {
		r.view[viewKey(lockedKeys, field(entry, "Key"))] = factOf(entry, "Key", "Session", "LockIndex")
	}
	if s.Name == clientName {
		r.addServices(inAgent, r.get("/v1/agent/services"))
		r.readAgentChecks()
	}
	return r.view, r.err
}

// readChecks returns the agent's own checks, which is much cheaper than readView.
func (s *side) readChecks() (view, error) {
	r := &reader{side: s, view: view{}}
	r.readAgentChecks()
	return r.view, r.err
}

// get returns the body of a response, or nil if there is no such object.
func (r *reader) get(path string) any {
	if r.err != nil {
		return nil
	}
	answer, err := r.ask(get(path))
	if r.err = err; err == nil && answer.Status != 200 && answer.Status != 404 {
		r.err = fmt.Errorf("GET %s: status %d: %v", path, answer.Status, answer.Body)
	}
	return answer.Body
}

func (r *reader) readDNS(name string) {
	response, err := r.exchange(name+".service.consul.", dns.TypeSRV, "edns")
	if r.err = cmp.Or(r.err, err); err != nil {
		return
	}
	var ports []string
	for _, record := range response.Answer {
		if srv, ok := record.(*dns.SRV); ok {
			ports = append(ports, fmt.Sprint(srv.Port))
		}
	}
	slices.Sort(ports)
	r.view[viewKey(inDNS, name)] = fact{"Code": dns.RcodeToString[response.Rcode], "Ports": strings.Join(ports, " ")}
}

func (r *reader) readHealthy(name string) {
	for _, instance := range elements(r.get("/v1/health/service/" + name + "?passing")) {
		service := instance.(object)["Service"]
		r.view[viewKey(healthy, field(service, "ID"))] = factOf(service, "Port")
	}
}

func (r *reader) addServices(where string, byID any) {
	all, _ := byID.(object)
	for id, service := range all {
		r.view[viewKey(where+services, id)] = factOf(service, serviceFields...)
	}
}

// readAgentChecks includes the outputs that programs have reported. Each agent words the other outputs in its own way, and the
// catalog may get an output minutes later.
func (r *reader) readAgentChecks() {
	all, _ := r.get("/v1/agent/checks").(object)
	for id, check := range all {
		f := factOf(check, checkFields...)
		if output := field(check, "Output"); strings.HasPrefix(output, reportPrefix) {
			f["Output"] = output
		}
		r.view[viewKey(inAgent+checks, id)] = f
	}
}
