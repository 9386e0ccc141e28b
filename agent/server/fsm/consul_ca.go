package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"lictor/agent/server/state"
)

type caRequest struct {
	Op            string
	Index         uint64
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
			return true // somebody else was faster
		}
		if staleCAConfig(w, m.Config) {
			return errStaleCAConfig
		}
		if done := setCARoots(w, idx, m); done != true {
			return done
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
		next := cmp.Or(w.Counter(counterSerial), w.Counter(counterProvider)) + 1
		w.SetCounter(counterSerial, next)
		return next
	}
	return fmt.Errorf("Invalid CA operation '%s'", m.Op)
}

var errStaleCAConfig = errors.New("ModifyIndex did not match existing")

// staleCAConfig reports whether c is a change of a configuration that is no longer the current one.
func staleCAConfig(w *state.Write, c object) bool {
	want := state.Number(c, "ModifyIndex")
	return want != 0 && !fresh(w.ConsulObject(state.KindCAConfig, ""), want)
}

func setCAConfig(w *state.Write, idx uint64, c object) any {
	if staleCAConfig(w, c) {
		return errStaleCAConfig
	}
	conditional := state.Number(c, "ModifyIndex") != 0
	c = withoutIndexes(c)
	if old := w.ConsulObject(state.KindCAConfig, ""); old != nil && state.Text(c, "ClusterID") == "" {
		c["ClusterID"] = old.Body.(object)["ClusterID"]
	}
	w.PutConsulObject(idx, state.KindCAConfig, "", c)
	if conditional {
		return true
	}
	return nil
}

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
		return true // somebody else was faster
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
