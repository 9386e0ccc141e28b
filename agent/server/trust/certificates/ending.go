package certificates

import (
	"slices"
	"time"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file finds the members whose rows will soon end, such as a spare machine that is switched off. It leaves out those that were probably
// removed for good: members of a fleet, and members whose name a later one has.

// rowWarning is how long before its end a row counts as ending, but at most a quarter of RenewExpiredFor.
const rowWarning = 7 * 24 * time.Hour

// recordEndingRows selects the rows for endingMembers, which is called too often to read the whole roster. away is the result of AwayKeys.
func (iss *Issuer) recordEndingRows(rows []*wire.RosterRow, away map[string]bool) {
	isFleetToken := map[string]bool{}
	_, tokens := iss.cfg.State().JoinTokens(nil)
	for _, t := range tokens {
		isFleetToken[t.ID] = t.IsForFleet()
	}
	isReplaced := roster.Away(rows, func(string) bool { return true })
	var keys []string
	for _, row := range rows {
		isNearEnd := away[row.Key] && iss.timeLeft(row) <= min(rowWarning, iss.cfg.Lifetimes.Absence()/4)
		if isNearEnd && !isReplaced[row.Key] && !isFleetToken[row.Token] {
			keys = append(keys, row.Key)
		}
	}
	iss.endingRows.Store(&keys)
}

// endingMembers returns the sorted names of the members that are down, and will soon need a join token. Only the leader knows them.
func (iss *Issuer) endingMembers() (nodes []string) {
	keys := iss.endingRows.Load()
	if keys == nil {
		return nil
	}
	for _, key := range *keys {
		if row := iss.memberRow(key); row != nil && iss.liveMember(row.Node) == nil {
			nodes = append(nodes, row.Node)
		}
	}
	slices.Sort(nodes)
	return nodes
}
