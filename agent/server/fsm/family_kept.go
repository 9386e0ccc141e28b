package fsm

import (
	"cmp"
	"maps"

	"lictor/agent/server/state"
)

// Changes of the objects that only the family's other programs use (see state.Kept). All servers of a cluster
// must have the same, so these functions follow their rules.

// Numbers of records that have no log entry of the same number.
const (
	recordProviderState      = state.KindCAKey
	recordCAConfig           = state.KindCAConfig
	recordVirtualIP     byte = 32
)

// Names of the counters that belong to the CA.
const (
	counterRoots    = "connect-ca-roots"
	counterProvider = "connect-ca-builtin"
	counterSerial   = "connect-ca-builtin-serial"
)

// object is a decoded map.
type object = map[string]any

// withoutIndexes returns an object without the indexes, which state.Kept has.
func withoutIndexes(o object) object {
	o = maps.Clone(o)
	delete(o, "CreateIndex")
	delete(o, "ModifyIndex")
	return o
}

// fresh reports whether an object has the ModifyIndex that a change expects. 0 means that there is none.
func fresh(old *state.ConsulObject, want uint64) bool {
	if old == nil {
		return want == 0
	}
	return old.ModifyIndex == want
}

type federationRequest struct {
	Op    string
	State object
}

func changeFederation(w *state.Write, idx uint64, m *federationRequest) any {
	dc := state.Text(m.State, "Datacenter")
	if m.Op == "delete" {
		w.DeleteConsulObject(idx, byte(federationState), dc)
		return nil
	}
	if state.Number(m.State, "PrimaryModifyIndex") == 0 {
		m.State["PrimaryModifyIndex"] = idx
	}
	w.PutConsulObject(idx, byte(federationState), dc, withoutIndexes(m.State))
	return true
}

// metadataRequest changes a text under a key. The keys that begin with state.OwnPrefix are own data.
type metadataRequest struct {
	Datacenter, Op string
	Entry          metadata
}

type metadata struct {
	CreateIndex, ModifyIndex uint64
	Key, Value               string
}

func changeMetadata(w *state.Write, idx uint64, m *metadataRequest) any {
	if state.IsOwn(m.Entry.Key) {
		change := state.MetadataChange{Key: m.Entry.Key}
		if m.Op != "delete" {
			change.Value = []byte(m.Entry.Value)
		}
		if err := w.SetOwn(idx, change); err != nil {
			return err
		}
	} else if m.Op == "delete" {
		w.DeleteConsulObject(idx, byte(systemMetadata), m.Entry.Key)
	} else {
		w.PutConsulObject(idx, byte(systemMetadata), m.Entry.Key, object{"Key": m.Entry.Key, "Value": m.Entry.Value})
	}
	if m.Op == "delete" {
		return nil
	}
	return true
}

type virtualIPsRequest struct {
	Service   struct{ Peer, ServiceName any }
	ManualIPs []string
}

// changeVirtualIPs sets the addresses that an operator has chosen for a service. This program gives out no
// virtual addresses, because only proxies use them.
func changeVirtualIPs(w *state.Write, idx uint64, m *virtualIPsRequest) any {
	id := virtualIPKey(object{"Peer": m.Service.Peer, "ServiceName": m.Service.ServiceName})
	old := w.ConsulObject(recordVirtualIP, id)
	if old == nil {
		return object{"Found": false, "UnassignedFrom": nil}
	}
	body := maps.Clone(old.Body.(object))
	body["ManualIPs"] = m.ManualIPs
	w.PutConsulObject(idx, recordVirtualIP, id, body)
	return object{"Found": true, "UnassignedFrom": nil}
}

func virtualIPKey(service object) string {
	name, _ := service["ServiceName"].(object)
	return state.Text(service, "Peer") + "/" + cmp.Or(state.Text(name, "Name"), state.Text(service, "Name"))
}
