package random_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// This file makes random requests that change keys, sessions and the catalog. They look at the state, so that most of them name
// what exists, with the index or the session that it has.

// change returns a request of any kind.
func (s *store) change() request {
	if len(s.state.Nodes) == 0 {
		return s.register()
	}
	return pick(s.dice,
		s.setKey, s.setKey, s.setKeyIf, s.acquire, s.acquire, s.release, s.deleteKey,
		s.createSession, s.createSession, s.endSession,
		s.register, s.register, s.register, s.deregister,
		s.transaction, s.transaction, s.transaction, s.transaction, s.transaction, s.transaction,
	)()
}

// root is the beginning of all keys. Each round has its own, because the delay of a lock outlives its key.
func (s *store) root() string { return fmt.Sprintf("r%d/", s.round) }

func (s *store) key() string    { return s.root() + pick(s.dice, "a", "a/1", "a/2", "ab", "b/1", "B/1") }
func (s *store) prefix() string { return s.root() + pick(s.dice, "", "a", "a/", "b/", "c") }
func (s *store) value() string  { return pick(s.dice, "", "x", "x", "y") }
func (s *store) flags() uint64  { return pick[uint64](s.dice, 0, 0, 7, 1<<64-1) }

// existing returns one of the names in objects most of the time, and other otherwise.
func (s *store) existing(objects object, other string) string {
	if s.oneIn(6) {
		return other
	}
	return cmp.Or(pickName(s.dice, objects), other)
}

func (s *store) oldKey() string  { return s.existing(s.state.Keys, s.key()) }
func (s *store) oldNode() string { return s.existing(s.state.Nodes, pick(s.dice, nodeNames...)) }
func (s *store) session() string { return s.existing(s.state.Sessions, fixedID(0)) }

// oldOnNode returns a service or a check, which is likely to exist.
func (s *store) oldOnNode(objects object, ids []string) (node, id string) {
	node, id, _ = strings.Cut(s.existing(objects, s.oldNode()+"/"+pick(s.dice, ids...)), "/")
	return node, id
}

// lockedKey returns a key and a session, which is likely to hold it.
func (s *store) lockedKey() (key, session string) {
	locked := object{}
	for key, e := range s.state.Keys {
		if field(e, "Session") != "" {
			locked[key] = e
		}
	}
	key = s.existing(locked, s.key())
	if s.oneIn(6) || locked[key] == nil {
		return key, s.session()
	}
	return key, field(locked[key], "Session")
}

// index returns the condition for a change of an object, which is nil if it does not exist. Most conditions hold.
func (s *store) index(of any) any {
	switch {
	case s.oneIn(6):
		return pick(s.dice, 0, 1)
	case of == nil:
		return 0
	}
	return field(of, pick(s.dice, "ModifyIndex", "ModifyIndex", "ModifyIndex", "CreateIndex"))
}

func (s *store) putKey(key, condition string) request {
	return put(fmt.Sprintf("/v1/kv/%s?flags=%d%s", key, s.flags(), condition), s.value())
}

func (s *store) setKey() request { return s.putKey(s.key(), "").as("set key") }

func (s *store) setKeyIf() request {
	key := s.oldKey()
	return s.putKey(key, fmt.Sprint("&cas=", s.index(s.state.Keys[key]))).as("set key with cas")
}

func (s *store) acquire() request {
	if len(s.state.Sessions) == 0 {
		return s.createSession()
	}
	return s.putKey(s.key(), "&acquire="+s.session()).as("acquire")
}

func (s *store) release() request {
	key, session := s.lockedKey()
	return s.putKey(key, "&release="+session).as("release")
}

func (s *store) deleteKey() request {
	key := s.oldKey()
	return pick(s.dice,
		del("/v1/kv/"+key).as("delete key"),
		del(fmt.Sprint("/v1/kv/", key, "?cas=", s.index(s.state.Keys[key]))).as("delete key with cas"),
		del("/v1/kv/"+s.prefix()+"?recurse").as("delete keys"),
	)
}

func (s *store) createSession() request {
	node, id := s.oldOnNode(s.state.Checks, checkIDs)
	// No time passes in a round: a delay is over at once, or not at all.
	body := object{"Node": node, "NodeChecks": []string{}, "LockDelay": pick(s.dice, "0s", "0s", "0s", "60s"), "Behavior": pick(s.dice, "release", "delete")}
	switch {
	case s.oneIn(3):
	case field(s.state.Checks[node+"/"+id], "ServiceID") != "":
		body["ServiceChecks"] = []object{{"ID": id}}
	default:
		body["NodeChecks"] = []string{id}
	}
	if s.oneIn(3) {
		body["Name"], body["TTL"] = "job", "1h"
	}
	return put("/v1/session/create", body).as("create session")
}

func (s *store) endSession() request {
	id := s.session()
	s.noteMissing(s.state.Sessions[id])
	return put("/v1/session/destroy/"+id, nil).as("destroy session")
}

// noteMissing notes the fact that the target of a request does not exist, if it is nil.
func (s *store) noteMissing(target any) {
	if target == nil {
		s.fact("missing")
	}
}

// node returns a node. meta is the name of the field for its metadata.
func (s *store) node(name, meta string) object {
	n := object{"Node": name, "Address": pick(s.dice, "192.0.2.1", "192.0.2.1", "192.0.2.1", "192.0.2.2")}
	switch s.IntN(12) {
	case 0:
		n["ID"] = fixedID(1 + s.IntN(len(nodeNames))) // it may be that of another node, which then gets this name
	case 1, 2, 3, 4:
		n["ID"] = fixedID(1 + slices.Index(nodeNames, name))
	}
	if s.oneIn(4) {
		n[meta] = object{"rack": pick(s.dice, "1", "2")}
	}
	if s.oneIn(6) {
		n["TaggedAddresses"] = object{"wan": "198.51.100.1"}
	}
	return n
}

func (s *store) service(id string) object {
	v := object{"ID": id, "Service": serviceNames[slices.Index(serviceIDs, id)], "Port": pick(s.dice, 80, 80, 81)}
	if s.oneIn(5) {
		v["Service"] = pick(s.dice, serviceNames...)
	}
	if s.oneIn(3) {
		v["Tags"] = some(s.dice, "blue", "v1")
	}
	if s.oneIn(5) {
		v["Meta"], v["Address"] = object{"version": pick(s.dice, "1", "2")}, "192.0.2.9"
	}
	if s.oneIn(5) {
		v["Weights"], v["EnableTagOverride"] = object{"Passing": 1 + s.IntN(3), "Warning": s.IntN(2)}, s.oneIn(2)
	}
	return v
}

func (s *store) check(node, id string) object {
	c := object{"Node": node, "CheckID": id, "Name": "check " + id, "Status": pick(s.dice, statuses...)}
	if on, service := s.oldOnNode(s.state.Services, serviceIDs); on == node && !s.oneIn(4) {
		c["ServiceID"] = service
	}
	if s.oneIn(4) {
		c["Output"], c["Notes"] = s.value(), s.value()
	}
	return c
}

func (s *store) register() request {
	name := pick(s.dice, nodeNames...)
	body := s.node(name, "NodeMeta")
	if s.oneIn(3) {
		body["SkipNodeUpdate"] = true
	}
	var checks []object
	for _, id := range some(s.dice, checkIDs...) {
		checks = append(checks, s.check(name, id))
	}
	if !s.oneIn(3) {
		id := pick(s.dice, serviceIDs...)
		if body["Service"] = s.service(id); len(checks) > 0 && s.oneIn(2) {
			checks[0]["ServiceID"] = id
		}
	}
	s.noteOwner("Node", body, nil)
	if service, ok := body["Service"].(object); ok {
		s.noteOwner("Service", service, s.state.Services[name+"/"+field(service, "ID")])
	}
	for _, c := range checks {
		s.noteOwner("Check", c, s.state.Checks[name+"/"+field(c, "CheckID")])
	}
	if body["Service"] == nil && len(checks) == 0 {
		s.fact("only a node")
	}
	if len(checks) == 1 {
		body["Check"] = checks[0]
	} else if len(checks) > 1 {
		body["Checks"] = checks
	}
	return put("/v1/catalog/register", body).as("register")
}

func (s *store) deregister() request {
	switch s.IntN(3) {
	case 0:
		node, id := s.oldOnNode(s.state.Services, serviceIDs)
		s.noteMissing(s.state.Services[node+"/"+id])
		return put("/v1/catalog/deregister", object{"Node": node, "ServiceID": id}).as("deregister service")
	case 1:
		node, id := s.oldOnNode(s.state.Checks, checkIDs)
		s.noteMissing(s.state.Checks[node+"/"+id])
		return put("/v1/catalog/deregister", object{"Node": node, "CheckID": id}).as("deregister check")
	}
	return put("/v1/catalog/deregister", object{"Node": s.oldNode()}).as("deregister node")
}

// transaction returns a transaction. One with a single operation has the kind of that.
func (s *store) transaction() request {
	var ops []object
	var kind string
	for n := pick(s.dice, 1, 1, 1, 2, 2, 3, 4); len(ops) < n; {
		subject := pick(s.dice, "KV", "KV", "KV", "Node", "Service", "Check")
		op := s.operation(subject)
		if op["Verb"] == "get-or-empty" && n > 1 && s.pair.release.Before("1.14") {
			continue // Consul would refuse the other operations with it
		}
		ops, kind = append(ops, object{subject: op}), fmt.Sprint("txn ", subject, " ", op["Verb"])
		if subject == "Node" && op["Verb"] == "cas" && strings.Contains(s.facts, idOfAnotherNode) {
			break // it may succeed in one program only (whyNodeCAS), and later operations would meet different states
		}
	}
	if len(ops) > 1 {
		kind = "txn of several"
	}
	return put("/v1/txn", ops).as(kind)
}

func (s *store) operation(subject string) object {
	if subject == "KV" {
		return s.keyOperation()
	}
	verb := pick(s.dice, "get", "set", "cas", "delete", "delete-cas")
	op := object{"Verb": verb}
	var target object
	var old any
	switch subject {
	case "Node":
		name := s.oldNode()
		target, old = s.node(name, "Meta"), s.state.Nodes[name]
	case "Service":
		node, id := s.oldOnNode(s.state.Services, serviceIDs)
		op["Node"], target, old = node, s.service(id), s.state.Services[node+"/"+id]
	case "Check":
		node, id := s.oldOnNode(s.state.Checks, checkIDs)
		target, old = s.check(node, id), s.state.Checks[node+"/"+id]
	}
	if fields, ok := old.(object); ok && strings.HasPrefix(verb, "delete") { // as a client does that has read it
		target["Service"], target["ServiceID"] = fields["Service"], fields["ServiceID"]
		maps.DeleteFunc(target, func(_ string, v any) bool { return v == nil })
	} else if old == nil && strings.HasPrefix(verb, "delete") {
		s.fact("missing")
	}
	if id := field(target, "ServiceID"); id != "" { // Consul looks for the right by this name
		service := s.state.Services[field(target, "Node")+"/"+id]
		s.noteMissing(service)
		target["ServiceName"] = field(service, "Service")
	}
	if verb != "get" {
		s.noteOwner(subject, target, old)
	}
	if strings.HasSuffix(verb, "cas") {
		target["ModifyIndex"] = s.index(old)
	}
	op[subject] = target
	return op
}

const idOfAnotherNode = "ID of another node"

// noteOwner notes the fact that an object replaces one that belongs to something else, or a check of the same service. old may be nil.
func (s *store) noteOwner(subject string, target object, old any) {
	owner := map[string]string{"Service": "Service", "Check": "ServiceID"}[subject]
	if old != nil && field(old, owner) != field(target, owner) {
		s.fact("replaces another's")
	} else if old != nil && subject == "Check" && field(old, owner) != "" {
		s.fact("known check of a service")
	}
	for name, node := range s.state.Nodes {
		if id := field(target, "ID"); subject == "Node" && id != "" && id == field(node, "ID") && name != target["Node"] {
			s.fact(idOfAnotherNode)
		}
	}
}

func (s *store) keyOperation() object {
	verb := pick(s.dice, "set", "cas", "lock", "unlock", "get", "get-or-empty", "get-tree",
		"check-index", "check-session", "check-not-exists", "delete", "delete-tree", "delete-cas")
	op := object{"Verb": verb, "Key": s.oldKey(), "Value": []byte(s.value()), "Flags": s.flags()}
	switch verb {
	case "set", "check-not-exists":
		op["Key"] = s.key()
	case "lock", "get-or-empty":
		op["Key"], op["Session"] = s.key(), s.session()
	case "unlock", "check-session":
		op["Key"], op["Session"] = s.lockedKey()
	case "get-tree", "delete-tree":
		op["Key"] = s.prefix()
	case "cas", "check-index", "delete-cas":
		op["Index"] = s.index(s.state.Keys[field(op, "Key")])
	}
	if holder := field(s.state.Keys[field(op, "Key")], "Session"); verb == "lock" && holder != "" && holder != op["Session"] {
		s.fact("lock of another session")
	}
	return op
}
