// Package changes judges what a reload does to this agent's encryption. It says which new settings are weaker, tries new TLS settings
// against the servers, names the agents that a change cuts off, and describes the change for the operator. Packages tlsutil and gossip
// apply it.
package changes

import (
	"fmt"
	"maps"
	"slices"

	"lictor/internal/text/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// SecurityLowered begins the warning about a reload that has lowered security.
const SecurityLowered = "SECURITY WAS LOWERED: "

// addPosture adds the posture (the level of encryption) of gossip or RPC to the report, before and after the reload.
func addPosture(rep *wire.ReloadReport, name string, before, after tlsutil.Posture) {
	if before == after {
		rep.Unchanged = append(rep.Unchanged, fmt.Sprintf("%s: %s", name, after))
	} else {
		rep.Changed = append(rep.Changed, fmt.Sprintf("%s: %s -> %s", name, before, after))
	}
}

// maxCutOffWarnings is the maximum number of agents that EarlyStepWarnings names.
const maxCutOffWarnings = 5

// EarlyStepWarnings names each agent that this agent could talk to before the reload, but cannot talk to after it. Encryption
// is turned on in steps. Two agents lose contact if one of them takes a step before the other is ready.
//
// brokenBefore and brokenAfter map node names to the reason why traffic with the node fails.
func EarlyStepWarnings(brokenBefore, brokenAfter map[string]string) (warnings []string) {
	cutOff := slices.DeleteFunc(slices.Sorted(maps.Keys(brokenAfter)), func(node string) bool { return brokenBefore[node] != "" })
	for i, node := range cutOff {
		if i == maxCutOffWarnings {
			return append(warnings,
				fmt.Sprintf("this step was too early for %s: run lictor encryption status", plural.Count(len(cutOff)-i, "more agent")))
		}
		warnings = append(warnings, "this step was too early: "+brokenAfter[node])
	}
	return warnings
}
