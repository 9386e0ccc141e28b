package ui

import (
	"cmp"
	"slices"
	"time"
)

// This file has the sessions of the cluster, with which programs lock keys. Those of visitors are in visit.go.

// holder is a session, as the API shows it.
type holder struct {
	ID, Name, Node, TTL, Behavior string
	LockDelay                     time.Duration
	NodeChecks, Checks            []string // older servers have only Checks
	ServiceChecks                 []struct{ ID string }
}

// EndsWith returns the IDs of the checks whose failure ends the session.
func (h holder) EndsWith() []string {
	ids := slices.Concat(h.NodeChecks, h.Checks)
	for _, c := range h.ServiceChecks {
		ids = append(ids, c.ID)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// holdersOn returns the sessions of a node that the visitor may see, by name.
func (v *visit) holdersOn(node string) (list []holder, err error) {
	err = v.get("/v1/session/node/"+node, nil, &list)
	slices.SortFunc(list, func(a, b holder) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return list, err
}

// holder returns a session, or nil if it has just ended, or if the visitor may not see it.
func (v *visit) holder(id string) *holder {
	var list []holder
	if err := v.get("/v1/session/info/"+id, nil, &list); err != nil || len(list) == 0 {
		return nil
	}
	return &list[0]
}
