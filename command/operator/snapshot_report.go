package operator

import (
	"encoding/json"
	"maps"
	"net/http"
	"slices"

	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// restoredByConsul is the note for a restore without a report.
const restoredByConsul = "Warning: if the leader runs Consul, it has restored everything, with or without -acl. ACL tokens that you " +
	"deleted after the snapshot work again, so delete them again. Newer tokens are lost. If you are replacing servers, run " +
	"lictor takeover again before the next one, because autopilot's settings were restored too."

// restoreNotes returns a line for each way in which the cluster differs from the restored snapshot, or in which the
// cluster's tokens have changed. The report is in a response header. It is missing if the agent or the leader runs Consul.
func restoreNotes(answer http.Header) (notes []string) {
	var r wire.RestoreReport
	if json.Unmarshal([]byte(answer.Get(wire.RestoreHeader)), &r) != nil {
		if cli.AsConsul { // the user expects Consul's rule
			return nil
		}
		return []string{restoredByConsul}
	}
	if r.Datacenter != "" {
		notes = append(notes, "Warning: the snapshot is from another datacenter, "+cli.Escape(r.Datacenter)+". Its keys, nodes and services "+
			"have replaced those of this datacenter. If that was a mistake, restore a snapshot of this datacenter.")
	}
	if len(r.Evicted) > 0 {
		notes = append(notes, "Warning: deleted tokens work again, and these evicted machines may know them: "+
			cli.Escape(plural.List(r.Evicted))+". Delete their tokens again: lictor acl token list shows the tokens, and lictor acl token delete "+
			"removes one. An evicted server knows all older tokens.")
	}
	if len(r.LeftOut) > 0 {
		notes = append(notes, "Not restored: "+kindsText(r.LeftOut)+". The cluster does not have them, or has a different version.")
	}
	if len(r.Kept) > 0 {
		notes = append(notes, "Still valid, although not in the snapshot: "+kindsText(r.Kept)+".")
	}
	switch {
	case r.Unguarded:
		notes = append(notes, "Warning: the snapshot contains tokens, but this cluster has no access control. Anyone who can "+
			"reach it can read all data, including the tokens' secrets. Set acl.enabled = true on the servers.")
	case r.ACL == wire.ACLKept:
		notes = append(notes,
			"The cluster kept its own tokens and policies. To replace them with those in the snapshot, restore it with -acl.")
	case r.ACL == wire.ACLUnusable:
		notes = append(notes, "The cluster kept its own tokens and policies, because the snapshot contains no management token.")
	case cli.AsConsul: // in the remaining cases, Consul behaves the same
	case r.ACL == wire.ACLRestored:
		notes = append(notes, "The tokens and policies were restored from the snapshot, including any that were deleted since. "+
			"Use one of its tokens from now on.")
	case r.ACL == wire.ACLLocalRestored:
		notes = append(notes, "The local tokens, auth methods and binding rules were restored from the snapshot, including any that "+
			"were deleted since. The rest comes from the primary datacenter.")
	}
	if r.OtherCA {
		notes = append(notes, "The cluster kept its own CA, and does not trust the snapshot's CA. An agent that trusts only "+
			"that CA needs a join token.")
	}
	if r.NeedsJoinTokens {
		notes = append(notes, "The snapshot seems to be from another cluster. Each agent of that cluster needs a join token to join this one: "+
			"lictor join-token create")
	}
	return notes
}

// kindsText returns a text such as "1 policy and 2 tokens".
func kindsText(counts map[string]int) string {
	var parts []string
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, plural.Count(counts[kind], cli.Escape(kind)))
	}
	return plural.List(parts)
}
