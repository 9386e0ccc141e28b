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
// the verification of TLS peers, or by the encryption of backups. plan is the datacenter's plan for "lictor secure", and may be nil.
//
// While no server enforces its ACLs, access control is only being tried out, and the servers may have different ACL settings.
func Unprotected(lan []serf.Member, plan *wire.SecurePlan) (list []wire.UnprotectedServer) {
	servers := slices.DeleteFunc(Servers(lan), func(s Member) bool { return !s.Alive() })
	// Each server should have every protection of an enforcing server, and every verification of any server.
	var wantedProtections Protections
	var wantedVerification Verification
	primaries := 0
	for _, s := range servers {
		if s.Has().Includes(Enforcing) {
			wantedProtections |= s.Has()
		}
		if s.Has().IsPrimary() {
			primaries++
		}
		wantedVerification |= s.Verifies()
	}
	// If the servers disagree about the primary datacenter, the minority is more likely to be wrong.
	isPrimaryDatacenter := primaries > len(servers)/2
	if isPrimaryDatacenter {
		wantedProtections &^= Secondary | ClosedWhileDown // these exist only in a secondary datacenter
	}
	bestBackups, _ := BestBackupEncryption(lan, "")
	for _, s := range servers {
		missingSettings := slices.Concat((wantedProtections & s.Lacks()).Lines(), (wantedVerification & s.LacksVerification(plan)).Lines())
		if isPrimaryDatacenter && s.Has().Includes(Secondary) {
			missingSettings = append(missingSettings, fmt.Sprintf("primary_datacenter = %q", s.Datacenter))
		}
		if missingKey := s.Backups.Lacks(bestBackups); missingKey != "" {
			missingSettings = append(missingSettings, missingKey)
		}
		if len(missingSettings) > 0 {
			list = append(list, wire.UnprotectedServer{Node: s.Name, Lacks: missingSettings})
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

// LacksVerification returns the verification that the configuration files of a server are known to lack. plan may be nil. The
// result is 0 if the tags say nothing about the files:
//   - The server announces no encryption, like a server of Consul.
//   - "lictor secure" is changing the encryption. All agents then take their settings from the plan, and not from their files.
//   - "lictor secure" has run, and the server has its certificate and its data from the cluster. Such a server keeps following
//     the plan.
func (t Tags) LacksVerification(plan *wire.SecurePlan) Verification {
	hasPlan := plan.HasStep()
	followsPlan := hasPlan && t.Encryption.Issued && t.Cluster != wire.NoCluster
	if !t.Encryption.Known() || plan.Changes() || followsPlan {
		return 0
	}
	return allVerification &^ t.Verifies()
}
