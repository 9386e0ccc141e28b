package fsm

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"lictor/agent/server/state"
	"lictor/plural"
	"lictor/rpc/wire"
)

// Examiner looks for what Lictor would not serve in Consul's data.
type Examiner struct {
	// ByLictor is true if the data has something that only Lictor writes. Then there is nothing to take over.
	ByLictor bool
	mesh     map[string]string // kinds of proxies and gateways, by node and ID
	provider string            // of the CA
	peering  bool
	unused   int // config entries and intentions
	found    Findings
}

// Findings is what an Examiner has found.
type Findings struct {
	Refused []string // Lictor does not serve it: the cluster cannot be taken over
	Unused  []string // Lictor keeps it, and does not use it
	ACLs    bool     // there are tokens: the configuration must turn access control on
	// UndatedNodes says that a snapshot lacks the indexes of nodes. A server that restores it has other ones than the server that saved it.
	UndatedNodes bool
	Records      int // of a snapshot
}

// NewExaminer returns an Examiner that has seen nothing.
func NewExaminer() *Examiner { return &Examiner{mesh: map[string]string{}} }

// Snapshot examines a snapshot. It returns an error if Lictor cannot read it.
func (x *Examiner) Snapshot(src io.Reader) error {
	_, err := readRecords(src, x.record)
	if errors.Is(err, ErrUnknownEntry) {
		return fmt.Errorf("this data cannot be taken over: %w", err)
	}
	return err
}

func (x *Examiner) record(r Record) error {
	x.found.Records++
	x.found.UndatedNodes = x.found.UndatedNodes || r.undated
	if r.format1 {
		x.ByLictor = true
	} else if !r.portable {
		x.see(MessageType(r.kind), r.value)
	}
	return nil
}

// Entry examines a log entry.
func (x *Examiner) Entry(b []byte) {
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
			x.see(t, body)
		}
	case ACLToken, ACLBootstrap:
		x.found.ACLs = true
	case configEntry:
		x.unused++
	case recordPeering, 38, 40:
		x.peering = true
	}
}

// see examines the value of a record, or the body of an entry.
func (x *Examiner) see(t MessageType, value any) {
	switch v := value.(type) {
	case *wire.RegisterRequest:
		x.register(v)
	case *wire.DeregisterRequest:
		maps.DeleteFunc(x.mesh, func(id, _ string) bool {
			return id == serviceKey(v.Node, v.ServiceID) || v.ServiceID == "" && v.CheckID == "" && strings.HasPrefix(id, serviceKey(v.Node, ""))
		})
	case *metadataRequest:
		x.see(t, &v.Entry)
	case *state.Metadata:
		x.ByLictor = x.ByLictor || strings.HasPrefix(v.Key, state.LictorPrefix)
	case *caRequest:
		if v.Config != nil {
			x.provider = state.Text(v.Config, "Provider")
		}
	case *wire.ACLToken:
		x.found.ACLs = true
	}
	switch byte(t) {
	case state.KindCAConfig:
		x.provider = state.Text(*value.(*object), "Provider")
	case state.KindIntention, state.KindConfigEntry:
		x.unused++
	case recordPeering:
		x.peering = true
	}
}

func serviceKey(node, id string) string { return wire.Fold(node + "\x00" + id) }

func (x *Examiner) register(m *wire.RegisterRequest) {
	if m.Service == nil {
		return
	}
	id := serviceKey(m.Node, m.Service.ID)
	delete(x.mesh, id)
	if what := NotServed(m.Node, m.Service); what != "" {
		x.mesh[id] = what
	}
}

// NotServed describes a service that Lictor keeps, and does not serve: it belongs to a mesh. It returns "" for others.
func NotServed(node string, s *wire.NodeService) string {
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
	f.Refused = slices.Sorted(maps.Values(x.mesh))
	if x.provider != "" && x.provider != "consul" {
		f.Refused = append(f.Refused, "the CA provider "+x.provider+", whose key is not in the cluster")
	}
	if x.peering {
		f.Refused = append(f.Refused, "cluster peering")
	}
	if x.unused > 0 {
		f.Unused = []string{fmt.Sprintf("%d %s", x.unused, plural.Pick(x.unused, "config entry or intention", "config entries and intentions"))}
	}
	return f
}
