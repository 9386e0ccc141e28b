package registry

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"

	"lictor/agent/services/checks"
	"lictor/internal/atomicfile"
	"lictor/rpc/wire"
)

// This file keeps the catalog from offering a dead service when the servers refuse the change that would show it: a new address, or a
// failing check that the catalog lacks. The agent then "suspends" the service. It puts the catalog's copy into maintenance mode, which the
// permission for the node allows. That maintenance check exists only in the catalog. It is a pending removal from the start, and
// pushCheckRemovals delays the removal for as long as the reason lasts.

const suspensionReason = "The servers refuse a failing check or a new address of this service. The log of its agent says why."

// servicesToSuspendLocked returns the services that would look better in the catalog than they are, because of the refusals in r.
func (reg *Registry) servicesToSuspendLocked(r *round) (services set[key]) {
	isRefused := func(kind, id string) bool { return r.refused[itemName(kind, id)].err != nil }
	for e := range reg.unsentServices {
		if e.inCatalog && e.hasMoved() && isRefused("service", e.id) {
			services.add(keyOf(e.id))
		}
	}
	for c := range reg.unsentChecks {
		e := reg.services[c.service]
		if e != nil && e.inCatalog && c.hc.Status == wire.HealthCritical && isRefused("check", c.id) && reg.speaksFor(c, e) {
			services.add(c.service)
		}
	}
	return services
}

// hasMoved reports whether the catalog is known to have another name or address for the service.
func (e *service) hasMoved() bool {
	a, b := e.ns, e.listed
	return b != nil && (!wire.SameName(a.Service, b.Service) || a.Address != b.Address || a.Port != b.Port || a.SocketPath != b.SocketPath)
}

// speaksFor reports whether c is known to come from someone who may write its service e.
func (reg *Registry) speaksFor(c *check, e *service) bool {
	return reg.cfg.APIIsGuarded || c.def.Source == checks.SourceLocal || (c.def.Token == e.svc.Token && !isMaintenance(c.key))
}

// suspensionOf returns the pending removal of the check that suspends a service.
func suspensionOf(serviceID string) removal {
	return removal{id: wire.ServiceMaintPrefix + serviceID, service: keyOf(serviceID), suspends: true}
}

// pushSuspensions suspends services, unless they are suspended or in maintenance mode already.
func (reg *Registry) pushSuspensions(ctx context.Context, r *round) {
	const kind = "suspension of service"
	pending := map[string]removal{}
	reg.mu.Lock()
	for service := range reg.servicesToSuspendLocked(r) {
		id := reg.services[service].id
		k := keyOf(suspensionOf(id).id)
		isSuspended := reg.removedChecks[k].suspends && reg.removedChecks[k].inCatalog
		if _, wasTried := r.refused[itemName(kind, id)]; !wasTried && !isSuspended && reg.checks[k] == nil && !reg.nodeOwnedByOther {
			pending[id] = suspensionOf(id)
		}
	}
	reg.mu.Unlock()
	sendEach(r, kind, pending, func(id string) error {
		req := &wire.RegisterRequest{Datacenter: reg.cfg.Node.Datacenter, Check: wire.MaintenanceCheck(reg.cfg.Node.Node, id, suspensionReason)}
		err := reg.sendResult(ctx, req)
		if wire.RefusedByACLs(err) || wire.LacksMethod(err) {
			return err
		}
		reg.mu.Lock()
		defer reg.mu.Unlock()
		if suspension := pending[id]; reg.checks[keyOf(suspension.id)] == nil {
			suspension.inCatalog = err == nil // after an error, the servers may have the check or not
			reg.removedChecks[keyOf(suspension.id)] = suspension
		}
		return err
	})
}

func (f *store) suspensionsPath() string { return filepath.Join(f.reports, "suspended.json") }

// saveSuspensions writes the IDs of the suspended services, if they have changed. Without that file, an agent that may not read a service
// would never end its suspension after a restart.
func (reg *Registry) saveSuspensions() {
	var ids []string
	reg.mu.Lock()
	for _, item := range reg.removedChecks {
		if item.suspends {
			ids = append(ids, item.id[len(wire.ServiceMaintPrefix):])
		}
	}
	reg.mu.Unlock()
	if slices.Sort(ids); reg.files == nil || slices.Equal(ids, reg.savedSuspensions) {
		return
	}
	reg.savedSuspensions = ids
	b, err := json.Marshal(ids)
	if len(ids) == 0 {
		err = remove(reg.files.suspensionsPath())
	} else if err == nil {
		err = atomicfile.WriteUnsynced(reg.files.suspensionsPath(), b, 0o600)
	}
	if err != nil {
		reg.log.Warn("cannot save the list of suspended services", "error", err)
	}
}

// loadSuspensions reads what saveSuspensions wrote.
func (reg *Registry) loadSuspensions() {
	if err := readFile(reg.files.suspensionsPath(), &reg.savedSuspensions); err != nil && !errors.Is(err, fs.ErrNotExist) {
		reg.log.Warn("cannot read the list of suspended services", "file", reg.files.suspensionsPath(), "error", err)
	}
	for _, id := range reg.savedSuspensions {
		if suspension := suspensionOf(id); reg.checks[keyOf(suspension.id)] == nil {
			reg.removedChecks[keyOf(suspension.id)] = suspension
		}
	}
}
