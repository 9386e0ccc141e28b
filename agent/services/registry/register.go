package registry

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"lictor/agent/services/checks"
	"lictor/rpc/wire"
)

// RegisterService adds or replaces a service with its checks. A check that exists keeps its status, and its timers restart. With
// replaceChecks, checks of the service that are not in svc are removed. If the registration cannot be saved to disk, nothing changes.
func (reg *Registry) RegisterService(svc *Service, replaceChecks bool) error {
	prepared, err := reg.prepareService(svc)
	if err != nil {
		return err
	}
	for _, d := range prepared.Checks {
		if err := reg.checkScriptsAllowed(d); err != nil {
			return err
		}
	}
	reg.registering.Lock()
	defer reg.registering.Unlock()
	if replaceChecks {
		return reg.register(prepared, prepared.Checks, removeOtherChecks)
	}
	return reg.register(prepared, prepared.Checks, keepOtherChecks)
}

// prepareService returns a copy of svc with all defaults set, or an error if it is invalid. If several checks have the
// same ID, the last one wins.
func (reg *Registry) prepareService(svc *Service) (*Service, error) {
	if err := svc.Validate(); err != nil {
		return nil, invalid("%s", err)
	}
	prepared := svc.withIDs()
	if len(prepared.Ignored) > 0 {
		reg.log.Warn("a service was registered with keys that this agent ignores",
			"service", prepared.ID, "keys", strings.Join(prepared.Ignored, ", "))
	}
	prepared.Source = cmp.Or(prepared.Source, checks.SourceRemote)
	lastByID := map[key]*checks.Definition{}
	for _, d := range prepared.Checks {
		d.Source = prepared.Source
		if other := lastByID[keyOf(d.ID)]; other != nil {
			reg.logReplaced("check", other.ID, d.ID)
		}
		lastByID[keyOf(d.ID)] = d
	}
	prepared.Checks = slices.DeleteFunc(prepared.Checks, func(d *checks.Definition) bool { return lastByID[keyOf(d.ID)] != d })
	return prepared, nil
}

// logReplaced logs a warning if a service or a check replaces another whose ID differs only in case. The owner of the
// old registration may not expect that.
func (reg *Registry) logReplaced(kind, old, id string) {
	if old != id {
		reg.log.Warn("IDs are case-insensitive, so this "+kind+" replaces another one", kind, id, "replaced", old)
	}
}

func (reg *Registry) checkScriptsAllowed(d *checks.Definition) error {
	switch {
	case !d.RunsPrograms() || reg.cfg.AllowScripts:
		return nil
	case d.Source != checks.SourceLocal:
		return ErrScriptsDisabled
	case reg.cfg.AllowLocalScripts:
		return nil
	}
	return kindError{"Scripts are disabled on this agent; to enable, " +
		"configure 'enable_script_checks' or 'enable_local_script_checks' to true",
		ErrScriptsDisabled}
}

// RegisterCheck adds or replaces a check. A check that exists keeps its status, and its timers restart.
func (reg *Registry) RegisterCheck(def *checks.Definition) error {
	d, err := prepareCheck(def)
	if err == nil {
		err = reg.checkScriptsAllowed(d)
	}
	if err != nil {
		return err
	}
	reg.registering.Lock()
	defer reg.registering.Unlock()
	if d.ServiceID != "" {
		svc, ok := reg.serviceEntry(d.ServiceID)
		if !ok {
			return kindError{fmt.Sprintf("ServiceID %q does not exist", d.ServiceID), ErrUnknownService}
		}
		d.ServiceID = svc.id
		d.Token = cmp.Or(d.Token, svc.svc.Token)
	}
	return reg.register(nil, []*checks.Definition{d}, keepOtherChecks)
}

// prepareCheck is like prepareService, for a check that is registered by itself.
func prepareCheck(def *checks.Definition) (*checks.Definition, error) {
	d := *def
	if err := d.ValidateAlone(); err != nil {
		return nil, invalid("%s", err)
	}
	d.ID, d.Source = cmp.Or(d.ID, d.Name), cmp.Or(d.Source, checks.SourceRemote)
	return &d, nil
}

func (reg *Registry) serviceEntry(id string) (*service, bool) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	e, ok := reg.services[keyOf(id)]
	return e, ok
}

// otherChecks says what a registration does with the checks of its service that it does not name.
type otherChecks int

const (
	keepOtherChecks   otherChecks = iota
	removeOtherChecks             // also the maintenance check
)

// register writes the files and then changes the registry. svc is nil if only checks are registered. The caller holds reg.registering.
func (reg *Registry) register(svc *Service, defs []*checks.Definition, others otherChecks) error {
	entries := make([]*check, len(defs))
	for i, d := range defs {
		entries[i] = reg.newCheck(d, nil)
	}
	var droppedChecks []string
	if svc != nil && others == removeOtherChecks {
		keptChecks := map[key]bool{}
		for _, e := range entries {
			keptChecks[e.key] = true
		}
		droppedChecks = slices.DeleteFunc(reg.checkIDsOf(keyOf(svc.ID)), func(id string) bool { return keptChecks[keyOf(id)] })
	}
	oldService, oldChecks := reg.replacedIDsInOtherCase(svc, entries)
	// Files of checks are about to be removed. Keep reports to TTL checks from writing them again.
	if len(droppedChecks)+len(oldChecks) > 0 {
		reg.reporting.Lock()
		defer reg.reporting.Unlock()
	}
	var saveErr error
	if reg.files != nil {
		saveErr = reg.saveRegistration(svc, defs, oldService, append(oldChecks, droppedChecks...))
		if err := ignoreNotSaved(saveErr); err != nil {
			return err
		}
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.applyLocked(svc, entries, droppedChecks)
	return saveErr
}

// replacedIDsInOtherCase returns the IDs of the existing service and checks that a registration replaces, if these IDs differ
// in case from the new IDs. Their files have other names, and must be removed. service is "" if there is no such service.
func (reg *Registry) replacedIDsInOtherCase(svc *Service, entries []*check) (service string, checks []string) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if svc != nil {
		if old := reg.services[keyOf(svc.ID)]; old != nil && old.id != svc.ID {
			service = old.id
		}
	}
	for _, e := range entries {
		if old := reg.checks[e.key]; old != nil && old.id != e.id {
			checks = append(checks, old.id)
		}
	}
	return service, checks
}

// checkIDs returns the sorted IDs of the checks for which fn returns true.
func (reg *Registry) checkIDs(fn func(*check) bool) []string {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	var out []string
	for _, e := range reg.checks {
		if fn(e) {
			out = append(out, e.id)
		}
	}
	slices.Sort(out)
	return out
}

// checkIDsOf returns the IDs of the checks of a service.
func (reg *Registry) checkIDsOf(service key) []string {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	var out []string
	for _, e := range reg.checksOf[service] {
		out = append(out, e.id)
	}
	return out
}

// applyLocked changes the registry: it adds or replaces a service and checks, and removes droppedChecks. svc may be nil. A check
// with an unchanged definition keeps running. Otherwise a program that registers often could keep it from ever finishing a run.
func (reg *Registry) applyLocked(svc *Service, entries []*check, droppedChecks []string) {
	for _, id := range droppedChecks {
		reg.dropCheckLocked(id)
	}
	if svc != nil {
		reg.putServiceLocked(svc)
	}
	for _, e := range entries {
		old := reg.checks[e.key]
		if old != nil && reflect.DeepEqual(old.def, e.def) {
			old.restartTimersLocked()
			continue
		}
		if old != nil {
			reg.logReplaced("check", old.id, e.id)
			if old.service != e.service {
				reg.log.Warn("a service or the node loses a check, because another check was registered with the same ID",
					"check", e.id, "old_service", old.def.ServiceID, "new_service", e.def.ServiceID)
			}
			e.inheritStatusLocked(old)
		}
		if e.unusable {
			reg.log.Warn("a check cannot run, and stays critical", "check", e.id, "reason", e.hc.Output)
			if reg.discardOutput {
				e.hc.Output = "" // safe in place, because e is not shared yet
			}
		}
		// After a restart, the old check may have been kept from the servers until its first result. Then the new check must wait
		// for a result too: see restart.go.
		if e.undecided && reg.catalogWasRead {
			reg.withholdLocked(e)
		} else {
			reg.putCheckLocked(e)
		}
	}
	reg.requestPush()
}

// restartTimersLocked restarts the TTL, and the time for deregister_critical_service_after. As for a new check, that time begins with the
// next critical result.
func (e *check) restartTimersLocked() {
	if r, ok := e.runner.(checks.Reporter); ok {
		r.RestartTTL()
	}
	repeatsResult := !e.unusable && e.def.Kind() != checks.KindAlias
	switch {
	case repeatsResult:
		e.criticalSince = time.Time{}
	case !e.criticalSince.IsZero():
		e.criticalSince = time.Now()
	}
}

// inheritStatusLocked copies the status of old to the check e that replaces it, whatever the initial status of e is. Maintenance checks
// and checks that cannot run are always critical, so they neither pass a status on nor inherit one.
func (e *check) inheritStatusLocked(old *check) {
	if e.runner == nil || old.runner == nil {
		return
	}
	hc := *e.hc
	hc.Status, hc.Output = old.hc.Status, old.hc.Output
	e.hc = &hc
	e.hadOutput, e.failing = old.hadOutput, old.failing
	e.undecided = old.undecided && e.runsByItself()
}

// putServiceLocked adds or replaces a service. Its checks stay.
func (reg *Registry) putServiceLocked(svc *Service) {
	k, ns := keyOf(svc.ID), normalized(&svc.NodeService)
	tagAddresses(ns)
	e := reg.services[k]
	if e == nil {
		e = &service{}
		reg.services[k] = e
		delete(reg.removedServices, k)
		reg.notifyChangedLocked(anyUnregistered)
	} else {
		reg.logReplaced("service", e.id, svc.ID)
	}
	e.id, e.svc, e.newTags = svc.ID, svc, ns.EnableTagOverride
	// The servers may have refused an unsent service, and this registration may have a better token. So replace e.ns even if its
	// content is the same: push sends a new e.ns without waiting for the backoff. With EnableTagOverride, the catalog may have other tags.
	if e.ns == nil || reg.unsentServices[e] || e.newTags || !sameService(e.ns, ns) {
		reg.unsentServices.add(e)
		reg.setServiceLocked(e, ns)
	}
}

// setServiceLocked gives a service a new entry for the catalog.
func (reg *Registry) setServiceLocked(e *service, ns *wire.NodeService) {
	k, name := keyOf(e.id), keyOf(ns.Service)
	if e.ns != nil {
		reg.unlistNameLocked(e)
	}
	e.ns = ns
	reg.servicesNamed[name] = append(reg.servicesNamed[name], e)
	for _, c := range reg.checksOf[k] {
		reg.copyServiceFieldsLocked(c)
	}
	reg.notifyChangedLocked(k)
}

// unlistNameLocked removes a service from reg.servicesNamed.
func (reg *Registry) unlistNameLocked(e *service) {
	name := keyOf(e.ns.Service)
	reg.servicesNamed[name] = slices.DeleteFunc(reg.servicesNamed[name], func(other *service) bool { return other == e })
	if len(reg.servicesNamed[name]) == 0 {
		delete(reg.servicesNamed, name)
	}
}

// putCheckLocked adds or replaces a check, and starts it.
func (reg *Registry) putCheckLocked(e *check) {
	if old := reg.checks[e.key]; old != nil {
		reg.forgetCheckLocked(old)
		e.accepted = old.accepted
	}
	if reg.checksOf[e.service] == nil {
		reg.checksOf[e.service] = map[key]*check{}
	}
	reg.checks[e.key], reg.checksOf[e.service][e.key] = e, e
	reg.unsentChecks.add(e)
	delete(reg.removedChecks, e.key)
	reg.copyServiceFieldsLocked(e)
	reg.notifyChangedLocked(e.service)
	e.startLocked()
}

// forgetCheckLocked stops a check, and undoes putCheckLocked.
func (reg *Registry) forgetCheckLocked(e *check) {
	e.stopLocked()
	delete(reg.checks, e.key)
	delete(reg.checksOf[e.service], e.key)
	if len(reg.checksOf[e.service]) == 0 {
		delete(reg.checksOf, e.service)
	}
	reg.unsentChecks.remove(e)
	reg.notifyChangedLocked(e.service)
}

// copyServiceFieldsLocked copies the ID, the name and the tags of a service to its check e.
func (reg *Registry) copyServiceFieldsLocked(e *check) {
	svc := reg.services[e.service]
	if svc == nil {
		return
	}
	if e.hc.ServiceID == svc.id && e.hc.ServiceName == svc.ns.Service && slices.Equal(e.hc.ServiceTags, svc.ns.Tags) {
		return
	}
	hc := *e.hc
	hc.ServiceID, hc.ServiceName, hc.ServiceTags = svc.id, svc.ns.Service, svc.ns.Tags
	e.hc = &hc
	reg.unsentChecks.add(e)
}

// DeregisterService removes a service with its checks. If there is none with this ID, the
// error is ErrUnknownService. After ErrNotSaved, the service is removed.
func (reg *Registry) DeregisterService(id string) error {
	reg.registering.Lock()
	defer reg.registering.Unlock()
	return reg.deregister(id)
}

// deregister is like DeregisterService. The caller holds reg.registering.
func (reg *Registry) deregister(id string) error {
	svc, ok := reg.serviceEntry(id)
	if !ok {
		return kindError{fmt.Sprintf("Unknown service ID %q. Ensure that the service ID is passed, not the service name.", id),
			ErrUnknownService}
	}
	id, k := svc.id, keyOf(id)
	droppedChecks := reg.checkIDsOf(k)
	reg.reporting.Lock()
	defer reg.reporting.Unlock()
	var saveErr error
	if reg.files != nil {
		saveErr = reg.saveLater(reg.files.removeService(id, droppedChecks), []string{id}, droppedChecks)
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	for _, check := range droppedChecks {
		reg.dropCheckLocked(check)
	}
	reg.removedServices[k] = removal{id: id, token: svc.svc.Token, inCatalog: svc.accepted}
	delete(reg.services, k)
	reg.unlistNameLocked(svc)
	delete(reg.deadTokens, keyOf("service "+id))
	reg.unsentServices.remove(svc)
	reg.notifyChangedLocked(k)
	reg.requestPush()
	return saveErr
}

// DeregisterCheck removes a check. If there is none with this ID, the error is
// ErrUnknownCheck. After ErrNotSaved, the check is removed.
func (reg *Registry) DeregisterCheck(id string) error {
	reg.registering.Lock()
	defer reg.registering.Unlock()
	return reg.deregisterCheck(id)
}

// deregisterCheck is like DeregisterCheck. The caller holds reg.registering.
func (reg *Registry) deregisterCheck(id string) error {
	e, err := reg.checkEntry(id)
	if err != nil {
		return err
	}
	reg.reporting.Lock()
	defer reg.reporting.Unlock()
	var saveErr error
	if reg.files != nil {
		saveErr = reg.saveLater(reg.files.removeChecks([]string{e.id}), nil, []string{e.id})
	}
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.dropCheckLocked(id)
	reg.requestPush()
	return saveErr
}

func (reg *Registry) checkEntry(id string) (*check, error) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	if e := reg.checks[keyOf(id)]; e != nil {
		return e, nil
	}
	return nil, kindError{fmt.Sprintf("Unknown check ID %q. Ensure that the check ID is passed, not the check name.", id), ErrUnknownCheck}
}

// dropCheckLocked removes a check from the registry, and notes that it must be removed from the catalog.
func (reg *Registry) dropCheckLocked(id string) {
	e := reg.checks[keyOf(id)]
	if e == nil {
		return
	}
	reg.forgetCheckLocked(e)
	reg.removedChecks[e.key] = removal{id: e.id, token: e.def.Token, service: e.service, inCatalog: e.accepted}
	delete(reg.deadTokens, keyOf("check "+id))
}
