package registry

// This file keeps a service from looking healthy while its checks change. A service without checks is healthy, so an old check leaves
// the catalog only when the new ones are there. If ACLs refuse the token of a new check, the agent adds its result with the node's
// permission. As in Consul, a check stays out if its token has never worked, and if it replaces no other check.
//
// The checks of the node count as those of the service "".

// dueCheckRemovalsLocked returns the checks that can be removed from the catalog now, by ID.
func (reg *Registry) dueCheckRemovalsLocked() map[string]removal {
	due, mustWait := map[string]removal{}, map[key]bool{}
	for k, removed := range reg.removedChecks {
		waits, isKnown := mustWait[removed.service]
		if !isKnown {
			waits = reg.reloading || reg.awaitsNewCheckLocked(removed.service)
			mustWait[removed.service] = waits
		}
		if !waits || isMaintenance(k) {
			due[removed.id] = removed
		}
	}
	return due
}

// awaitsNewCheckLocked reports whether the catalog lacks a check of a service that is losing another check.
func (reg *Registry) awaitsNewCheckLocked(service key) bool {
	for _, e := range reg.checksOf[service] {
		if !e.accepted && !isMaintenance(e.key) && (!e.replacesNothing || reg.tokenHasWorkedLocked(e)) {
			return true
		}
	}
	return false
}

// admitRefused is called when ACLs have refused the token of e. It reports whether the agent may add e to the catalog itself.
func (reg *Registry) admitRefused(e *check) bool {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if isMaintenance(e.key) {
		return false
	}
	if e.accepted {
		return true
	}
	e.replacesNothing = e.replacesNothing || !reg.losesCheckLocked(e.service)
	return !e.replacesNothing || reg.tokenHasWorkedLocked(e)
}

// losesCheckLocked reports whether a check of a service waits for its removal from the catalog.
func (reg *Registry) losesCheckLocked(service key) bool {
	for k, removed := range reg.removedChecks {
		if removed.service == service && removed.inCatalog && !isMaintenance(k) {
			return true
		}
	}
	return false
}

// tokenHasWorkedLocked reports whether the service of e, or one of its other checks, is in the catalog with the same token as e.
func (reg *Registry) tokenHasWorkedLocked(e *check) bool {
	token := reg.tokenOf(e.def.Token, e.def.Source)
	if svc := reg.services[e.service]; svc != nil && svc.inCatalog && reg.tokenOf(svc.svc.Token, svc.svc.Source) == token {
		return true
	}
	for _, other := range reg.checksOf[e.service] {
		if other.accepted && !isMaintenance(other.key) && reg.tokenOf(other.def.Token, other.def.Source) == token {
			return true
		}
	}
	return false
}

// setReloading tells push whether a reload is running. A reload removes the old checks before it registers the new ones.
func (reg *Registry) setReloading(reloading bool) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.reloading = reloading
	if !reloading {
		reg.requestPush()
	}
}
