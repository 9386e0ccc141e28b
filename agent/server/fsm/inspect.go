package fsm

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"strings"

	"lictor/agent/server/state"
	"lictor/plural"
	"lictor/rpc/wire"
)

// Record is one record of a snapshot, as Inspect sees it.
type Record struct {
	Type string // "Nodes", "KVs", ...
	Size int    // bytes in the snapshot, with its type
	Key  string // only for entries of the key-value store

	data func() (any, error)
	raw  any // a familyRecord, or nil in a snapshot of format 1
}

// Data returns the content of the record as a value that can be written as JSON, without secrets. Call it only
// from the function that Inspect calls.
func (r Record) Data() (any, error) { return r.data() }

// Inspect reads a snapshot without restoring it, and calls see for each record. It returns
// the error of see, or an error if the snapshot is damaged.
func Inspect(src io.Reader, see func(Record) error) error {
	in := bufio.NewReaderSize(src, 64<<10)
	first, err := isFirst(in)
	if err != nil {
		return err
	}
	if !first {
		return readFamily(in, func(_ uint64, r familyRecord) error { return see(r.public()) })
	}
	_, err = eachRecord(in, func(n uint64, t byte, body []byte) error {
		size := len(binary.AppendUvarint([]byte{t}, uint64(len(body)))) + len(body)
		r := Record{Type: firstNames[t], Size: size, data: func() (any, error) { return firstData(t, body) }}
		if r.Type == "" {
			return corrupt(n, fmt.Errorf("a record of unknown type %d", t))
		}
		if t == recEntry {
			var e entryRecord
			if err := decodeWhole(body, &e); err != nil {
				return corrupt(n, err)
			}
			r.Key = e.Key
		}
		return see(r)
	})
	return err
}

var firstNames = map[byte]string{
	recIndex:          "Indexes",
	recNode:           "Nodes",
	recService:        "Services",
	recCheck:          "Checks",
	recEntry:          "KVs",
	recTombstone:      "Tombstones",
	recSession:        "Sessions",
	recCoordinate:     "Coordinates",
	recAutopilot:      "Autopilot",
	recPreparedQuery:  "PreparedQueries",
	recCARoot:         "CARoots",
	recJoinToken:      "JoinTokens",
	recRevocation:     "Revocations",
	recSecurePlan:     "SecurePlan",
	recArea:           "Areas",
	recACLToken:       "ACLTokens",
	recACLPolicy:      "ACLPolicies",
	recACLRole:        "ACLRoles",
	recACLAuthMethod:  "ACLAuthMethods",
	recACLBindingRule: "ACLBindingRules",
	recACLTokenUse:    "ACLTokenUses",
}

var familyNames = map[byte]string{
	recordIndex:           "Indexes",
	byte(KVS):             "KVs",
	byte(Tombstone):       "Tombstones",
	byte(Session):         "Sessions",
	byte(CoordinateBatch): "Coordinates",
	byte(Autopilot):       "Autopilot",
	byte(PreparedQuery):   "PreparedQueries",
	byte(ACLToken):        "ACLTokens",
	byte(ACLPolicy):       "ACLPolicies",
	byte(ACLRole):         "ACLRoles",
	byte(ACLAuthMethod):   "ACLAuthMethods",
	byte(ACLBindingRule):  "ACLBindingRules",
	recordChunks:          "ChunkingState",
	byte(systemMetadata):  "SystemMetadata",
	byte(intention):       "Intentions",
	byte(connectCA):       "ConnectCA",
	recordProviderState:   "ConnectCAProviderState",
	recordCAConfig:        "ConnectCAConfig",
	byte(federationState): "FederationStates",
	byte(configEntry):     "ConfigEntries",
	recordVirtualIP:       "ServiceVirtualIPs",
	recordFreeVirtualIP:   "FreeVirtualIPs",
	35:                    "Peerings",
	38:                    "PeeringTrustBundles",
	40:                    "PeeringSecrets",
	42:                    "Resources",
}

// public returns the record as Inspect shows it.
func (r familyRecord) public() Record {
	p := Record{Type: familyNames[r.kind], Size: r.size, raw: r, data: func() (any, error) { return r.withoutSecrets(), nil }}
	switch v := r.value.(type) {
	case *wire.RegisterRequest:
		switch {
		case v.Service != nil:
			p.Type = "Services"
		case v.Check != nil:
			p.Type = "Checks"
		default:
			p.Type = "Nodes"
		}
	case *wire.DirEntry:
		if r.kind == byte(KVS) {
			p.Key = v.Key
		}
	}
	return p
}

func (r familyRecord) withoutSecrets() any {
	switch v := r.value.(type) {
	case *wire.PreparedQuery:
		return v.WithoutSecret()
	case *wire.ACLToken:
		t := *v
		t.SecretID = wire.HiddenToken
		return &t
	case *wire.ACLAuthMethod:
		return v.WithoutSecrets()
	case *metadata:
		m := *v
		if m.Key == state.ManagementToken || strings.HasPrefix(m.Key, state.LictorPrefix+"join-token/") {
			m.Value = wire.HiddenToken
		}
		return &m
	case *object:
		return wire.HideSecrets(*v)
	case *[]byte:
		return plural.Count(len(*v), "byte")
	}
	return r.value
}
