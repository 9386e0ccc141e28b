package agent

import (
	"errors"
	"net/netip"
	"slices"
	"strings"

	"lictor/agent/config"
	"lictor/rpc/wire"
)

// listenChange changes the addresses on which the API listens. Apply binds the new addresses while the old listeners
// still answer. Then serve starts the API on the new listeners, and closeOld closes the old listeners.
type listenChange struct {
	a             *Agent
	old, next     *config.Config
	opening       []*listener // not bound until Apply
	closing       []*listener
	closedByApply []*listener // the subset of closing that Apply has closed to free an address
}

// prepareListeners finds the listeners of the API that the reload opens and closes. It refuses to open a listener while a
// changed setting of http_config waits for a restart, because the new listener would be served with the old setting.
func (r *reloading) prepareListeners() error {
	c := &listenChange{a: r.a, old: r.old, next: r.next}
	for _, kind := range apiKinds {
		addrs := wantedAddrs(r.next, kind)
		open := r.a.listeners.ofKind(kind)
		for _, ln := range open {
			if !slices.Contains(addrs, ln.addr) {
				c.closing = append(c.closing, ln)
			}
		}
		for _, addr := range addrs {
			isOpen := slices.ContainsFunc(open, func(ln *listener) bool { return ln.addr == addr })
			wasTried := isOptional(r.next, kind) && slices.Contains(wantedAddrs(r.old, kind), addr)
			if !isOpen && !wasTried {
				c.opening = append(c.opening, &listener{kind: kind, addr: addr})
			}
		}
	}
	r.listen, r.changes = c, append(r.changes, c)
	if len(c.opening) == 0 {
		return nil
	}
	return r.refuseIfRestartNeeded("http_config.", "the API cannot listen on a new address")
}

// conflictsWith returns the old listeners that must be closed before addr can be bound.
func (c *listenChange) conflictsWith(addr string) []*listener {
	var found []*listener
	for _, ln := range c.closing {
		if !slices.Contains(c.closedByApply, ln) && overlap(ln.addr, addr) {
			found = append(found, ln)
		}
	}
	return found
}

// overlap returns whether two addresses cannot be bound at the same time.
func overlap(x, y string) bool {
	if x == y {
		return true
	}
	a, errA := netip.ParseAddrPort(x)
	b, errB := netip.ParseAddrPort(y)
	hasWildcard := a.Addr().IsUnspecified() || b.Addr().IsUnspecified()
	return errA == nil && errB == nil && a.Port() == b.Port() && hasWildcard
}

// Apply implements change.
func (c *listenChange) Apply() error {
	// Bind free addresses first, so that a failure there leaves all old listeners open.
	slices.SortStableFunc(c.opening, func(x, y *listener) int { return len(c.conflictsWith(x.addr)) - len(c.conflictsWith(y.addr)) })
	for _, ln := range c.opening {
		for _, old := range c.conflictsWith(ln.addr) {
			old.retire()
			c.closedByApply = append(c.closedByApply, old)
		}
		if err := ln.bindOrSkip(c.a.lifecycle.ctx, c.next, c.a.log); err != nil {
			return undo(c, err)
		}
	}
	c.opening = slices.DeleteFunc(c.opening, func(ln *listener) bool { return !ln.isBound() })
	return nil
}

// Undo implements change. It closes the new listeners, and binds again the addresses that Apply has freed.
func (c *listenChange) Undo() error {
	for _, ln := range c.opening {
		if ln.isBound() {
			ln.Close()
		}
	}
	var errs []error
	for _, closed := range c.closedByApply {
		ln := &listener{kind: closed.kind, addr: closed.addr}
		if err := ln.bind(c.a.lifecycle.ctx, c.old); err != nil {
			errs = append(errs, err)
			continue
		}
		c.a.serveAPI(ln)
		c.a.listeners.replace([]*listener{closed}, []*listener{ln})
	}
	return errors.Join(errs...)
}

// Weakens implements change. A reload can expose the API in plaintext in two ways: it enables plain HTTP over TCP where
// only HTTPS was served, or it opens plain HTTP to other machines where it was served only locally.
func (c *listenChange) Weakens() []string {
	isTCP := func(addr string) bool { return !strings.HasPrefix(addr, "unix://") }
	isOpenToOthers := func(addr string) bool { return !isLocal(addr) }
	var lines []string
	reportEach := func(matches func(string) bool, transition string) {
		for _, addr := range c.next.Listeners.HTTP {
			if matches(addr) {
				lines = append(lines, "plain HTTP on "+addr+": "+transition)
			}
		}
	}
	switch old := c.old.Listeners; {
	case !slices.ContainsFunc(old.HTTP, isTCP) && slices.ContainsFunc(old.HTTPS, isTCP):
		reportEach(isTCP, "off -> on")
	case !slices.ContainsFunc(old.HTTP, isOpenToOthers):
		reportEach(isOpenToOthers, "closed to other machines -> open")
	}
	return lines
}

// serve starts the API on the new listeners.
func (c *listenChange) serve() {
	for _, ln := range c.opening {
		c.a.serveAPI(ln)
	}
	c.a.listeners.replace(c.closing, c.opening)
}

func (c *listenChange) closeOld() {
	for _, ln := range c.closing {
		ln.retire()
	}
}

// Describe implements change.
func (c *listenChange) Describe(rep *wire.ReloadReport) {
	for _, ln := range c.opening {
		rep.Changed = append(rep.Changed, ln.name()+": listening")
	}
	for _, ln := range c.closing {
		rep.Changed = append(rep.Changed, ln.name()+": closed")
	}
}
