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

// proxyDefaults is the kind of config entries whose Entry is encoded twice.
const proxyDefaults = "proxy-defaults"

type configRequest struct {
	Datacenter string
	Op         string
	Entry      any
}

// readConfigRequest reads a config entry from the log or a snapshot: a string that holds the kind and then a
// request.
func readConfigRequest(blob []byte) (kind string, m configRequest, entry object, err error) {
	n, err := decodeWith(&familyDecoders, blob, &kind)
	if err == nil {
		_, err = decodeWith(&familyDecoders, blob[n:], &m)
	}
	if err != nil {
		return kind, m, nil, err
	}
	switch e := m.Entry.(type) {
	case object:
		entry = e
	case string:
		_, err = decodeWith(&familyDecoders, []byte(e), &entry)
	case []byte:
		_, err = decodeWith(&familyDecoders, e, &entry)
	}
	if err == nil && entry == nil {
		err = errors.New("a config entry without content")
	}
	return kind, m, entry, err
}

func configEntryCommand(decode decoder, body []byte) (command, error) {
	var blob []byte
	if err := decode(body, &blob); err != nil {
		return command{}, err
	}
	kind, m, entry, err := readConfigRequest(blob)
	if err != nil {
		return command{}, err
	}
	return command{op: m.Op, apply: func(w *state.Write, idx uint64) any { return changeConfig(w, idx, kind, m.Op, entry) }}, nil
}

func configKey(kind, name string) string { return kind + "/" + name }

func changeConfig(w *state.Write, idx uint64, kind, op string, entry object) any {
	id := configKey(kind, state.Text(entry, "Name"))
	old, want := w.ConsulObject(byte(configEntry), id), state.Number(entry, "ModifyIndex")
	if strings.HasSuffix(op, "cas") && (!fresh(old, want) || op == "delete-cas" && old == nil) {
		return false
	}
	switch op {
	case "delete":
		w.DeleteConsulObject(idx, byte(configEntry), id)
		return nil
	case "delete-cas":
		w.DeleteConsulObject(idx, byte(configEntry), id)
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
	w.PutConsulObject(idx, byte(configEntry), id, entry)
	return true
}

// protocol returns the protocol that config entries give a service.
func protocol(w *state.Write, service string) string {
	for _, id := range [...]string{configKey("service-defaults", service), configKey(proxyDefaults, "global")} {
		k := w.ConsulObject(byte(configEntry), id)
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

// checkRoutes refuses an entry that sends requests to services of another protocol, as the family's other
// programs do.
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
	own := protocol(w, name)
	if own == "tcp" {
		return fmt.Errorf("discovery chain %q uses a protocol %q that does not permit advanced routing or splitting behavior", name, own)
	}
	targets, _ := entry[list].([]any)
	for _, t := range targets {
		target, _ := t.(object)
		if part != "" {
			target, _ = target[part].(object)
		}
		if to := cmp.Or(state.Text(target, "Service"), name); protocol(w, to) != own {
			return fmt.Errorf("discovery chain %q uses inconsistent protocols; service %q has %q which is not %q", name, to, protocol(w, to), own)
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
// only the family's other programs compute and compare, stays.
func changeIntention(w *state.Write, idx uint64, m *intentionRequest) any {
	if m.Op == "delete-all" {
		for _, k := range slices.Collect(w.ConsulObjects(byte(intention))) {
			w.DeleteConsulObject(idx, k.Kind, k.Key)
		}
		w.PutConsulObject(idx, byte(systemMetadata), "intention-format", object{"Key": "intention-format", "Value": "config-entry"})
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
	old := w.ConsulObject(byte(configEntry), id)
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
			w.DeleteConsulObject(idx, byte(configEntry), id)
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
	w.PutConsulObject(idx, byte(configEntry), id, entry)
	return nil
}

// changeOldIntention changes an intention as Consul keeps them before release 1.9: each is an object of its own.
func changeOldIntention(w *state.Write, idx uint64, op string, o object) any {
	id := state.Text(o, "ID")
	switch op {
	case "delete":
		w.DeleteConsulObject(idx, byte(intention), id)
		return nil
	case "create", "update":
	default:
		return fmt.Errorf("Invalid intention operation '%s'", op)
	}
	between := func(o object) string {
		return wire.Fold(state.Text(o, "SourceName") + "\x00" + state.Text(o, "DestinationName"))
	}
	for other := range w.ConsulObjects(byte(intention)) {
		if other.Key != id && between(other.Body.(object)) == between(o) {
			return fmt.Errorf("duplicate intention found: %s", other.Key)
		}
	}
	o = withoutIndexes(o)
	if old := w.ConsulObject(byte(intention), id); old != nil {
		o["CreatedAt"] = old.Body.(object)["CreatedAt"]
	}
	if o["Meta"] == nil {
		o["Meta"] = object{}
	}
	w.PutConsulObject(idx, byte(intention), id, o)
	return nil
}

// oldIntentionsCommand is the command of a transaction with which Consul before release 1.9 copies the intentions of the primary
// datacenter.
func oldIntentionsCommand(decode decoder, body []byte) (command, error) {
	var m struct {
		Ops []struct{ Intention intentionRequest }
	}
	if err := decode(body, &m); err != nil {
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
