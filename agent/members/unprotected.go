package members

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Unprotected returns the live servers of a datacenter that protect its data less than another server does: by access control, by
// the verification of TLS peers, or by the encryption of backups. plan is that of lictor secure, and may be nil.
//
// While no server enforces, access control is only being tried out, and the servers may differ in that.
func Unprotected(lan []serf.Member, plan *wire.SecurePlan) (list []wire.UnprotectedServer) {
	servers := slices.DeleteFunc(Servers(lan), func(s Member) bool { return !s.Alive() })
	var wanted Protections
	var verified Verification
	primaries := 0
	for _, s := range servers {
		if s.Has().Includes(Enforcing) {
			wanted |= s.Has()
		}
		if s.Has().IsPrimary() {
			primaries++
		}
		verified |= s.Verifies()
	}
	// If the servers disagree about the primary datacenter, the minority is more likely to be wrong.
	isPrimaryDatacenter := primaries > len(servers)/2
	if isPrimaryDatacenter {
		wanted &^= Secondary | ClosedWhileDown
	}
	bestBackups, _ := BestBackupEncryption(lan, "")
	for _, s := range servers {
		lacks := slices.Concat((wanted & s.Lacks()).Lines(), (verified & s.LacksVerification(plan)).Lines())
		if isPrimaryDatacenter && s.Has().Includes(Secondary) {
			lacks = append(lacks, fmt.Sprintf("primary_datacenter = %q", s.Datacenter))
		}
		if key := s.Backups.Lacks(bestBackups); key != "" {
			lacks = append(lacks, key)
		}
		if len(lacks) > 0 {
			list = append(list, wire.UnprotectedServer{Node: s.Name, Lacks: lacks})
		}
	}
	slices.SortFunc(list, func(a, b wire.UnprotectedServer) int { return strings.Compare(a.Node, b.Node) })
	return list
}

// Verification is a set of the TLS settings that decide who gets a server's data over RPC.
type Verification uint8

const (
	verifyIncoming Verification = 1 << iota
	verifyHostname

	allVerification = 1<<iota - 1
)

// Incoming reports whether v has verify_incoming.
func (v Verification) Incoming() bool { return v&verifyIncoming != 0 }

// Lines returns the settings that an operator has to write to get the verification.
func (v Verification) Lines() (lines []string) {
	if v.Incoming() {
		lines = append(lines, "tls.internal_rpc.verify_incoming = true")
	}
	if v&verifyHostname != 0 {
		lines = append(lines, "tls.internal_rpc.verify_server_hostname = true")
	}
	return lines
}

// Verifies returns the verification that a server announces.
func (t Tags) Verifies() (v Verification) {
	if t.Encryption.RefusesRPC || t.Encryption.RPC == tlsutil.Strict {
		v |= verifyIncoming
	}
	if t.Encryption.Hostname {
		v |= verifyHostname
	}
	return v
}

// LacksVerification returns the verification that the files of a server are known to lack. A server of Consul announces nothing
// about it. The files do not matter if the server follows the plan of lictor secure: all agents do during a change, and afterwards
// the servers that have their certificate and their data from the cluster. plan may be nil.
func (t Tags) LacksVerification(plan *wire.SecurePlan) Verification {
	isMemberWithPlan := plan.Decides() && t.Encryption.Issued && t.Cluster != wire.NoCluster
	if !t.Encryption.Known() || plan.Changes() || isMemberWithPlan {
		return 0
	}
	return allVerification &^ t.Verifies()
}
