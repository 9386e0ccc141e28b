package fsm

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"lictor/agent/server/state"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// Examiner scans a snapshot of Consul for features that Lictor does not support. A LogExaminer also takes the log that follows
// the snapshot.
type Examiner struct {
	// ByLictor is true if the data contains something that only Lictor writes. In that case there is nothing to take over.
	ByLictor         bool
	meshServices     []string // descriptions of the mesh services
	caProvider       string   // the provider in the configuration of the CA
	hasPeering       bool
	consulServices   []*wire.NodeService // the instances with the name "consul"
	legacyTokens     []string            // their accessor IDs
	isLictorsArchive bool                // the snapshot has Lictor's metadata in its form for archives
	unusedObjects    int                 // the number of config entries and intentions
	found            Findings
}

// Findings is what an Examiner has found.
type Findings struct {
	Refused []string // unsupported features that prevent a takeover
	Unused  []string // data that Lictor stores but does not use
	ACLs    bool     // there are tokens: the configuration must turn access control on
	// RevivedTokens has the accessor IDs of the legacy tokens whose rules Consul ignores. They prevent a takeover: see LegacyTokenError.
	RevivedTokens []string
	// ACLsWereOn is true if the last leader was a Lictor server with ACLs enabled. Only such a leader records the uses of tokens.
	ACLsWereOn bool
	// UndatedNodes is true if a snapshot lacks the Raft indexes of nodes. A server that restores this snapshot gets
	// different indexes than the server that saved it.
	UndatedNodes bool
	Records      int // the number of records in the snapshot
	Entries      int // the number of entries in the log
	// Release is the oldest version among the servers in the catalog, such as "1.7.3", or "" if there is none. A server that was replaced
	// already may have a newer one.
	Release string
}

// NewExaminer returns an Examiner that has seen nothing.
func NewExaminer() *Examiner { return &Examiner{} }

// Snapshot examines a snapshot. It returns an error if Lictor cannot read it.
func (x *Examiner) Snapshot(src io.Reader) error {
	err := readRecords(src, x.examineRecord)
	return explainUnreadable(err)
}

// explainUnreadable adds the consequence to the error for a record of an unknown type.
func explainUnreadable(err error) error {
	if errors.Is(err, ErrUnknownEntry) {
		return fmt.Errorf("this data cannot be taken over: %w", err)
	}
	return err
}

func (x *Examiner) examineRecord(r Record) error {
	x.found.Records++
	x.found.UndatedNodes = x.found.UndatedNodes || r.undated
	x.isLictorsArchive = x.isLictorsArchive || r.portable
	if r.format1 {
		x.ByLictor = true
	} else if !r.portable { // skip Lictor's metadata in its form for archives (see Portable), as a server that starts from it would
		x.examineValue(MessageType(r.kind), r.value)
	}
	return nil
}

// examineValue examines the value of a record.
func (x *Examiner) examineValue(t MessageType, value any) {
	switch v := value.(type) {
	case *wire.RegisterRequest:
		x.examineRegistration(v)
	case *state.Metadata:
		x.ByLictor = x.ByLictor || strings.HasPrefix(v.Key, state.LictorPrefix)
		// This key has the time at which the leader began to track the uses of tokens. It exists only while ACLs are on.
		x.found.ACLsWereOn = x.found.ACLsWereOn || v.Key == state.UsesSinceKey
	case *wire.ACLToken:
		x.found.ACLs = true
		if v.Legacy() {
			x.legacyTokens = append(x.legacyTokens, legacyTokenName(v))
		}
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

// examineRegistration records the release of a server, and whether a service belongs to a mesh.
func (x *Examiner) examineRegistration(m *wire.RegisterRequest) {
	if m.Service == nil {
		return
	}
	if m.Service.Service == wire.ConsulService {
		x.consulServices = append(x.consulServices, m.Service)
	}
	if description := DescribeMeshService(m.Node, m.Service); description != "" {
		x.meshServices = append(x.meshServices, description)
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
	f.Release = state.OldestRelease(x.consulServices)
	f.Refused = slices.Sorted(slices.Values(x.meshServices))
	if x.caProvider != "" && x.caProvider != "consul" {
		f.Refused = append(f.Refused, "the CA provider "+x.caProvider+", whose key is not in the cluster")
	}
	if x.hasPeering {
		f.Refused = append(f.Refused, "cluster peering")
	}
	if state.IgnoresLegacyRules(f.Release) && !x.ByLictor && !x.isLictorsArchive {
		f.RevivedTokens = slices.Sorted(slices.Values(x.legacyTokens))
	}
	if x.unusedObjects > 0 {
		f.Unused = []string{fmt.Sprintf("%d %s", x.unusedObjects,
			plural.Pick(x.unusedObjects, "config entry or intention", "config entries and intentions"))}
	}
	return f
}
