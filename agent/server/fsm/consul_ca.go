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
		return setCARootsAndConfig(w, idx, m)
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

var errNoCAConfig = errors.New("a CA configuration without content")

// setCARootsAndConfig replaces the roots, and then the configuration. As in Consul, the new roots stay even if the configuration is refused.
func setCARootsAndConfig(w *state.Write, idx uint64, m *caRequest) any {
	if w.Counter(counterRoots) != m.Index {
		return true // another change of the roots came first, so this entry changes nothing
	}
	if m.Config == nil {
		return errNoCAConfig
	}
	if err, failed := setCARoots(w, idx, m).(error); failed {
		return err
	}
	if err, failed := setCAConfig(w, idx, m.Config).(error); failed {
		return err
	}
	return true
}

// checkCAConfig returns an error if config is missing, or is a conditional change whose ModifyIndex does not match the stored
// configuration.
func checkCAConfig(w *state.Write, config object) error {
	if config == nil {
		return errNoCAConfig
	}
	stored, expected := w.ConsulObject(state.KindCAConfig, ""), state.Number(config, "ModifyIndex")
	// Consul 1.7 gives the configuration in set-roots-config the index after that of the entry, and 1.21 that of the entry. The writer and
	// this server may each have either, so neighboring indexes count as equal.
	isCurrent := stored != nil && max(expected, stored.ModifyIndex)-min(expected, stored.ModifyIndex) <= 1
	if expected != 0 && !isCurrent {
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
