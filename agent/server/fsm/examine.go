package fsm

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Examiner looks for what this program would not serve in the data of another program of the family.
type Examiner struct {
	// ByLictor is true if the data has something that only this program writes. Then there is nothing to take over.
	ByLictor bool
	mesh     map[string]string // kinds of proxies and gateways, by node and ID
	provider string            // of the CA
	peering  bool
	kept     map[string]int // what is kept and not used
	tokens   int
	undated  bool
	records  int
}

// Findings is what an Examiner has found.
type Findings struct {
	Refused []string // this program does not serve it: the cluster cannot be taken over
	Unused  []string // this program keeps it, and does not use it
	ACLs    bool     // there are tokens: the configuration must turn access control on
	// UndatedNodes says that a snapshot lacks the indexes of nodes. A server that restores it has other ones than the server that saved it.
	UndatedNodes bool
	Records      int // of a snapshot
}

// NewExaminer returns an Examiner that has seen nothing.
func NewExaminer() *Examiner { return &Examiner{mesh: map[string]string{}, kept: map[string]int{}} }

// Snapshot examines a snapshot. It returns an error if this program cannot read it.
func (x *Examiner) Snapshot(src io.Reader) error {
	err := Inspect(src, func(r Record) error {
		x.record(r)
		x.records++
		return nil
	})
	if errors.Is(err, ErrUnknownEntry) {
		return fmt.Errorf("this data cannot be taken over: %w", err)
	}
	return err
}

func (x *Examiner) record(r Record) {
	f, ok := r.raw.(familyRecord)
	if !ok { // a snapshot of format 1
		x.ByLictor = true
		return
	}
	switch v := f.value.(type) {
	case *wire.RegisterRequest:
		x.register(v)
		x.undated = x.undated || f.undated
	case *metadata:
		x.ByLictor = x.ByLictor || !f.portable && strings.HasPrefix(v.Key, state.LictorPrefix)
	case *wire.ACLToken:
		x.tokens++
	case *object:
		if f.kind == recordCAConfig {
			x.provider = state.Text(*v, "Provider")
		} else if f.kind == byte(intention) {
			x.kept["config entries and intentions"]++
		}
	case *[]byte:
		switch f.kind {
		case byte(configEntry):
			x.kept["config entries and intentions"]++
		case 35:
			x.peering = true
		}
	}
}

// Entry examines a log entry.
func (x *Examiner) Entry(b []byte) {
	if len(b) < 2 || b[1] == firstVersion {
		x.ByLictor = x.ByLictor || len(b) >= 2
		return
	}
	switch MessageType(b[0]) {
	case Register:
		m := new(wire.RegisterRequest)
		if decodeFamily(b[1:], m) == nil {
			x.register(m)
		}
	case Deregister:
		m := new(wire.DeregisterRequest)
		if decodeFamily(b[1:], m) == nil {
			maps.DeleteFunc(x.mesh, func(id, _ string) bool {
				return id == serviceKey(m.Node, m.ServiceID) || m.ServiceID == "" && m.CheckID == "" && strings.HasPrefix(id, serviceKey(m.Node, ""))
			})
		}
	case systemMetadata:
		m := new(metadataRequest)
		x.ByLictor = x.ByLictor || decodeFamily(b[1:], m) == nil && strings.HasPrefix(m.Entry.Key, state.LictorPrefix)
	case connectCA:
		m := new(caRequest)
		if decodeFamily(b[1:], m) == nil && m.Config != nil {
			x.provider = state.Text(m.Config, "Provider")
		}
	case ACLToken, ACLBootstrap:
		x.tokens++
	case configEntry:
		x.kept["config entries and intentions"]++
	case 35, 38, 40:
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

// NotServed describes a service that this program keeps, and does not serve: it belongs to a mesh. It returns "" for others.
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
func (x *Examiner) Findings() (f Findings) {
	f.Refused = slices.Sorted(maps.Values(x.mesh))
	if x.provider != "" && x.provider != "consul" {
		f.Refused = append(f.Refused, "the CA provider "+x.provider+", whose key is not in the cluster")
	}
	if x.peering {
		f.Refused = append(f.Refused, "cluster peering")
	}
	for what, n := range x.kept {
		f.Unused = append(f.Unused, fmt.Sprintf("%d %s", n, what))
	}
	f.ACLs, f.UndatedNodes, f.Records = x.tokens > 0, x.undated, x.records
	return f
}
