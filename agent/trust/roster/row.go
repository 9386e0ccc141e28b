// Package roster has the rules by which a cluster knows its members. All of them are pure functions, without clock, network or
// disk, so that a test can go through all orders of events.
//
//   - row.go: who is a member. A member is its identity key, and has a row in Raft.
//   - node.go: which node of the catalog is a member's own.
//   - statement.go: what the servers publish about their CAs and their keys. gossipkey.go and revocations.go have the rest.
//   - trust.go: which statements a member believes.
//   - eviction.go: the leader's next step after a machine was stolen. absent.go finds the servers that its thief could still win.
//
// A member is an agent with a certificate from the cluster. It keeps its identity key, in authority/member.pem, for as long as it is a
// member. Its row has its names, its role, its join token, and the CAs whose key it has had. A server that joins again as a client deletes
// the key of the CA, but the roster still records that the machine has had it. Agents with hand-made certificates or auto_encrypt, and
// agents of Consul, have no row. A restore keeps the rows of the running cluster; a new cluster with the old CA takes those of the snapshot.
//
// Statements are numbered, and a majority of the servers in one statement sign the next. They have no secrets, and everybody who reaches
// the RPC port can read them. A member stores the newest one, and asks all servers that it knows for later ones: when it is refused, when
// it meets an unknown gossip key, and at its start, which a silent server delays by up to three seconds. Datacenters that "lictor secure"
// has encrypted follow each other's statements in the same way. Whoever has seen a statement gives and takes nothing
// below its number. Only a new join token leads elsewhere.
//
// The rules do not help a member that reaches the thief but no working cluster, or whose last known servers were stolen in their majority.
// They cannot tell a perfect copy of a machine from the machine.
package roster

import (
	"crypto/x509"
	"net"
	"slices"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// HasName reports whether names has name, in any case.
func HasName(names []string, name string) bool {
	return slices.ContainsFunc(names, func(n string) bool { return wire.SameName(n, name) })
}

// IsMember reports whether the holder of the key of row may renew its certificate. row may be nil.
func IsMember(row *wire.RosterRow, revocations []*wire.Revocation) bool {
	return row != nil && !row.Ended && row.InvitedKey == "" && !IsRevoked(row, revocations)
}

// RowOf returns the row of the agent that has a certificate with this node name and role.
func RowOf(cert *x509.Certificate, node string, role tlsutil.Role) *wire.RosterRow {
	return &wire.RosterRow{
		Key: tlsutil.KeyIDOf(cert), Node: node, CertName: node, Server: role == tlsutil.RoleServer, Since: tlsutil.MemberSince(cert),
		DNSNames: cert.DNSNames, IPs: cert.IPAddresses,
	}
}

// Invitation returns the row that lets a client agent get its first certificate for an announced key. Its join time is so early that every
// revocation of the name applies to that certificate, even one that the issuing server has not applied yet.
func Invitation(node, announcedKey string, addr net.IP, hasLeft bool) *wire.RosterRow {
	return &wire.RosterRow{
		Key: wire.InvitationKey(node), Node: node, CertName: node, IPs: []net.IP{addr}, Since: time.Unix(1, 0).UTC(),
		InvitedKey: announcedKey, HasLeft: hasLeft,
	}
}

// IsInvited reports whether row is an invitation that counts. None does if the cluster needs no certificates, or if the operator has named the
// node in -except. row and plan may be nil.
func IsInvited(row *wire.RosterRow, plan *wire.SecurePlan, revocations []*wire.Revocation) bool {
	encrypts := plan.HasStep() && max(plan.Step, plan.Target) > wire.SecurePlain
	return row != nil && row.InvitedKey != "" && encrypts && !plan.Excepts(row.Node) && !IsRevoked(row, revocations)
}

// IsRevoked reports whether a revocation applies to a row. One that an earlier build has stored has only a name and a time.
func IsRevoked(row *wire.RosterRow, revocations []*wire.Revocation) bool {
	return slices.ContainsFunc(revocations, func(r *wire.Revocation) bool {
		byName := wire.SameName(r.Node, row.CertName) && !row.Since.After(r.Time)
		return byName || slices.Contains(r.Keys, row.Key)
	})
}

// Claim is what the holder of an identity key says about itself, with what the leader has found out about that.
type Claim struct {
	Node   string   // its present name
	HadCAs []string // the CAs whose private keys a client agent may have had
	// OldNameAnswers means that an agent answers under the name that the row has.
	OldNameAnswers bool
	// NameIsFree means that no other member has the name Node.
	NameIsFree bool
	// LiveNames are those of the row's other names that gossip shows as alive.
	LiveNames []string
}

// A row keeps up to maxOtherNames other names, and up to maxLiveNames while clones run under them.
const maxOtherNames, maxLiveNames = 64, 1024

// Update returns the row after a claim, which the caller must store even if the claim is refused. One key has one name at a time: if an
// agent still answers under the old name, the claim comes from a copy of its files. The refusal is then wire.ErrClone, and the row gets
// the name of the clone among its other names, because that machine has the key too.
func Update(row wire.RosterRow, c Claim) (_ wire.RosterRow, refusal error) {
	row.FormerCAs = union(row.FormerCAs, c.HadCAs)
	if wire.SameName(c.Node, row.Node) {
		return row, nil
	}
	if !HasName(row.OtherNames, c.Node) {
		row.OtherNames = append(withRoomForName(row, c.LiveNames), c.Node)
	}
	if c.OldNameAnswers {
		return row, wire.ErrClone
	}
	row.Node, row.NameWasFree = c.Node, c.NameIsFree
	return row, nil
}

// withRoomForName returns a copy of the other names in a row, without the oldest ones if the row is full. Names in use are dropped last,
// because an operator evicts a machine by the name that it has now.
func withRoomForName(row wire.RosterRow, liveNames []string) []string {
	names := slices.Clone(row.OtherNames)
	isUnused := func(name string) bool { return !wire.SameName(name, row.Node) && !HasName(liveNames, name) }
	for len(names) >= maxOtherNames {
		i := slices.IndexFunc(names, isUnused)
		if i < 0 {
			return names[max(0, len(names)+1-maxLiveNames):]
		}
		names = slices.Delete(names, i, i+1)
	}
	return names
}

// Machine is what the roster knows about the machine that an operator names.
type Machine struct {
	// Names has the operator's name first. The machine's present name and the one in its certificates follow, unless another member
	// has them too.
	Names     []string
	Keys      []string  // the IDs of its identity keys; empty if the roster does not know the name
	Since     time.Time // the latest join time of its rows
	Server    bool      // it may have the private key of each CA of the cluster
	FormerCAs []string  // the CAs whose private keys it may have had before it became a client
}

// Find returns the machine that has a name, in gossip or in its certificates, or else the one that once had the name. It returns several
// such rows as one machine: each time that a machine has joined, it has made a key.
func Find(rows []*wire.RosterRow, name string) Machine {
	isMeant := func(row *wire.RosterRow) bool { return HasName([]string{row.Node, row.CertName}, name) }
	if !slices.ContainsFunc(rows, isMeant) {
		isMeant = func(row *wire.RosterRow) bool { return HasName(row.OtherNames, name) }
	}
	var linked []string // the names in its certificates that further keys of the machine may have
	for _, row := range rows {
		sharesName := func(other *wire.RosterRow) bool { return isMeant(other) && wire.SameName(other.CertName, row.CertName) }
		if row.HasOtherKeys && slices.ContainsFunc(rows, sharesName) {
			linked = append(linked, row.CertName)
		}
	}
	m := Machine{Names: []string{name}}
	var names, namesOfOthers []string
	for _, row := range rows {
		if !isMeant(row) && !HasName(linked, row.CertName) {
			namesOfOthers = append(namesOfOthers, row.Node, row.CertName)
			continue
		}
		names = append(names, row.Node, row.CertName)
		m.Keys = append(m.Keys, row.Key)
		m.Server = m.Server || row.Server
		m.FormerCAs = append(m.FormerCAs, row.FormerCAs...)
		if row.Since.After(m.Since) {
			m.Since = row.Since
		}
	}
	for _, other := range names {
		if !HasName(m.Names, other) && !HasName(namesOfOthers, other) {
			m.Names = append(m.Names, other)
		}
	}
	return m
}

// HadKeyOf reports whether the machine may have had the private key of one of cas, which are the CAs of the cluster.
func (m Machine) HadKeyOf(cas []string) bool { return m.Server || Overlap(m.FormerCAs, cas) }

// Overlap reports whether two lists have an entry in common.
func Overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(entry string) bool { return slices.Contains(b, entry) })
}

// union returns the entries of all lists, sorted and without duplicates.
func union(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}

// Away returns the keys of the rows whose members are not alive. Of several rows with one name, only the newest can be alive.
func Away(rows []*wire.RosterRow, isAlive func(name string) bool) map[string]bool {
	newest, away := map[string]uint64{}, map[string]bool{}
	for _, row := range rows {
		newest[wire.Fold(row.Node)] = max(newest[wire.Fold(row.Node)], row.CreateIndex)
	}
	for _, row := range rows {
		if row.CreateIndex < newest[wire.Fold(row.Node)] || !isAlive(row.Node) {
			away[row.Key] = true
		}
	}
	return away
}

// Age returns a row at an age of the roster. The row ends when its member has been away for longer than limit. It is then deleted, which
// keep reports, unless an eviction must still learn from it that the machine has had the key of a CA.
func Age(row wire.RosterRow, isAway bool, age, limit time.Duration) (_ wire.RosterRow, keep bool) {
	switch {
	case !isAway && row.InvitedKey == "": // anybody can be alive under the name in an invitation
		row.AwaySince = 0
	case row.AwaySince == 0:
		row.AwaySince = age
	case TimeLeft(row, age, limit) < 0:
		row.Ended = true
	}
	return row, !row.Ended || row.Server || len(row.FormerCAs) > 0
}

// TimeLeft returns how much longer a member can stay away, at an age of the roster. The result is negative if its time is over.
func TimeLeft(row wire.RosterRow, age, limit time.Duration) time.Duration {
	if row.InvitedKey != "" {
		limit = wire.AdoptionPeriod
	}
	if row.AwaySince == 0 {
		return limit
	}
	return limit - (age - row.AwaySince)
}
