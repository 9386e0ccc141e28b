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

// configRequest is a change of a config entry.
type configRequest struct {
	kind, op string
	entry    object
}

// readConfigRequest reads a config entry from the log or a snapshot: a string that holds the kind and then a
// request.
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
	switch e := m.Entry.(type) {
	case object:
		c.entry = e
	case string:
		err = decodeConsul([]byte(e), &c.entry)
	case []byte:
		err = decodeConsul(e, &c.entry)
	}
	if c.op = m.Op; err == nil && c.entry == nil {
		err = errors.New("a config entry without content")
	}
	return c, err
}

// configBlob encodes a config entry as readConfigRequest reads it.
func configBlob(kind string, entry object) (blob []byte, err error) {
	var content any = entry
	if kind == wire.ProxyDefaults {
		if content, err = consulMsgpack.encode(nil, entry); err != nil {
			return nil, err
		}
	}
	if blob, err = consulMsgpack.encode(nil, kind); err != nil {
		return nil, err
	}
	return consulMsgpack.encode(blob, object{"Datacenter": "", "Op": "", "Entry": content, "Token": ""})
}

func configEntryCommand(blob *[]byte) (command, error) {
	c, err := readConfigRequest(*blob)
	return command{apply: func(w *state.Write, idx uint64) any { return changeConfig(w, idx, c.kind, c.op, c.entry) }}, err
}

func configKey(kind, name string) string { return kind + "/" + name }

func changeConfig(w *state.Write, idx uint64, kind, op string, entry object) any {
	id := configKey(kind, state.Text(entry, "Name"))
	old, want := w.ConsulObject(state.KindConfigEntry, id), state.Number(entry, "ModifyIndex")
	if strings.HasSuffix(op, "cas") && (!fresh(old, want) || op == "delete-cas" && old == nil) {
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
	entry = withoutIndexes(entry)
	if status, ok := entry["Status"]; ok && status != nil && old != nil && op != "upsert-with-status-cas" {
		entry["Status"] = old.Body.(object)["Status"]
	}
	if err := checkRoutes(w, kind, entry); err != nil {
		return err
	}
	w.PutConsulObject(idx, state.KindConfigEntry, id, entry)
	return true
}

// protocol returns the protocol that config entries give a service.
func protocol(w *state.Write, service string) string {
	for _, id := range [...]string{configKey("service-defaults", service), configKey(wire.ProxyDefaults, "global")} {
		k := w.ConsulObject(state.KindConfigEntry, id)
		if k == nil {
			continue
		}
		entry := k.Body.(object)
		if p := state.Text(entry, "Protocol"); p != "" {
			return strings.ToLower(p)
		}
		if c, ok := entry["Config"].(object); ok && state.Text(c, "protocol") != "" {
			return strings.ToLower(state.Text(c, "protocol"))
		}
	}
	return "tcp"
}

// checkRoutes refuses an entry that sends requests to services of another protocol, as Consul does.
func checkRoutes(w *state.Write, kind string, entry object) error {
	var list, part string
	switch kind {
	case "service-router":
		list, part = "Routes", "Destination"
	case "service-splitter":
		list = "Splits"
	default:
		return nil
	}
	name := state.Text(entry, "Name")
	wanted := protocol(w, name)
	if wanted == "tcp" {
		return fmt.Errorf("discovery chain %q uses a protocol %q that does not permit advanced routing or splitting behavior", name, wanted)
	}
	targets, _ := entry[list].([]any)
	for _, t := range targets {
		target, _ := t.(object)
		if part != "" {
			target, _ = target[part].(object)
		}
		if to := cmp.Or(state.Text(target, "Service"), name); protocol(w, to) != wanted {
			return fmt.Errorf("discovery chain %q uses inconsistent protocols; service %q has %q which is not %q", name, to, protocol(w, to), wanted)
		}
	}
	return nil
}

type intentionRequest struct {
	Op        string
	Intention object // of a release before 1.9; later ones have a Mutation
	Mutation  *struct {
		ID                  string
		Source, Destination object
		Value               object
	}
}

// changeIntention changes one source of the config entry that has the intentions of a service. Its hash, which
// only Consul computes and compares, stays.
func changeIntention(w *state.Write, idx uint64, m *intentionRequest) any {
	if m.Op == "delete-all" {
		for _, k := range slices.Collect(w.ConsulObjects(state.KindIntention)) {
			w.DeleteConsulObject(idx, k.Kind, k.Key)
		}
		w.PutConsulObject(idx, state.KindMetadata, "intention-format", object{"Key": "intention-format", "Value": "config-entry"})
		return nil
	}
	if m.Mutation == nil && m.Intention != nil {
		return changeOldIntention(w, idx, m.Op, m.Intention)
	}
	if m.Mutation == nil {
		return errors.New("an intention without a change")
	}
	source, destination := state.Text(m.Mutation.Source, "Name"), state.Text(m.Mutation.Destination, "Name")
	id := configKey("service-intentions", destination)
	old := w.ConsulObject(state.KindConfigEntry, id)
	entry := object{"Kind": "service-intentions", "Name": destination, "Meta": nil, "JWT": nil, "Hash": uint64(0)}
	if old != nil {
		entry = maps.Clone(old.Body.(object))
	}
	sources, _ := entry["Sources"].([]any)
	at := slices.IndexFunc(sources, func(s any) bool { o, _ := s.(object); return state.Text(o, "Name") == source })
	sources = slices.Clone(sources)
	switch m.Op {
	case "delete":
		if at < 0 {
			return nil
		}
		sources = slices.Delete(sources, at, at+1)
		if len(sources) == 0 {
			w.DeleteConsulObject(idx, state.KindConfigEntry, id)
			return nil
		}
	case "create", "update", "upsert":
		if m.Mutation.Value == nil {
			return errors.New("an intention without a value")
		}
		value := maps.Clone(m.Mutation.Value)
		value["Precedence"] = precedence(source, destination)
		value["Type"] = cmp.Or(state.Text(value, "Type"), "consul")
		if at < 0 {
			sources = append(sources, value)
		} else {
			sources[at] = value
		}
	default:
		return fmt.Errorf("Invalid intention operation '%s'", m.Op)
	}
	slices.SortStableFunc(sources, func(a, b any) int {
		return cmp.Compare(state.Number(b.(object), "Precedence"), state.Number(a.(object), "Precedence"))
	})
	entry["Sources"] = sources
	w.PutConsulObject(idx, state.KindConfigEntry, id, entry)
	return nil
}

// changeOldIntention changes an intention as Consul keeps them before release 1.9: each is an object of its own.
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
	between := func(o object) string {
		return wire.Fold(state.Text(o, "SourceName") + "\x00" + state.Text(o, "DestinationName"))
	}
	for other := range w.ConsulObjects(state.KindIntention) {
		if other.Key != id && between(other.Body.(object)) == between(o) {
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

// hasOldIntentions reports whether Consul before release 1.9 copies the intentions of the primary datacenter with a transaction.
// wire.TxnOp has no field for them.
func hasOldIntentions(m *wire.TxnRequest) bool {
	return len(m.Ops) > 0 && m.Ops[0] != nil && *m.Ops[0] == wire.TxnOp{}
}

// oldIntentionsCommand is the command of such a transaction.
func oldIntentionsCommand(body []byte) (command, error) {
	var m struct {
		Ops []struct{ Intention intentionRequest }
	}
	if err := decodeConsul(body, &m); err != nil {
		return command{}, err
	}
	return command{txn: func(s *state.Store, idx uint64) any {
		w := s.Begin()
		defer w.Abort()
		for i, op := range m.Ops {
			if err, failed := changeOldIntention(w, idx, op.Intention.Op, op.Intention.Intention).(error); failed {
				return &wire.TxnResponse{Errors: []*wire.TxnError{{OpIndex: i, What: err.Error()}}}
			}
		}
		w.Commit()
		return &wire.TxnResponse{}
	}}, nil
}

// precedence says which of several intentions counts: the highest one that fits.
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
