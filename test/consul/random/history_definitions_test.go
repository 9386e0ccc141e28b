package random_test

import (
	"fmt"
	"maps"
	"slices"
)

const passing, warning, critical = "passing", "warning", "critical"

var bestToWorst = []string{passing, warning, critical}

// The kinds of checks. A check has its kind as its notes, so a view shows what each check does.
const (
	longTTL    = "TTL that never runs out"
	shortTTL   = "TTL of one timer"
	webPage    = "HTTP"
	openPort   = "TCP, open port"
	closedPort = "TCP, closed port"
	dormant    = "TCP, never runs" // shows which status a registration gives a check
	alias      = "alias"
)

// aliasTarget is the service that all aliases follow. It is always registered, because an alias of a missing service passes in Consul 1.7.
const aliasTarget = "web1"

var checkKinds = map[string]object{
	longTTL:    {"ttl": "1h"},
	shortTTL:   {"ttl": "@timer"},
	webPage:    {"http": "@page", "interval": "1s", "timeout": ample},
	openPort:   {"tcp": "@open", "interval": "1s", "timeout": ample},
	closedPort: {"tcp": "@closed", "interval": "1s", "timeout": ample},
	dormant:    {"tcp": "@closed", "interval": "1000000h"},
	alias:      {"alias_service": aliasTarget},
}

// The definitions return their keys as a file spells them.

type checkDefinition struct {
	kind    string
	status  string // the initial status; may be empty
	version int    // changes the name
	reaps   bool   // sets deregister_critical_service_after

	id, service string // only for a check that is defined outside of a service
}

func (c checkDefinition) keys() object {
	keys := object{"name": fmt.Sprint("check v", c.version), "notes": c.kind, "status": c.status, "id": c.id, "service_id": c.service}
	maps.Copy(keys, checkKinds[c.kind])
	if c.reaps {
		keys["deregister_critical_service_after"] = "@timer"
	}
	maps.DeleteFunc(keys, func(_ string, value any) bool { return value == "" })
	return keys
}

type serviceDefinition struct {
	id      string // a name from historyNames, and a digit
	version int    // changes the tags
	checks  []checkDefinition
}

func (s serviceDefinition) name() string { return s.id[:len(s.id)-1] }

// checkID returns the ID that agents give a check of the service.
func (s serviceDefinition) checkID(i int) string {
	if len(s.checks) == 1 {
		return "service:" + s.id
	}
	return fmt.Sprintf("service:%s:%d", s.id, i+1)
}

func (s serviceDefinition) keys() object {
	port := 8000 + int(s.id[len(s.id)-1]-'0') // tells the instances apart in DNS
	return object{"id": s.id, "name": s.name(), "port": port, "tags": []any{fmt.Sprint("v", s.version)}, "checks": keysOfEach(s.checks)}
}

// fileDefinition is the content of the client's configuration file.
type fileDefinition struct {
	services []serviceDefinition
	checks   []checkDefinition
}

func (f fileDefinition) text() string {
	return request{body: object{"services": keysOfEach(f.services), "checks": keysOfEach(f.checks)}}.text()
}

func keysOfEach[T interface{ keys() object }](definitions []T) []any {
	list := []any{}
	for _, d := range definitions {
		list = append(list, d.keys())
	}
	return list
}

// newCheck returns a definition for a check ID. All definitions for one ID have the same protocol: after a change of the protocol,
// Consul 1.7 runs both checks.
func (a *author) newCheck(id string, mayBeAlias bool) checkDefinition {
	if a.kinds[id] == nil {
		ttl, http, tcp := []string{longTTL}, []string{webPage}, []string{dormant, dormant, openPort, closedPort}
		a.kinds[id] = pick(a.dice, ttl, ttl, ttl, ttl, http, tcp, tcp)
		if mayBeAlias && a.oneIn(3) {
			a.kinds[id] = []string{alias}
		}
	}
	return checkDefinition{kind: pick(a.dice, a.kinds[id]...), status: a.initialStatus()}
}

func (a *author) initialStatus() string {
	return pick(a.dice, "", "", "", passing, passing, passing, passing, warning, critical)
}

func (a *author) newService(id string) serviceDefinition {
	s := serviceDefinition{id: id, checks: make([]checkDefinition, pick(a.dice, 0, 1, 1, 1, 2, 2))}
	for i := range s.checks {
		s.checks[i] = a.newCheck(s.checkID(i), a.usesAliases && id != aliasTarget)
	}
	return s
}

// changedCheck returns a check with another name or initial status, and perhaps another target.
func (a *author) changedCheck(id string, c checkDefinition) checkDefinition {
	c.kind = pick(a.dice, a.kinds[id]...)
	if a.oneIn(2) {
		c.version = a.nextSerial()
	} else {
		c.status = a.initialStatus()
	}
	return c
}

// changedService returns a service with other tags, with one changed check, or with new checks.
func (a *author) changedService(s serviceDefinition) serviceDefinition {
	switch {
	case a.oneIn(4):
		s.version = a.nextSerial()
	case len(s.checks) == 0 || a.oneIn(4):
		s.checks = a.newService(s.id).checks
	default:
		i := a.IntN(len(s.checks))
		s.checks = slices.Clone(s.checks)
		s.checks[i] = a.changedCheck(s.checkID(i), s.checks[i])
	}
	return s
}

// registration returns the body that registers a definition through the API.
func registration(keys object) object {
	body := spelledForAPI(keys).(object)
	body["ID"] = keys["id"]
	delete(body, "CheckID")
	return body
}
