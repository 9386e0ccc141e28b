package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file computes the draft of the mesh data (see consul_mesh.go): the likely effect of the log entries with which Consul
// changes config entries and intentions. Readers see the draft until the records of another server replace it.
//
// A draft lasts only if no server has Consul's records any more, as in a data directory that Lictor up to commit a1d8a85a has taken
// over. Such data depends on the rules below, so they stay as they are. Do not add more of Consul's validation.

const (
	serviceIntentions  = "service-intentions"
	namelessIntentions = serviceIntentions + "/" // see configKey and isNamelessIntentions
)

var errNoDestination = errors.New("an intention without a destination")

// configRequest is a change of a config entry.
type configRequest struct {
	kind, op string
	entry    object
}

// readConfigRequest reads a config entry from the log or a snapshot. blob holds two msgpack values: the kind, and then a request.
func readConfigRequest(blob []byte) (c configRequest, err error) {
	var m struct {
		Datacenter, Op string
		Entry          any
	}
	n, err := consulMsgpack.decode(blob, &c.kind)
	if err == nil {
		err = decodeConsul(blob[n:], &m)
	}
	if err != nil {
		return c, err
	}
	// The entry is usually a map. An entry of the kind proxy-defaults is encoded a second time, and arrives as a string or as
	// bytes.
	switch e := m.Entry.(type) {
	case object:
		c.entry = e
	case string:
		err = decodeConsul([]byte(e), &c.entry)
	case []byte:
		err = decodeConsul(e, &c.entry)
	}
	c.op = m.Op
	if err == nil && c.entry == nil {
		err = errors.New("a config entry without content")
	}
	return c, err
}

// configBlob encodes a config entry as readConfigRequest reads it.
func configBlob(kind string, entry object) (blob []byte, err error) {
	var content any = entry
	if kind == wire.ProxyDefaults {
		content, err = consulMsgpack.encode(nil, entry)
		if err != nil {
			return nil, err
		}
	}
	blob, err = consulMsgpack.encode(nil, kind)
	if err != nil {
		return nil, err
	}
	return consulMsgpack.encode(blob, object{"Datacenter": "", "Op": "", "Entry": content, "Token": ""})
}

func configEntryCommand(blob *[]byte) (command, error) {
	c, err := readConfigRequest(*blob)
	apply := func(w *state.Write, idx uint64) any { return changeConfig(w, idx, c.kind, c.op, c.entry) }
	return command{apply: apply, changesMesh: true}, err
}

func configKey(kind, name string) string { return kind + "/" + name }

// changeConfig writes or deletes a config entry. An operation whose name ends in "cas" returns false unless the ModifyIndex in
// entry is that of the stored config entry.
func changeConfig(w *state.Write, idx uint64, kind, op string, entry object) any {
	id := configKey(kind, state.Text(entry, "Name"))
	old, expectedIndex := w.ConsulObject(state.KindConfigEntry, id), state.Number(entry, "ModifyIndex")
	if strings.HasSuffix(op, "cas") && !matchesCAS(old, expectedIndex) {
		return false
	}
	if op == "delete-cas" && old == nil {
		return false
	}
	switch op {
	case "delete":
		w.DeleteConsulObject(idx, state.KindConfigEntry, id)
		return nil
	case "delete-cas":
		w.DeleteConsulObject(idx, state.KindConfigEntry, id)
		return true
	case "upsert", "upsert-cas", "upsert-with-status-cas":
	default:
		return fmt.Errorf("Invalid config entry operation '%s'", op)
	}
	if id == namelessIntentions {
		return errNoDestination
	}
	entry = withoutIndexes(entry)
	// Only "upsert-with-status-cas" may change the status of an existing entry. The other operations keep the stored status.
	if status, ok := entry["Status"]; ok && status != nil && old != nil && op != "upsert-with-status-cas" {
		entry["Status"] = old.Body.(object)["Status"]
	}
	if err := checkRoutes(w, kind, entry); err != nil {
		return err
	}
	w.PutConsulObject(idx, state.KindConfigEntry, id, entry)
	return true
}

// protocol returns the protocol of a service: that of its service-defaults, or else that of the global proxy-defaults, or else
// tcp.
func protocol(w *state.Write, service string) string {
	for _, id := range [...]string{configKey("service-defaults", service), configKey(wire.ProxyDefaults, "global")} {
		stored := w.ConsulObject(state.KindConfigEntry, id)
		if stored == nil {
			continue
		}
		entry := stored.Body.(object)
		if p := state.Text(entry, "Protocol"); p != "" {
			return strings.ToLower(p)
		}
		if c, ok := entry["Config"].(object); ok && state.Text(c, "protocol") != "" {
			return strings.ToLower(state.Text(c, "protocol"))
		}
	}
	return "tcp"
}

// checkRoutes refuses a service-router or a service-splitter whose service has the protocol tcp, or that sends requests to
// services of another protocol, as Consul does. It accepts all other kinds.
func checkRoutes(w *state.Write, kind string, entry object) error {
	// listField is the field of the entry that lists the targets. In a route, the target is nested in the field targetField.
	var listField, targetField string
	switch kind {
	case "service-router":
		listField, targetField = "Routes", "Destination"
	case "service-splitter":
		listField = "Splits"
	default:
		return nil
	}
	name := state.Text(entry, "Name")
	ownProtocol := protocol(w, name)
	if ownProtocol == "tcp" {
		return fmt.Errorf("discovery chain %q uses a protocol %q that does not permit advanced routing or splitting behavior", name, ownProtocol)
	}
	targets, _ := entry[listField].([]any)
	for _, t := range targets {
		target, _ := t.(object)
		if targetField != "" {
			target, _ = target[targetField].(object)
		}
		if targetService := cmp.Or(state.Text(target, "Service"), name); protocol(w, targetService) != ownProtocol {
			return fmt.Errorf("discovery chain %q uses inconsistent protocols; service %q has %q which is not %q",
				name, targetService, protocol(w, targetService), ownProtocol)
		}
	}
	return nil
}

type intentionRequest struct {
	Op        string
	Intention object // set by Consul before 1.9; later releases set Mutation
	Mutation  *struct {
		ID                  string
		Source, Destination object
		Value               object
	}
}

func intentionCommand(m *intentionRequest) (command, error) {
	if m.Op == "delete-all" {
		return command{apply: dropOldIntentions}, nil
	}
	return command{apply: func(w *state.Write, idx uint64) any { return changeIntention(w, idx, m) }, changesMesh: true}, nil
}

// dropOldIntentions deletes the intentions of the form from before Consul 1.9, and records that config entries have replaced
// them. Every later cluster has this entry, and Consul cannot refuse it, so it does not create a draft.
func dropOldIntentions(w *state.Write, idx uint64) any {
	for _, k := range slices.Collect(w.ConsulObjects(state.KindIntention)) {
		w.DeleteConsulObject(idx, k.Kind, k.Key)
	}
	w.PutConsulObject(idx, state.KindMetadata, "intention-format", object{"Key": "intention-format", "Value": "config-entry"})
	return nil
}

// findIntention returns the services of the intention with this ID, or two empty strings.
func findIntention(w *state.Write, id string) (source, destination string) {
	for stored := range w.ConsulObjects(state.KindConfigEntry) {
		kind, name, _ := strings.Cut(stored.Key, "/")
		sources, _ := stored.Body.(object)["Sources"].([]any)
		for _, s := range sources {
			if fields, _ := s.(object); kind == serviceIntentions && state.Text(fields, "LegacyID") == id {
				return state.Text(fields, "Name"), name
			}
		}
	}
	return "", ""
}

// changeIntention changes one source in the config entry that holds the intentions of a service. The hash of the config
// entry is not updated: only Consul computes and compares it.
func changeIntention(w *state.Write, idx uint64, m *intentionRequest) any {
	if m.Mutation == nil && m.Intention != nil {
		return changeOldIntention(w, idx, m.Op, m.Intention)
	}
	if m.Mutation == nil {
		return errors.New("an intention without a change")
	}
	source, destination := state.Text(m.Mutation.Source, "Name"), state.Text(m.Mutation.Destination, "Name")
	if m.Mutation.ID != "" && destination == "" {
		source, destination = findIntention(w, m.Mutation.ID)
	}
	if destination == "" {
		return errNoDestination
	}
	id := configKey(serviceIntentions, destination)
	old := w.ConsulObject(state.KindConfigEntry, id)
	entry := object{"Kind": serviceIntentions, "Name": destination, "Meta": nil, "JWT": nil, "Hash": uint64(0)}
	if old != nil {
		entry = maps.Clone(old.Body.(object))
	}
	sources, _ := entry["Sources"].([]any)
	// sourceIndex is -1 if the source is new.
	sourceIndex := slices.IndexFunc(sources, func(s any) bool { o, _ := s.(object); return state.Text(o, "Name") == source })
	sources = slices.Clone(sources)
	switch m.Op {
	case "delete":
		if sourceIndex < 0 {
			return nil
		}
		sources = slices.Delete(sources, sourceIndex, sourceIndex+1)
		if len(sources) == 0 {
			w.DeleteConsulObject(idx, state.KindConfigEntry, id)
			return nil
		}
	case "create", "update", "upsert":
		if m.Mutation.Value == nil {
			return errors.New("an intention without a value")
		}
		value := maps.Clone(m.Mutation.Value)
		value["Precedence"] = precedence(state.Text(value, "Name"), destination)
		value["Type"] = cmp.Or(state.Text(value, "Type"), "consul")
		if sourceIndex < 0 {
			sources = append(sources, value)
		} else {
			sources[sourceIndex] = value
		}
	default:
		return fmt.Errorf("Invalid intention operation '%s'", m.Op)
	}
	// The sources are stored with the highest precedence first.
	precedenceOf := func(source any) uint64 {
		fields, _ := source.(object)
		return state.Number(fields, "Precedence")
	}
	slices.SortStableFunc(sources, func(a, b any) int { return cmp.Compare(precedenceOf(b), precedenceOf(a)) })
	entry["Sources"] = sources
	w.PutConsulObject(idx, state.KindConfigEntry, id, entry)
	return nil
}

// changeOldIntention changes an intention in the form of Consul before 1.9, where each intention is an object of its own.
func changeOldIntention(w *state.Write, idx uint64, op string, o object) any {
	id := state.Text(o, "ID")
	switch op {
	case "delete":
		w.DeleteConsulObject(idx, state.KindIntention, id)
		return nil
	case "create", "update":
	default:
		return fmt.Errorf("Invalid intention operation '%s'", op)
	}
	if o == nil {
		return errors.New("an intention without content")
	}
	endpoints := func(o object) string {
		return wire.Fold(state.Text(o, "SourceName") + "\x00" + state.Text(o, "DestinationName"))
	}
	for other := range w.ConsulObjects(state.KindIntention) {
		if other.Key != id && endpoints(other.Body.(object)) == endpoints(o) {
			return fmt.Errorf("duplicate intention found: %s", other.Key)
		}
	}
	o = withoutIndexes(o)
	if old := w.ConsulObject(state.KindIntention, id); old != nil {
		o["CreatedAt"] = old.Body.(object)["CreatedAt"]
	}
	if o["Meta"] == nil {
		o["Meta"] = object{}
	}
	w.PutConsulObject(idx, state.KindIntention, id, o)
	return nil
}

// hasOldIntentions reports whether m is a transaction with which Consul before 1.9 replicates the intentions of the
// primary datacenter. wire.TxnOp has no field for intentions, so the operations of such a transaction decode as empty.
func hasOldIntentions(m *wire.TxnRequest) bool {
	return len(m.Ops) > 0 && m.Ops[0] != nil && *m.Ops[0] == wire.TxnOp{}
}

// oldIntentionsCommand returns the command of a transaction for which hasOldIntentions is true.
func oldIntentionsCommand(body []byte) (command, error) {
	var m struct {
		Ops []struct{ Intention intentionRequest }
	}
	if err := decodeConsul(body, &m); err != nil {
		return command{}, err
	}
	return command{changesMesh: true, txn: func(s *state.Store, idx uint64) any {
		w := s.Begin()
		defer w.Abort()
		for i, op := range m.Ops {
			result := changeOldIntention(w, idx, op.Intention.Op, op.Intention.Intention)
			if err, failed := result.(error); failed {
				return &wire.TxnResponse{Errors: []*wire.TxnError{{OpIndex: i, What: err.Error()}}}
			}
		}
		w.Commit()
		return &wire.TxnResponse{}
	}}, nil
}

// precedence returns the rank of an intention. If several intentions match, the one with the highest rank applies.
func precedence(source, destination string) uint64 {
	switch {
	case source != "*" && destination != "*":
		return 9
	case destination != "*":
		return 8
	case source != "*":
		return 6
	}
	return 5
}
