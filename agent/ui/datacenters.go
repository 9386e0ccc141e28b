package ui

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// This file decides which datacenter a page shows. The query parameter dc selects the datacenter. UI.pageURL adds the
// parameter to each link and to the action of each form, and visit.call passes it to the API.

// datacenter returns the name of the datacenter that the page shows, and in which its forms act.
func (v *visit) datacenter() string { return cmp.Or(v.dc, v.u.cfg.Datacenter) }

// inOwnDatacenter reports whether the page shows the datacenter of this agent.
func (v *visit) inOwnDatacenter() bool { return v.datacenter() == v.u.cfg.Datacenter }

// PageDatacenter returns the datacenter that the page shows. Each confirmation, and each button that changes something, names
// this datacenter.
func (s pageData) PageDatacenter() string { return s.Visitor.datacenter() }

// IsRemote reports whether the page shows another datacenter than that of this agent.
func (s pageData) IsRemote() bool { return !s.Visitor.inOwnDatacenter() }

// In returns the URL of the current menu page in another datacenter. The URL never leads to a confirmation.
func (s pageData) In(dc string) string { return s.pageURL(s.Current(), "", dc) }

// headerTimeout limits how long a page waits for each fact in its header. The page also works without them.
const headerTimeout = time.Second

// Datacenters returns the sorted names for the datacenter selector. If the servers do not answer, it uses their last answer.
func (s pageData) Datacenters() []string {
	ctx, cancel := context.WithTimeout(s.Visitor.r.Context(), headerTimeout)
	defer cancel()
	localVisit := visit{u: s.UI, r: s.Visitor.r.WithContext(ctx), loginToken: s.Visitor.loginToken}
	var answer []string
	if localVisit.get("/v1/catalog/datacenters", nil, &answer) == nil {
		s.datacenters.Store(answer)
	}
	known, _ := s.datacenters.Load().([]string)
	names := append([]string{s.cfg.Datacenter, s.PageDatacenter()}, known...)
	slices.Sort(names)
	return slices.Compact(names)
}
