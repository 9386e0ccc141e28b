package fsm_test

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"lictor/agent/server/fsm"
	"lictor/rpc/wire"
)

// nilOrEmpty is a field that can be nil, in two objects that differ in nothing else.
type nilOrEmpty struct {
	path               string
	withNil, withEmpty fields
}

// nilableFields returns the lists, maps and pointers of a struct, at any depth.
func nilableFields(typ reflect.Type) (all []nilOrEmpty) {
	for _, f := range reflect.VisibleFields(typ) {
		inner, wrap := f.Type, func(v fields) fields { return fields{f.Name: v} }
		switch f.Type.Kind() {
		case reflect.Slice:
			all = append(all, nilOrEmpty{f.Name, fields{f.Name: nil}, fields{f.Name: []any{}}})
			inner, wrap = f.Type.Elem(), func(v fields) fields { return fields{f.Name: []any{v}} }
		case reflect.Map:
			all = append(all, nilOrEmpty{f.Name, fields{f.Name: nil}, wrap(fields{})})
		case reflect.Pointer:
			all = append(all, nilOrEmpty{f.Name, fields{f.Name: nil}, wrap(fields{})})
			inner = f.Type.Elem()
		}
		if inner.Kind() == reflect.Struct && !f.Anonymous {
			for _, c := range nilableFields(inner) {
				all = append(all, nilOrEmpty{f.Name + "." + c.path, wrap(c.withNil), wrap(c.withEmpty)})
			}
		}
	}
	return all
}

// emptyIsNil has the fields in which an empty value is no change.
var emptyIsNil = []string{
	"Node.Locality", "Service.Locality", // are never compared
	"Service.Weights", // gets a default
	// Consul sends these structs for each service.
	"Service.Proxy", "Service.Connect", "Service.Proxy.TransparentProxy", "Service.Proxy.AccessLogs",
	// Only some releases of Consul send these.
	"Service.Ports", "Service.Proxy.LocalServicePorts", "Service.AI",
}

// catalogWrite returns an entry that writes the node n, its service s or its check c. kind is "Node", "Service" or "Check".
func catalogWrite(typ fsm.MessageType, kind string, extra fields) fields {
	object := fields{"Node": "n", "Address": "10.0.0.1", "CheckID": "c"}
	if kind == "Service" {
		object = fields{"ID": "s", "Service": "s"}
	}
	maps.Copy(object, extra)
	switch {
	case typ == fsm.Txn:
		op := fields{"Verb": "set", "Node": "n"}
		op[kind] = object
		return fields{"Ops": []any{fields{kind: op}}}
	case kind == "Node":
		object["NodeMeta"] = object["Meta"]
		return object
	}
	return fields{"Node": "n", "SkipNodeUpdate": true, kind: object}
}

func modifyIndexOf(f *fsm.FSM, kind string) uint64 {
	name := map[string]string{"Node": "node n", "Service": "service s on n", "Check": "check c on n"}[kind]
	return objects(f)[name].(interface{ Indexes() *wire.RaftIndex }).Indexes().ModifyIndex
}

// For Consul's servers, an empty list or map in place of none is a change. A server that has restored a snapshot agrees.
func TestEmptyIsNotNil(t *testing.T) {
	t.Parallel()
	f, idx := ofRelease(t, "2.1.0"), uint64(10)
	applyRaw(t, f, idx, byte(fsm.Register), catalogWrite(fsm.Register, "Node", nil))
	header := func(values any) fields { return fields{"Definition": fields{"Header": fields{"Accept": values}}} }
	for kind, cases := range map[string][]nilOrEmpty{
		"Node":    nilableFields(reflect.TypeFor[wire.Node]()),
		"Service": nilableFields(reflect.TypeFor[wire.NodeService]()),
		"Check": append(nilableFields(reflect.TypeFor[wire.HealthCheck]()),
			nilOrEmpty{"ServiceName", nil, fields{"ServiceName": "web"}}, nilOrEmpty{"Definition.Header.Accept", header(nil), header([]any{})}),
	} {
		for _, c := range cases {
			for _, typ := range []fsm.MessageType{fsm.Register, fsm.Txn} {
				changes := func(object fields) bool {
					idx++
					applyRaw(t, f, idx, byte(typ), catalogWrite(typ, kind, object))
					return modifyIndexOf(f, kind) == idx
				}
				changes(c.withNil)
				toEmpty := changes(c.withEmpty)
				f = restored(t, f)
				again, toNil := changes(c.withEmpty), changes(c.withNil)
				if want := !slices.Contains(emptyIsNil, kind+"."+c.path); toEmpty != want || again || toNil != want {
					t.Errorf("%s.%s, entry type %d: a change to empty: %t, again after a restore: %t, to nil: %t", kind, c.path, typ, toEmpty, again, toNil)
				}
			}
		}
	}
}

// A server that saw no change in these writes would acknowledge a cas with the first index.
func TestChecksInTheLogOfAnOlderRelease(t *testing.T) {
	t.Parallel()
	for _, c := range append(nilableFields(reflect.TypeFor[wire.HealthCheck]()), nilOrEmpty{"ServiceName", nil, fields{"ServiceName": "web"}}) {
		f := newFSM(t)
		applyRaw(t, f, 1, byte(fsm.Register), catalogWrite(fsm.Register, "Check", c.withNil))
		applyRaw(t, f, 2, byte(fsm.Register), catalogWrite(fsm.Register, "Check", c.withEmpty))
		applyRaw(t, f, 3, byte(fsm.Txn), catalogWrite(fsm.Txn, "Check", c.withEmpty))
		if idx := modifyIndexOf(f, "Check"); idx != 1 {
			t.Errorf("%s: the check has the index %d", c.path, idx)
		}
	}
}

// A check of a node that names a service is among the checks of that name, although the service has no instance.
func TestCheckOfANodeWithAServiceName(t *testing.T) {
	t.Parallel()
	f := ofRelease(t, "2.1.0")
	for i, name := range []string{"web", "", "WEB"} {
		written := uint64(10 + i)
		applyRaw(t, f, written, byte(fsm.Register), catalogWrite(fsm.Register, "Check", fields{"ServiceName": name}))
		for _, f := range []*fsm.FSM{f, restored(t, f)} {
			if idx, checks := f.State().ServiceChecks(nil, "web", nil); idx != written || (len(checks) == 1) != strings.EqualFold(name, "web") {
				t.Errorf("with the name %q: %d checks at index %d", name, len(checks), idx)
			}
		}
	}
}
