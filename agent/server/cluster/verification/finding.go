package verification

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// finding is a difference between servers.
type finding struct {
	names, ids  []string // the names and IDs of the compared servers that are not part of a majority
	hasMajority bool     // a majority of all servers has the same data
	tables      []string // the tables of the state that differ
}

// problems describes the finding for the operator.
func (f *finding) problems() (list wire.Problems) {
	where := " (in: " + strings.Join(f.tables, ", ") + ")."
	if !f.hasMajority {
		return wire.Problems{{
			Kind: wire.ProblemDataDiffers, Others: f.names,
			Text:   "The servers " + strings.Join(f.names, ", ") + " have different data, and no majority agrees" + where,
			Advice: "Find the server with the right data, run lictor snapshot save -stale on it, and restore that file.",
		}}
	}
	for _, name := range f.names {
		list = append(list, wire.Problem{
			Kind: wire.ProblemDataDiffers, Node: name,
			Text:   name + " has other data than the majority of the servers" + where,
			Advice: "Stop " + name + ", move the folder raft out of its data_dir, and start it again: it gets the data of the leader.",
		})
	}
	return list
}

// difference returns the difference between the compared servers, or nil. A majority must be a majority of all servers in the
// cluster, not only of the compared ones, because the operator is told to delete the data of the servers outside the majority.
func (r round) difference() *finding {
	f := &finding{tables: r.differentTables()}
	if len(f.tables) == 0 {
		return nil
	}
	for _, p := range r.compared {
		if r.countAgreeing(p) > len(r.servers)/2 {
			f.hasMajority = true
		} else {
			f.names, f.ids = append(f.names, p.Node), append(f.ids, p.ID)
		}
	}
	slices.Sort(f.names)
	return f
}

// countAgreeing returns how many servers have the digests of p, including p.
func (r round) countAgreeing(p *participant) (n int) {
	for _, other := range r.compared {
		if maps.EqualFunc(p.digests.Tables, other.digests.Tables, bytes.Equal) {
			n++
		}
	}
	return n
}

func (r round) differentTables() (names []string) {
	for _, p := range r.compared {
		for name, digest := range p.digests.Tables {
			if !bytes.Equal(digest, r.compared[0].digests.Tables[name]) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// hasRechecked reports whether this round has checked the finding f again: each server of f was compared with another server,
// or has left the cluster. A server that is only down still has its data, so the finding stays until that server is compared.
func (r round) hasRechecked(f *finding) bool {
	switch {
	case len(r.servers) == 0: // the round could not read the Raft configuration
		return false
	case len(r.servers) == 1: // no other server is left to differ from
		return true
	}
	for _, id := range f.ids {
		isMember := slices.ContainsFunc(r.servers, func(s *wire.RaftServer) bool { return s.ID == id })
		answered := slices.ContainsFunc(r.compared, func(p *participant) bool { return p.ID == id })
		wasCompared := answered && len(r.compared) > 1
		if isMember && !wasCompared {
			return false
		}
	}
	return true
}
