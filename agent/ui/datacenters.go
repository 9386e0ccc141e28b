package ui

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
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

// ForIdentity returns the page on which the header calls Identity. If the datacenter of the page is down, the header must not wait for
// it, so the token is looked up in this agent's datacenter.
func (s pageData) ForIdentity() pageData {
	if s.Visitor.datacenterList().isDown(s.PageDatacenter()) {
		s.Visitor = s.Visitor.inDatacenter(s.cfg.Datacenter)
	}
	return s
}

// datacenterList is what the servers of this agent's datacenter last said about all datacenters. The API gives everybody the same
// answer, so all visitors share it. A list is never changed.
type datacenterList struct {
	names, reachable []string
	askedAt          time.Time // of the last attempt, which may have failed
}

func (l datacenterList) isDown(dc string) bool {
	return slices.Contains(l.names, dc) && !slices.Contains(l.reachable, dc)
}

// datacenterListAge is how long a datacenterList is used. It limits the calls to the servers, however many pages are open.
const datacenterListAge = 2 * time.Second

// datacenterList returns a recent list or, if the servers do not answer, their last answer. Only one visit at a time waits for them.
func (v *visit) datacenterList() datacenterList {
	last := v.u.datacenters.Load()
	list := *cmp.Or(last, &datacenterList{})
	if time.Since(list.askedAt) < datacenterListAge {
		return list
	}
	list.askedAt = time.Now()
	if isFirst := v.u.datacenters.CompareAndSwap(last, &list); isFirst {
		if fresh, err := v.askForDatacenters(); err == nil {
			return fresh
		}
	}
	return list
}

// askForDatacenters gets a new list, and stores it for all visitors. The servers answer without calling another datacenter.
func (v *visit) askForDatacenters() (datacenterList, error) {
	ctx, cancel := context.WithTimeout(v.r.Context(), headerTimeout)
	defer cancel()
	localVisit := visit{u: v.u, r: v.r.WithContext(ctx), loginToken: v.loginToken}
	list := datacenterList{askedAt: time.Now()}
	err := localVisit.get(datacentersPath, nil, &list.names)
	if err == nil {
		err = localVisit.get(datacentersPath, url.Values{"reachable": {""}}, &list.reachable)
	}
	if err == nil {
		v.u.datacenters.Store(&list)
	}
	return list, err
}

const datacentersPath = "/v1/catalog/datacenters"

// checkDatacenter returns an error if the servers say that they do not know the datacenter of the page. One that is down is known.
func (v *visit) checkDatacenter() error {
	if v.inOwnDatacenter() || slices.Contains(v.datacenterList().names, v.dc) {
		return nil
	}
	// The datacenter may have joined a moment ago. If the servers do not answer, the page itself reports that.
	if list, err := v.askForDatacenters(); err != nil || slices.Contains(list.names, v.dc) {
		return nil
	}
	return failure{http.StatusNotFound,
		fmt.Sprintf("There is no datacenter %q. Its name is misspelled, or its servers have left or have not joined yet.", v.dc)}
}

// datacenterLink is an entry of the datacenter switch.
type datacenterLink struct {
	Name string
	Down bool // none of its servers responds to the servers of this agent's datacenter
}

// Datacenters returns the entries of the datacenter switch, sorted by name.
func (s pageData) Datacenters() []datacenterLink {
	list := s.Visitor.datacenterList()
	names := append([]string{s.cfg.Datacenter}, list.names...)
	slices.Sort(names)
	return convert(slices.Compact(names), func(name string) datacenterLink { return datacenterLink{name, list.isDown(name)} })
}
