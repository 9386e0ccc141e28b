package certificates

import (
	"slices"
	"time"

	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file has the notices that remind of an end which the operator has chosen, and may have forgotten.

// Reminders returns the notices about join tokens and rows that will soon expire. Only the leader knows about the rows.
func (iss *Issuer) Reminders() wire.Problems {
	return slices.Concat(iss.expiringJoinTokens(), iss.absentMembers())
}

// joinTokenWarning is how long before its expiry a fleet's join token causes a notice. The notice lasts at most a quarter of the token's life.
const joinTokenWarning = 30 * 24 * time.Hour

// expiringJoinTokens returns a notice if machines will soon be unable to join with their fleet's token. A newer token does not end the
// notice, because it may be for another fleet, or not deployed yet.
func (iss *Issuer) expiringJoinTokens() wire.Problems {
	tokens := slices.DeleteFunc(iss.OpenTokens(), func(t *wire.JoinToken) bool {
		isNearEnd := time.Until(t.Expires) <= min(joinTokenWarning, t.Expires.Sub(t.Created)/4)
		return !t.IsForFleet() || len(t.UsedBy) >= t.Uses || !isNearEnd
	})
	if len(tokens) == 0 {
		return nil
	}
	slices.SortFunc(tokens, func(a, b *wire.JoinToken) int { return a.Expires.Compare(b.Expires) })
	var ends []string
	for _, t := range tokens {
		ends = append(ends, t.ID+" at "+t.Expires.UTC().Format(time.RFC3339))
	}
	return wire.Problems{{
		Kind: wire.ProblemJoinToken,
		Text: "A join token with uses left expires at " + tokens[0].Expires.UTC().Format(time.RFC3339) + ". New machines cannot join with it after that.",
		Advice: "If you still need it, give new machines another one: lictor join-token create -uses=N -ttl=DURATION. " +
			"Then revoke the old one: lictor join-token revoke ID",
		Detail: "expiring join tokens: " + plural.ShortList(ends), // like the list of tokens, the IDs are only for operators
	}}
}

// absentMembers returns a notice if the rows of members that are down will soon end.
func (iss *Issuer) absentMembers() wire.Problems {
	nodes := iss.endingMembers()
	if len(nodes) == 0 {
		return nil
	}
	return wire.Problems{{
		Kind: wire.ProblemAbsent, Others: nodes[:min(len(nodes), plural.MaxListed)],
		Text: "These members have been down for so long that they will soon need a join token: " + plural.ShortList(nodes) + ".",
		// The leader records a member's return when it next ages the rows, which it does at least once an hour.
		Advice: "Start each one that you still need, and let it run for an hour. Machines that are gone for good need no action. " +
			"To see how much time is left: lictor authority members",
	}}
}
