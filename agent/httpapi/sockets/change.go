package sockets

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// Change changes the addresses on which the API listens. Bind binds the new addresses while the old listeners
// still answer. Then Serve starts the API on the new listeners, and CloseOld closes the old listeners.
type Change struct {
	set          *Set
	ctx          context.Context // for binding
	old, next    Config
	opening      []*listener // not bound until Bind
	closing      []*listener
	closedByBind []*listener // the subset of closing that Bind has closed to free an address
}

// Prepare finds the listeners of the API that a reload opens and closes. It changes nothing.
func (l *Set) Prepare(ctx context.Context, old, next Config) *Change {
	c := &Change{set: l, ctx: ctx, old: old, next: next}
	for _, kind := range apiKinds {
		addrs := wantedAddrs(next, kind)
		open := l.ofKind(kind)
		for _, ln := range open {
			if !slices.Contains(addrs, ln.addr) {
				c.closing = append(c.closing, ln)
			}
		}
		for _, addr := range addrs {
			isOpen := slices.ContainsFunc(open, func(ln *listener) bool { return ln.addr == addr })
			wasTried := isOptional(next, kind) && slices.Contains(wantedAddrs(old, kind), addr)
			if !isOpen && !wasTried {
				c.opening = append(c.opening, &listener{kind: kind, addr: addr})
			}
		}
	}
	return c
}

// Opens reports whether the change opens a listener.
func (c *Change) Opens() bool { return len(c.opening) > 0 }

// conflictsWith returns the old listeners that must be closed before addr can be bound.
func (c *Change) conflictsWith(addr string) []*listener {
	var found []*listener
	for _, ln := range c.closing {
		if !slices.Contains(c.closedByBind, ln) && overlap(ln.addr, addr) {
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

// Bind binds the new addresses. After an error, the caller must call Undo.
func (c *Change) Bind() error {
	// Bind free addresses first, so that a failure there leaves all old listeners open.
	slices.SortStableFunc(c.opening, func(x, y *listener) int { return len(c.conflictsWith(x.addr)) - len(c.conflictsWith(y.addr)) })
	for _, ln := range c.opening {
		for _, old := range c.conflictsWith(ln.addr) {
			old.retire()
			c.closedByBind = append(c.closedByBind, old)
		}
		if err := ln.bindOrSkip(c.ctx, c.next, c.set.log); err != nil {
			return err
		}
	}
	c.opening = slices.DeleteFunc(c.opening, func(ln *listener) bool { return !ln.isBound() })
	return nil
}

// Undo closes the new listeners, and binds again the addresses that Bind has freed.
func (c *Change) Undo() error {
	for _, ln := range c.opening {
		if ln.isBound() {
			ln.Close()
		}
	}
	var errs []error
	for _, closed := range c.closedByBind {
		ln := &listener{kind: closed.kind, addr: closed.addr}
		if err := ln.bind(c.ctx, c.old); err != nil {
			errs = append(errs, err)
			continue
		}
		c.set.serveAPI(ln)
		c.set.replace([]*listener{closed}, []*listener{ln})
	}
	return errors.Join(errs...)
}

// Weakens returns the ways in which the change exposes the API in plaintext. There are two: it enables plain HTTP over TCP where
// only HTTPS was served, or it opens plain HTTP to other machines where it was served only locally.
func (c *Change) Weakens() []string {
	isTCP := func(addr string) bool { return !strings.HasPrefix(addr, "unix://") }
	isOpenToOthers := func(addr string) bool { return !isLocal(addr) }
	var lines []string
	reportEach := func(matches func(string) bool, transition string) {
		for _, addr := range c.next.HTTP {
			if matches(addr) {
				lines = append(lines, "plain HTTP on "+addr+": "+transition)
			}
		}
	}
	switch old := c.old; {
	case !slices.ContainsFunc(old.HTTP, isTCP) && slices.ContainsFunc(old.HTTPS, isTCP):
		reportEach(isTCP, "off -> on")
	case !slices.ContainsFunc(old.HTTP, isOpenToOthers):
		reportEach(isOpenToOthers, "closed to other machines -> open")
	}
	return lines
}

// Serve starts the API on the new listeners.
func (c *Change) Serve() {
	for _, ln := range c.opening {
		c.set.serveAPI(ln)
	}
	c.set.replace(c.closing, c.opening)
}

// CloseOld closes the old listeners. The API still finishes the responses that are under way.
func (c *Change) CloseOld() {
	for _, ln := range c.closing {
		ln.retire()
	}
}

// Describe adds the opened and closed listeners to the report.
func (c *Change) Describe(rep *wire.ReloadReport) {
	for _, ln := range c.opening {
		rep.Changed = append(rep.Changed, ln.name()+": listening")
	}
	for _, ln := range c.closing {
		rep.Changed = append(rep.Changed, ln.name()+": closed")
	}
}
