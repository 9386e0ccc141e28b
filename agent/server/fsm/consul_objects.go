package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"strings"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file and the other consul_*.go files change Consul's objects: data of Consul's features, such as config entries, that
// Lictor stores as plain maps (see state.ConsulObject). All servers of a mixed cluster must reach the same state, so these
// functions follow Consul's rules.

// Names of the counters that belong to Consul's CA: see state.Write.Counter.
const (
	counterRoots    = state.CARootsCounter        // Raft index of the last change of the root certificates
	counterProvider = "connect-ca-builtin"        // Raft index of the last change of the CA provider's state
	counterSerial   = "connect-ca-builtin-serial" // the last serial number for a certificate
)

// object is a decoded map.
type object = map[string]any

// withoutIndexes returns a copy of o without its Raft indexes. state.ConsulObject stores those in fields of its own.
func withoutIndexes(o object) object {
	o = maps.Clone(o)
	delete(o, "CreateIndex")
	delete(o, "ModifyIndex")
	return o
}

// recordValue returns the value of the snapshot record for a stored object: its body with the Raft indexes. In Consul's
// snapshots, a federation state and a config entry are also wrapped in the request that would write them.
func recordValue(stored *state.ConsulObject) (any, error) {
	body, ok := stored.Body.(object)
	if !ok || stored.Kind == recordFreeVirtualIP { // protobuf messages and free virtual IPs are written as they are, without indexes
		return stored.Body, nil
	}
	o := object{"CreateIndex": stored.CreateIndex, "ModifyIndex": stored.ModifyIndex}
	maps.Copy(o, body)
	switch stored.Kind {
	case state.KindFederation:
		return object{"Datacenter": "", "Op": "upsert", "State": o, "Token": ""}, nil
	case state.KindConfigEntry:
		kind, _, _ := strings.Cut(stored.Key, "/") // some kinds of entries have no field Kind
		return configBlob(kind, o)
	}
	return o, nil
}

// consulObjectOf undoes recordValue. value is an *object or a *[]byte.
func consulObjectOf(kind byte, value any) (*state.ConsulObject, error) {
	encoded, isBytes := value.(*[]byte)
	if isBytes && kind != state.KindConfigEntry {
		// These kinds are peerings, their trust bundles and secrets, and resources. The name or ID of such an object is inside a
		// protobuf message that Lictor does not decode, so the whole message serves as the key.
		return &state.ConsulObject{Kind: kind, Key: string(*encoded), Body: *encoded}, nil
	}
	var key string
	var fields object
	if isBytes {
		c, err := readConfigRequest(*encoded)
		if err != nil {
			return nil, err
		}
		key, fields = configKey(c.kind, state.Text(c.entry, "Name")), c.entry
	} else {
		key, fields = keyAndFields(kind, *value.(*object))
	}
	if fields == nil {
		return nil, errors.New("an object without content")
	}
	return &state.ConsulObject{
		Kind: kind, Key: key, Body: withoutIndexes(fields),
		RaftIndex: wire.RaftIndex{CreateIndex: state.Number(fields, "CreateIndex"), ModifyIndex: state.Number(fields, "ModifyIndex")},
	}, nil
}

// keyAndFields returns the key under which the object in a snapshot record is stored, and the fields of the object.
func keyAndFields(kind byte, record object) (key string, fields object) {
	switch kind {
	case state.KindFederation:
		fields, _ = record["State"].(object)
		return state.Text(fields, "Datacenter"), fields
	case recordVirtualIP:
		service, _ := record["Service"].(object)
		return virtualIPKey(service), record
	case recordFreeVirtualIP:
		// These records have no ID. Each holds either a freed address or, if IsCounter is set, the counter from which new
		// addresses come. Both can have the same IP, so the key needs both fields.
		return fmt.Sprint(record["IP"], record["IsCounter"]), record
	case state.KindCAConfig:
		return "", record // a cluster has only one CA configuration
	}
	return state.Text(record, "ID"), record
}

// matchesCAS reports whether old has the ModifyIndex that a check-and-set expects. If expectedIndex is 0, the object must not
// exist.
func matchesCAS(old *state.ConsulObject, expectedIndex uint64) bool {
	if old == nil {
		return expectedIndex == 0
	}
	return old.ModifyIndex == expectedIndex
}

type federationRequest struct {
	Op    string
	State object
}

func changeFederation(w *state.Write, idx uint64, m *federationRequest) any {
	dc := state.Text(m.State, "Datacenter")
	if m.Op == "delete" {
		w.DeleteConsulObject(idx, state.KindFederation, dc)
		return nil
	}
	if m.State == nil {
		return errors.New("a federation state without content")
	}
	// Consul's rule: if the request has no PrimaryModifyIndex, the index of this log entry is stored. Any other value is kept.
	if state.Number(m.State, "PrimaryModifyIndex") == 0 {
		m.State["PrimaryModifyIndex"] = idx
	}
	w.PutConsulObject(idx, state.KindFederation, dc, withoutIndexes(m.State))
	return true
}

// metadataRequest changes the system metadata: a text under a key.
type metadataRequest struct {
	Datacenter, Op string
	Entry          state.Metadata
}

func changeMetadata(w *state.Write, idx uint64, m *metadataRequest) any {
	if m.Op == "delete" {
		return w.ChangeMetadata(idx, state.MetadataChange{Key: m.Entry.Key})
	}
	if err := w.ChangeMetadata(idx, state.MetadataChange{Key: m.Entry.Key, Value: []byte(m.Entry.Value)}); err != nil {
		return err
	}
	return true
}

type virtualIPsRequest struct {
	Service   struct{ Peer, ServiceName any }
	ManualIPs []string
}

func virtualIPsCommand(m *virtualIPsRequest) (command, error) {
	return command{apply: func(w *state.Write, idx uint64) any { return changeVirtualIPs(w, idx, m) }, changesMesh: true}, nil
}

// changeVirtualIPs sets the addresses that an operator has chosen for a service. Lictor assigns no virtual addresses
// itself, because only proxies use them.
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
