package roster

import (
	"slices"

	"lictor/tlsutil"
)

// This file says which servers a member, or another datacenter, accepts while it decides whether to follow statements without a proof.
// Following them is final, and takes Patience. Refusing the servers that they shut out can be undone, and so begins at once.

// Unproven returns the last statement of each offered chain that a member at current may come to follow, but that lacks a proof.
func Unproven(current *Statement, offers []Offer, asker Asker) (ends []*Statement) {
	if current == nil || current.isConfirmed(offers) {
		return nil
	}
	for _, offer := range offers {
		end := current
		for range offer.Statements { // a thief's chain may be a circle
			next := end.unprovenIn(offer, asker)
			if next == nil {
				break
			}
			end = next
		}
		if end != current {
			ends = append(ends, end)
		}
	}
	return ends
}

// AcceptedServers returns the key IDs of the only servers that a caller accepts who has been offered statements, or nil for no limit.
// trustedCAs are the fingerprints of the CAs with which it verifies those servers.
//
// A statement that retires one of them says that its key may be stolen. A certificate then proves nothing, and only the servers in that
// statement count. Other statements limit nobody: the caller would accept a server's certificate after it has followed them, too.
func AcceptedServers(statements []*Statement, trustedCAs []string) (keys []string) {
	for _, s := range statements {
		if s == nil || len(s.Servers) == 0 || !Overlap(s.RetiredCAs, trustedCAs) {
			continue
		}
		if keys == nil {
			for _, server := range s.Servers {
				keys = append(keys, tlsutil.KeyID(server.Key))
			}
		}
		keys = slices.DeleteFunc(keys, func(key string) bool { return !s.HasServer(key) })
	}
	return keys
}
