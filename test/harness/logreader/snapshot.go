package logreader

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// snapshot is what has been read of a state.
type snapshot struct {
	LastIndex uint64

	nodes   map[string]bool   // and their services, in lower case
	newest  map[string]uint64 // the largest ModifyIndex of each table
	indexes map[string]uint64 // the index records
	needed  []string          // index records that cannot be computed from the objects
	late    bool              // there was system metadata
	last    bool              // there was a chunking state, which ends a snapshot
}

func (r Reader) snapshot(b []byte) (*snapshot, error) {
	d := r.decoder(b)
	var head struct{ LastIndex uint64 }
	if err := d.read(&head); err != nil {
		return nil, err
	}
	s := &snapshot{LastIndex: head.LastIndex, nodes: map[string]bool{}, newest: map[string]uint64{}, indexes: map[string]uint64{}}
	var all findings
	for n := 1; len(d.b) > 0; n++ {
		where, number := fmt.Sprintf("record %d", n), d.b[0]
		f, ok := records[number]
		if !ok {
			all.add(where, fmt.Errorf("unknown type %d", number))
			return nil, all.err()
		}
		d.b = d.b[1:]
		v, err := f.read(d)
		all.add(where, each(f.name, errors.Join(append(d.found, err)...)))
		if err != nil {
			return nil, all.err() // where the next record begins is not known
		}
		d.found = nil
		all.add(where, each(f.name, s.add(number, v)))
	}
	if !s.last {
		all.add("end", errors.New("the record ChunkingState is missing"))
	}
	all.add("end", s.checkIndexes())
	return s, all.err()
}

// tables are the names of the index records of those record types that have one.
var tables = map[byte]string{
	2: "kvs", 3: "sessions", 5: "tombstones", 7: "prepared-queries", 17: "acl-tokens", 19: "acl-policies", 23: "acl-roles",
	25: "acl-binding-rules", 27: "acl-auth-methods", 30: "federation-states", 31: "system-metadata",
}

// add checks a record against those before it.
func (s *snapshot) add(number byte, v any) error {
	if o, ok := v.(interface{ changed() indexes }); ok {
		i := o.changed()
		if number == 5 {
			i.CreateIndex = i.ModifyIndex // tombstones have none
		}
		if err := s.within(i); err != nil {
			return each(nameOf(v), err)
		}
		if table := tables[number]; table != "" {
			s.newest[table] = max(s.newest[table], i.ModifyIndex)
		}
	}
	assignsVirtualIPs := number == 0 || number == 22
	if s.late && assignsVirtualIPs {
		return errors.New("comes after system metadata: a restore would give out virtual IPs anew")
	}
	switch v := v.(type) {
	case *register:
		return s.register(v)
	case *caRoot:
		s.needed = append(s.needed, "connect-ca-roots")
	case *caProviderState:
		s.needed = append(s.needed, "connect-ca-builtin", "connect-ca-builtin-serial")
	case *federationRequest:
		if v.Op != "upsert" {
			return fmt.Errorf("Op: %q", v.Op)
		}
	case *metadata:
		s.late = true
		return checkMetadata(*v)
	case *indexRecord:
		s.indexes[v.Key] = v.Value
	case *dirEntry:
		isTombstone := number == 5
		hasData := v.CreateIndex != 0 || v.Flags != 0 || v.LockIndex != 0 || v.Session != "" || v.Value != nil
		if isTombstone && hasData {
			return fmt.Errorf("%s: has more than Key and ModifyIndex", v.Key)
		}
	case *chunkingState:
		s.last = true
	}
	return nil
}

// within checks that an object was made, and changed after that, before the snapshot.
func (s *snapshot) within(i indexes) error {
	if i.CreateIndex == 0 || i.CreateIndex > i.ModifyIndex || i.ModifyIndex > s.LastIndex {
		return fmt.Errorf("CreateIndex %d, ModifyIndex %d, and the last index is %d", i.CreateIndex, i.ModifyIndex, s.LastIndex)
	}
	return nil
}

// nameOf returns what the object in a record is called.
func nameOf(v any) string {
	object := reflect.ValueOf(v).Elem()
	for _, field := range []string{"Key", "Node", "Name", "AccessorID", "ID"} {
		if f := object.FieldByName(field); f.IsValid() && f.Kind() == reflect.String && f.String() != "" {
			return f.String()
		}
	}
	return "?"
}

// register checks that a node comes before its services and these before their checks: a restore is fatal otherwise.
func (s *snapshot) register(r *register) error {
	name := func(parts ...string) string {
		return strings.ToLower(strings.Join(append([]string{r.PeerName, r.Node}, parts...), "\x00"))
	}
	known := s.nodes[name()]
	hasBoth := r.Service != nil && r.Check != nil
	if r.Checks != nil || hasBoth {
		return fmt.Errorf("Checks: a record has one service, or one check")
	}
	if r.Service == nil && r.Check == nil {
		if known {
			return fmt.Errorf("Node: %s is there twice", r.Node)
		}
		s.nodes[name()] = true
		return nil
	}
	if !known {
		return fmt.Errorf("Node: %s has not come yet", r.Node)
	}
	var i indexes
	table := "peer.~:services"
	if r.Service != nil {
		i = r.Service.indexes
		s.nodes[name(r.Service.ID)] = true
		if w := r.Service.Weights; w == nil || w.Passing < 1 {
			return fmt.Errorf("Service.Weights: a stored service has some")
		}
	} else {
		i, table = r.Check.indexes, "peer.~:checks"
		if id := r.Check.ServiceID; id != "" && !s.nodes[name(id)] {
			return fmt.Errorf("Check.ServiceID: %s has not come yet", id)
		}
		if r.Check.Status == "" {
			return fmt.Errorf("Check.Status: is empty")
		}
	}
	if err := s.within(i); err != nil {
		return each(nameOf(r), err)
	}
	if r.PeerName == "" {
		s.newest[table] = max(s.newest[table], i.ModifyIndex)
	}
	return nil
}

// checkIndexes checks that no index record is lower than the last change of what it stands for: a client that waits
// would miss that change.
func (s *snapshot) checkIndexes() error {
	var errs []error
	for _, key := range s.needed {
		if s.indexes[key] == 0 {
			errs = append(errs, fmt.Errorf("the index record %s is missing", key))
		}
	}
	for _, table := range slices.Sorted(maps.Keys(s.newest)) {
		newest := s.newest[table]
		if i, ok := s.indexes[table]; ok && i < newest {
			errs = append(errs, fmt.Errorf("index record %s: %d, and an object has changed at %d", table, i, newest))
		}
	}
	return errors.Join(errs...)
}

func (i indexes) changed() indexes { return i }
