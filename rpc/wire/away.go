package wire

import (
	"slices"
	"strings"
	"time"
)

// AwayAgent is an agent that belongs to the cluster, and cannot take part in a change now: a member that has failed, or
// a LostServer. An agent that has left by itself is not away.
type AwayAgent struct {
	Node       string // "" for a datacenter without a live server
	Datacenter string
	Server     bool
	// CatchesUp means that the agent has a certificate from the cluster's own CA. When the agent is back, it uses that certificate to
	// ask for the gossip keys and for the steps of "lictor secure" that it has missed. In a reply about gossip keys, it is false for a
	// client with auto_encrypt, which cannot do that.
	CatchesUp bool
	// Adopts is true for a client agent that may have no certificate yet. The steps of "lictor secure" do not wait for this agent. It
	// gets its first certificate (see AdoptRequest) if it is back within AdoptionPeriod.
	Adopts bool `codec:",omitempty" json:",omitempty"`
}

// AdoptionPeriod is how long a client agent can get its first certificate after the cluster has begun to encrypt without it.
const AdoptionPeriod = 72 * time.Hour

// statusFailed is the Status of an EncryptionRow whose agent is away.
const statusFailed = "failed"

// IsAway reports whether the row is that of an agent that is away.
func (r *EncryptionRow) IsAway() bool { return r.Status == statusFailed }

// WithAway returns a copy of rows, sorted by name, with an added row for each of awayAgents that has no row. Such a row is
// missing for a lost server, because gossip no longer lists that server.
func WithAway(rows []EncryptionRow, awayAgents []AwayAgent) []EncryptionRow {
	listed := map[string]bool{}
	for i := range rows {
		listed[Fold(rows[i].Node)] = true
	}
	result := slices.Clone(rows)
	for _, a := range awayAgents {
		if !listed[Fold(a.Node)] {
			result = append(result, EncryptionRow{
				Node: a.Node, Datacenter: a.Datacenter, Server: a.Server, Status: statusFailed, CertIssued: a.CatchesUp,
			})
		}
	}
	slices.SortStableFunc(result, func(a, b EncryptionRow) int { return strings.Compare(a.Node, b.Node) })
	return result
}
