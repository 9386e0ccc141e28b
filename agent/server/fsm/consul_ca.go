package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"lictor/agent/server/state"
)

// This file applies the log entries with which Consul changes its CA: the configuration, the roots and the provider's state.
// Only a Consul leader writes these entries. Lictor's servers must reach the same state, but no caller reads the results here.

// caRequest is the body of an entry of the type connectCA. Op says which of the other fields are used.
type caRequest struct {
	Op            string
	Index         uint64 // for a change of the roots: the index of their last change that the writer has seen
	Config        object
	Roots         []object
	ProviderState object
}

func changeCA(w *state.Write, idx uint64, m *caRequest) any {
	switch m.Op {
	case "set-config":
		return setCAConfig(w, idx, m.Config)
	case "set-roots":
		return setCARoots(w, idx, m)
	case "set-roots-config":
		if w.Counter(counterRoots) != m.Index {
			return true // another change of the roots came first, so this entry changes nothing
		}
		// The configuration is checked before the roots are written, so that either both change or neither does.
		if err := checkCAConfig(w, m.Config); err != nil {
			return err
		}
		if result := setCARoots(w, idx, m); result != true { // the result is an error
			return result
		}
		setCAConfig(w, idx, m.Config)
		return true
	case "set-provider-state":
		w.PutConsulObject(idx, state.KindCAKey, state.Text(m.ProviderState, "ID"), withoutIndexes(m.ProviderState))
		w.SetCounter(counterProvider, idx)
		return true
	case "delete-provider-state":
		w.DeleteConsulObject(idx, state.KindCAKey, state.Text(m.ProviderState, "ID"))
		w.SetCounter(counterProvider, idx)
		return true
	case "increment-provider-serial":
		// The first serial number continues from the index of the last change of the provider's state.
		next := cmp.Or(w.Counter(counterSerial), w.Counter(counterProvider)) + 1
		w.SetCounter(counterSerial, next)
		return next
	}
	return fmt.Errorf("Invalid CA operation '%s'", m.Op)
}

// checkCAConfig returns an error if config is missing, or is a conditional change whose ModifyIndex does not match the stored
// configuration.
func checkCAConfig(w *state.Write, config object) error {
	if config == nil {
		return errors.New("a CA configuration without content")
	}
	// Consul 1.7 gives the configuration in set-roots-config the index after that of the entry, and 1.21 that of the entry. An entry does not
	// say which release has written it. Both indexes are safe to accept: a writer that has missed a change expects a lower one.
	stored, expectedIndex := w.ConsulObject(state.KindCAConfig, ""), state.Number(config, "ModifyIndex")
	isCurrent := stored != nil && (expectedIndex == stored.ModifyIndex || expectedIndex == stored.ModifyIndex+1)
	if expectedIndex != 0 && !isCurrent {
		return errors.New("ModifyIndex did not match existing")
	}
	return nil
}

// setCAConfig stores the configuration of the CA. A configuration without a ClusterID keeps the stored one. The result is an
// error, true after a conditional change, or nil after an unconditional one.
func setCAConfig(w *state.Write, idx uint64, config object) any {
	if err := checkCAConfig(w, config); err != nil {
		return err
	}
	conditional := state.Number(config, "ModifyIndex") != 0
	config = withoutIndexes(config)
	if old := w.ConsulObject(state.KindCAConfig, ""); old != nil && state.Text(config, "ClusterID") == "" {
		config["ClusterID"] = old.Body.(object)["ClusterID"]
	}
	w.PutConsulObject(idx, state.KindCAConfig, "", config)
	if conditional {
		return true
	}
	return nil
}

// setCARoots replaces all roots by m.Roots, unless they have changed since m.Index. The result is an error if m.Roots is
// invalid. Otherwise it is true, whether or not the roots were replaced.
func setCARoots(w *state.Write, idx uint64, m *caRequest) any {
	active := 0
	for _, r := range m.Roots {
		if r["Active"] == true {
			active++
		}
	}
	if active != 1 {
		return errors.New("there must be exactly one active CA root")
	}
	if w.Counter(counterRoots) != m.Index {
		return true // another change of the roots came first, so this entry changes nothing
	}
	for old := range w.ConsulObjects(state.KindCARoot) {
		if !slices.ContainsFunc(m.Roots, func(r object) bool { return state.Text(r, "ID") == old.Key }) {
			w.DeleteConsulObject(idx, old.Kind, old.Key)
		}
	}
	for _, r := range m.Roots {
		w.PutConsulObject(idx, state.KindCARoot, state.Text(r, "ID"), withoutIndexes(r))
	}
	w.SetCounter(counterRoots, idx)
	return true
}

// AdvanceIndex returns an entry that changes nothing but the index of the log. Consul writes it for each certificate that it signs.
func AdvanceIndex() []byte {
	entry, _ := encodeEntry(connectLeaf|mayIgnore, &struct{ Op string }{"increment-index"}) // a string always encodes
	return entry
}
