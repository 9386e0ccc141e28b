package evict

import (
	"slices"
	"strings"

	"lictor/internal/text/plural"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// This file tells lictor health what remains of evictions.

// whatRemains says how far an open eviction is.
func whatRemains(goal *wire.Eviction) string {
	revoked := "the certificates of " + goal.Node + " are revoked, but "
	switch {
	case !goal.Revoked:
		return goal.Node + " is not evicted yet"
	case goal.HadCAKey && !goal.CAReplaced:
		return revoked + "the cluster still has the CA whose key the machine holds"
	case !goal.KeyChanged:
		return revoked + "the gossip key was not changed"
	}
	return revoked + "not all agents have applied the change yet"
}

// Problems returns the unfinished evictions, and the ways in that finished ones have left. Only the leader knows why an eviction is stuck.
func (e *Evictor) Problems() wire.Problems {
	return slices.Concat(e.unfinishedEvictions(), e.waysLeftOpen())
}

// waysLeftOpen returns a problem if evicted machines can get in until an operator acts.
func (e *Evictor) waysLeftOpen() wire.Problems {
	var nodes, ways []string
	for goal := range e.cfg.State().FinishedEvictions() {
		if !goal.LeftOpen {
			continue
		}
		if open := e.stillOpen(goal); len(open) > 0 {
			nodes, ways = append(nodes, goal.Node), append(ways, open...)
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	return wire.Problems{{
		Kind: wire.ProblemEviction, Others: nodes, Text: "An evicted machine may still have a way in: " + plural.ShortList(nodes) + ".",
		Advice: "Close each one that lictor evict listed.",
		Detail: strings.Join(slices.Compact(slices.Sorted(slices.Values(ways))), "; "),
	}}
}

// unfinishedEvictions returns the open evictions as one problem.
func (e *Evictor) unfinishedEvictions() wire.Problems {
	open := e.cfg.State().Evictions(nil)
	if len(open) == 0 {
		return nil
	}
	p := wire.Problem{
		Kind:   wire.ProblemEviction,
		Advice: "The leader will continue automatically. To see what it is waiting for: lictor evict " + shell.Argument(open[0].Node),
	}
	var remains []string
	for _, goal := range open {
		p.Others, remains = append(p.Others, goal.Node), append(remains, whatRemains(&goal))
	}
	p.Text = "An eviction is not finished: " + strings.Join(remains, "; ") + "."
	if obstacle := e.loop.obstacleSince(0, open[0]); obstacle != nil {
		p.Detail = obstacle.Error()
	}
	return wire.Problems{p}
}
