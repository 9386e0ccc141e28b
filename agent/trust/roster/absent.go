package roster

import (
	"slices"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file finds the servers that have missed an eviction, and could form a second cluster with the stolen server. Such a server has the
// old CA and the old Raft configuration on its disk. If it starts and reaches the thief, the two may elect a leader, and serve every agent
// that has missed the eviction too. Nothing in the real cluster can prevent that, so the operator must know.

// AbsentServer is a member that is a server, and is off.
type AbsentServer struct {
	Key string // its key ID
	// IsExpected means that the cluster waits for the server: it has not left, and has been neither replaced nor given up.
	IsExpected bool
}

// QuorumWithThief returns the keys of those absent servers that may be a majority of their last Raft configuration, together with stolen
// servers. published are the cluster's statements, the newest first. The statements stand for the configurations: a server is at one that
// lists it, and not before the last one that it has signed.
//
// A server that nobody expects counts only if it could not follow the real cluster by a chain of proofs. Otherwise each server that was
// retired in the last month would count.
func QuorumWithThief(published []wire.SignedStatement, stolenKeys []string, absent []AbsentServer) (keys []string) {
	absent = slices.Clone(absent) // those that may be at the statement s, or at an earlier one
	wasListed := map[string]bool{}
	var next *Statement // the statement after s
	var nextSignatures int
	isProven := true // the way from s to the newest statement
	for _, signed := range published {
		s, err := Parse(signed.Text)
		if err != nil || len(absent) == 0 {
			break
		}
		isProven = isProven && (next == nil || !s.MakesMembersWait(next, nextSignatures))
		next, nextSignatures = s, len(signed.Signatures)
		absent = slices.DeleteFunc(absent, func(a AbsentServer) bool { return wasListed[a.Key] && !s.HasServer(a.Key) }) // it has joined after s

		var partners []string
		for _, a := range absent {
			if wasListed[a.Key] = s.HasServer(a.Key); wasListed[a.Key] && (a.IsExpected || !isProven) {
				partners = append(partners, a.Key)
			}
		}
		if stolen := s.countServers(stolenKeys); stolen > 0 && stolen+len(partners) >= s.Majority() {
			keys = union(keys, partners)
		}
		absent = slices.DeleteFunc(absent, func(a AbsentServer) bool { return signed.Signatures[a.Key] != nil })
	}
	return keys
}

// countServers returns how many servers of s have one of the keys with these IDs.
func (s *Statement) countServers(keyIDs []string) (n int) {
	for _, server := range s.Servers {
		if slices.Contains(keyIDs, tlsutil.KeyID(server.Key)) {
			n++
		}
	}
	return n
}
