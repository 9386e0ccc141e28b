package wire

import (
	"crypto/rand"
	"fmt"
	"strings"
	"time"
)

// ClusterIdentity distinguishes Raft clusters that meet in the gossip of one datacenter. It is stored in the state, and
// announced in gossip tags. The zero value means no identity: with Consul, in data of builds without identities, and during an unfinished
// takeover.
type ClusterIdentity struct {
	// ID begins with the time at which it was made, so the older of two IDs sorts first.
	ID string `json:",omitempty"`
	// From names the cluster that the data of this cluster comes from: its ID, FromUnnamed or FromUnknown. It is "" for a
	// cluster that began empty.
	From string `json:",omitempty"`
}

// Values of ClusterIdentity.From.
const (
	FromUnnamed = "-" // the same cluster had no identity before, or has had servers that announce none
	FromUnknown = "*" // a snapshot without an identity was restored
)

// NoCluster is the identity of a server that has no data yet.
var NoCluster = ClusterIdentity{ID: "new"}

// ErrOtherCluster is added to ErrNoServers by a client agent that has live servers in gossip, but none of its cluster.
const ErrOtherCluster Error = "the servers that run are of another cluster than this agent"

// Advice for operators if two clusters meet: on the servers, and on a client agent that reports ErrOtherCluster.
const (
	TwoClustersAdvice = "The two clusters share no data. Save what you need of the one that is to go. " +
		"Then stop its servers, move their data_dir/raft away, and start them: they join the other one."
	OtherClusterAdvice = "Start the servers of this agent's cluster. If they are gone for good, restore a snapshot of them into " +
		"the new cluster, or stop this agent, delete data_dir/serf/cluster.json and start it."
)

// NewClusterID returns a ClusterIdentity.ID. It is short, because the tags of a member have little room.
// It begins with the time in 1/256 seconds, so the older of two clusters has the lower ID.
func NewClusterID() string {
	var random [2]byte
	rand.Read(random[:])
	now := time.Now()
	return fmt.Sprintf("%08x%02x%x", uint32(now.Unix()), now.Nanosecond()/(1e9/256), random)
}

// ParseClusterIdentity reads the result of String.
func ParseClusterIdentity(s string) ClusterIdentity {
	id, from, _ := strings.Cut(s, ",")
	return ClusterIdentity{id, from}
}

func (c ClusterIdentity) String() string { return strings.TrimSuffix(c.ID+","+c.From, ",") }

// Named reports whether c identifies a cluster.
func (c ClusterIdentity) Named() bool { return c.ID != "" && c != NoCluster }

// Excludes reports whether a member with the announced identity certainly belongs to another cluster than c. That requires that
// the member announces an ID, and that the ID differs from c.ID. There are two exceptions:
//   - c is NoCluster: a server without data excludes nobody.
//   - c has no identity, and the member announces FromUnnamed. Both may be in one cluster that has just got its first identity,
//     which the member has learned sooner.
func (c ClusterIdentity) Excludes(announced ClusterIdentity) bool {
	if c == NoCluster || !announced.Named() || announced.ID == c.ID {
		return false
	}
	return c.Named() || announced.From != FromUnnamed
}

// AfterRestore returns the new identity of the cluster c after it has restored a snapshot. inSnapshot is the identity in the
// snapshot. The ID stays, and From depends on the snapshot:
//   - A snapshot of this cluster leaves From unchanged.
//   - A snapshot of another cluster sets From to the ID of that cluster.
//   - A snapshot without an identity sets From to FromUnknown, unless From is FromUnnamed. In that case this cluster once had no
//     identity, so the snapshot may be its own.
func (c ClusterIdentity) AfterRestore(inSnapshot ClusterIdentity) ClusterIdentity {
	switch {
	case inSnapshot.Named() && inSnapshot.ID != c.ID:
		c.From = inSnapshot.ID
	case !inSnapshot.Named() && c.From != FromUnnamed:
		c.From = FromUnknown
	}
	return c
}
