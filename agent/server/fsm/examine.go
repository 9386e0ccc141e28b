package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"lictor/agent/server/state"
	"lictor/internal/plural"
	"lictor/rpc/wire"
)

// Examiner scans Consul's snapshot and log for features that Lictor does not support.
type Examiner struct {
	// ByLictor is true if the data contains something that only Lictor writes. In that case there is nothing to take over.
	ByLictor      bool
	meshServices  map[string]string // descriptions of the mesh services, by serviceKey
	caProvider    string            // the provider in the last configuration of the CA
	hasPeering    bool              // the data has records or entries of cluster peering
	unusedObjects int               // the number of config entries and intentions
	found         Findings
}

// Findings is what an Examiner has found.
type Findings struct {
	Refused []string // unsupported features that prevent a takeover
	Unused  []string // data that Lictor stores but does not use
	ACLs    bool     // there are tokens: the configuration must turn access control on
	// ACLsWereOn is true if the last leader was a Lictor server with ACLs enabled. Only such a leader records the uses of tokens.
	ACLsWereOn bool
	// UndatedNodes is true if a snapshot lacks the Raft indexes of nodes. A server that restores this snapshot gets
	// different indexes than the server that saved it.
	UndatedNodes bool
	Records      int // the number of records in the snapshot
	Entries      int // the number of entries in the log
	// Release is the version with which the leader has last registered a server, such as "1.7.3". It is "" if there is none.
	Release string
}

// NewExaminer returns an Examiner that has seen nothing.
func NewExaminer() *Examiner { return &Examiner{meshServices: map[string]string{}} }

// Snapshot examines a snapshot. It returns an error if Lictor cannot read it.
func (x *Examiner) Snapshot(src io.Reader) error {
	_, err := readRecords(src, x.examineRecord)
	if errors.Is(err, ErrUnknownEntry) {
		return fmt.Errorf("this data cannot be taken over: %w", err)
	}
	return err
}

func (x *Examiner) examineRecord(r Record) error {
	x.found.Records++
	x.found.UndatedNodes = x.found.UndatedNodes || r.undated
	if r.format1 { // the format of Lictor's first release
		x.ByLictor = true
	} else if !r.portable { // skip Lictor's metadata in its form for archives (see Portable), as a server that starts from it would
		x.examineValue(MessageType(r.kind), r.value)
	}
	return nil
}

// Entry examines a log entry.
func (x *Examiner) Entry(b []byte) {
	x.found.Entries++
	if isFormat1(b) {
		x.ByLictor = true
		return
	}
	if len(b) < 2 {
		return
	}
	switch t := MessageType(b[0]); t {
	case Register, Deregister, systemMetadata, connectCA:
		if body := entryTypes[t].newBody(); decodeConsul(b[1:], body) == nil {
			x.examineValue(t, body)
		}
	case ACLToken, ACLBootstrap:
		x.found.ACLs = true
	case configEntry:
		x.unusedObjects++
	case recordPeering, 38, 40: // a peering, its trust bundle, its secret
		x.hasPeering = true
	}
}

// examineValue examines the value of a record, or the body of an entry.
func (x *Examiner) examineValue(t MessageType, value any) {
	switch v := value.(type) {
	case *wire.RegisterRequest:
		x.examineRegistration(v)
	case *wire.DeregisterRequest:
		// A mesh service that was deregistered later does not prevent the takeover.
		maps.DeleteFunc(x.meshServices, func(id, _ string) bool {
			if v.ServiceID == "" && v.CheckID == "" { // the whole node
				return strings.HasPrefix(id, serviceKey(v.Node, ""))
			}
			return id == serviceKey(v.Node, v.ServiceID)
		})
	case *metadataRequest: // a log entry
		x.examineMetadata(v.Entry.Key, v.Op)
	case *state.Metadata: // a snapshot record
		x.examineMetadata(v.Key, "upsert")
	case *state.ACLTokenUse: // a value without an accessor ID stands for the metadata state.UsesSinceKey: see examineMetadata
		x.found.ACLsWereOn = x.found.ACLsWereOn || v.AccessorID == ""
	case *caRequest:
		if v.Config != nil {
			x.caProvider = state.Text(v.Config, "Provider")
		}
	case *wire.ACLToken:
		x.found.ACLs = true
	}
	// Consul's objects have no Go types of their own, so the record type tells them apart.
	switch byte(t) {
	case state.KindCAConfig:
		x.caProvider = state.Text(*value.(*object), "Provider")
	case state.KindIntention, state.KindConfigEntry:
		x.unusedObjects++
	case recordPeering:
		x.hasPeering = true
	}
}

// examineMetadata examines a change of the system metadata. op is "upsert" or "delete".
func (x *Examiner) examineMetadata(key, op string) {
	x.ByLictor = x.ByLictor || strings.HasPrefix(key, state.LictorPrefix)
	// This key has the time at which the leader began to track the uses of tokens. It exists only while ACLs are on.
	if key == state.UsesSinceKey {
		x.found.ACLsWereOn = op != "delete"
	}
}

func serviceKey(node, id string) string { return wire.Fold(node + "\x00" + id) }

// examineRegistration records the release of a server, and whether a service belongs to a mesh. A later registration replaces an
// earlier one.
func (x *Examiner) examineRegistration(m *wire.RegisterRequest) {
	if m.Service == nil {
		return
	}
	if m.Service.ID == wire.ConsulService {
		x.found.Release = cmp.Or(m.Service.Meta["version"], x.found.Release)
	}
	id := serviceKey(m.Node, m.Service.ID)
	delete(x.meshServices, id)
	if description := DescribeMeshService(m.Node, m.Service); description != "" {
		x.meshServices[id] = description
	}
}

// DescribeMeshService returns a description of s if s belongs to a service mesh, which Lictor stores but does not serve.
// Otherwise it returns "".
func DescribeMeshService(node string, s *wire.NodeService) string {
	switch {
	case s.Kind != "":
		return fmt.Sprintf("the %s %s on node %s", strings.ReplaceAll(s.Kind, "-", " "), s.ID, node)
	case s.Connect != nil && s.Connect.Native:
		return fmt.Sprintf("the connect-native service %s on node %s", s.ID, node)
	}
	return ""
}

// Findings returns the result.
func (x *Examiner) Findings() Findings {
	f := x.found
	f.Refused = slices.Sorted(maps.Values(x.meshServices))
	if x.caProvider != "" && x.caProvider != "consul" {
		f.Refused = append(f.Refused, "the CA provider "+x.caProvider+", whose key is not in the cluster")
	}
	if x.hasPeering {
		f.Refused = append(f.Refused, "cluster peering")
	}
	if x.unusedObjects > 0 {
		f.Unused = []string{fmt.Sprintf("%d %s", x.unusedObjects,
			plural.Pick(x.unusedObjects, "config entry or intention", "config entries and intentions"))}
	}
	return f
}
