package ui

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// This file has which datacenter a page shows. It is the parameter dc of the page's address, and so of each link and of the
// action of each form: UI.address puts it there, and visit.call hands it to the API.

// datacenter returns the name of the datacenter that the page shows, and in which its forms act.
func (v *visit) datacenter() string { return cmp.Or(v.dc, v.u.cfg.Datacenter) }

// atHome reports whether the page shows the datacenter of this agent.
func (v *visit) atHome() bool { return v.datacenter() == v.u.cfg.Datacenter }

// Shown returns the datacenter that the page shows. Each question and each button that changes something names it.
func (s shown) Shown() string { return s.Visitor.datacenter() }

// Away reports whether the page shows another datacenter than that of this agent.
func (s shown) Away() bool { return !s.Visitor.atHome() }

// In returns the address of this page of the menu in another datacenter. It never leads to a question.
func (s shown) In(dc string) string { return s.address(s.Current(), "", dc) }

// switchTimeout limits how long a page waits for the list of datacenters, which it can do without.
const switchTimeout = time.Second

// Datacenters returns the names for the switch, in order. If the servers do not answer, it uses their last answer.
func (s shown) Datacenters() []string {
	ctx, cancel := context.WithTimeout(s.Visitor.r.Context(), switchTimeout)
	defer cancel()
	home := visit{u: s.UI, r: s.Visitor.r.WithContext(ctx), token: s.Visitor.token}
	var answer []string
	if home.get("/v1/catalog/datacenters", nil, &answer) == nil {
		s.datacenters.Store(answer)
	}
	known, _ := s.datacenters.Load().([]string)
	names := append([]string{s.cfg.Datacenter, s.Shown()}, known...)
	slices.Sort(names)
	return slices.Compact(names)
}
