package fsm

import (
	"slices"

	"google.golang.org/protobuf/encoding/protowire"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file follows which peerings exist. Their log entries and records are protobuf messages.

// Types of log entries.
const (
	peeringWrite  MessageType = 35 // field 1 is the peering
	peeringDelete MessageType = 36 // field 1 is the name
)

// Fields of a peering.
const peeringName, peeringDeletedAt = 2, 4

// notePeering stores the peering of a peeringWrite entry. The result lacks what Consul adds, so it serves only for an examination.
func notePeering(w *state.Write, idx uint64, body []byte) {
	peering := protobufField(body, 1)
	// Consul marks a peering as deleted before it removes it. Such a write creates none.
	if protobufField(peering, peeringDeletedAt) == nil {
		w.PutConsulObject(idx, recordPeering, string(peering), peering)
	}
}

// deletePeeringCommand returns the command for a peeringDelete entry. Without it, a peering from an older snapshot would stay in the
// state, and come back with a rollback to Consul.
func deletePeeringCommand(body []byte) command {
	return command{row: &entryType{source: noRequest}, changesMesh: true, apply: func(w *state.Write, idx uint64) any {
		deletePeering(w, idx, body)
		return nil
	}}
}

// deletePeering applies a peeringDelete entry. The trust bundles and the secrets go with the last peering.
func deletePeering(w *state.Write, idx uint64, body []byte) {
	name, othersRemain := string(protobufField(body, 1)), false
	for _, stored := range slices.Collect(w.ConsulObjects(recordPeering)) {
		if wire.SameName(string(protobufField(stored.Body.([]byte), peeringName)), name) {
			w.DeleteConsulObject(idx, stored.Kind, stored.Key)
		} else {
			othersRemain = true
		}
	}
	if othersRemain {
		return
	}
	for _, kind := range []byte{recordTrustBundle, recordPeeringSecret} {
		for _, stored := range slices.Collect(w.ConsulObjects(kind)) {
			w.DeleteConsulObject(idx, kind, stored.Key)
		}
	}
}

// protobufField returns a field of a message that is a string or a message itself, or nil if there is no such field.
func protobufField(message []byte, want protowire.Number) []byte {
	for {
		number, kind, size := protowire.ConsumeField(message)
		if size < 0 {
			return nil
		}
		if number == want && kind == protowire.BytesType {
			_, _, tagSize := protowire.ConsumeTag(message)
			value, _ := protowire.ConsumeBytes(message[tagSize:])
			return value
		}
		message = message[size:]
	}
}
