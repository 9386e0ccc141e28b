package registry

import (
	"errors"
	"fmt"
	"slices"

	"lictor/agent/services/checks"
)

// An operator must be able to take a machine out of service when its disk is full or read-only. So maintenance mode, removals and
// changes of the configuration files take effect even if the data directory cannot be written. The registry notes which files
// are outdated, and writes them when the disk works again. Only a registration through the API is refused.

// ErrNotSaved means that a change has taken effect, but is not in the data directory yet.
var ErrNotSaved = errors.New("the change is in effect, but was not saved, so a restart of the agent may undo it")

// outdatedFiles has the IDs of the services and checks whose files differ from the registry.
type outdatedFiles struct{ services, checks set[string] }

// mustBeSaved reports whether a registration is refused if it cannot be saved. svc may be nil.
func mustBeSaved(svc *Service, defs []*checks.Definition) bool {
	if svc != nil {
		return svc.Source != checks.SourceLocal
	}
	return slices.ContainsFunc(defs, func(d *checks.Definition) bool {
		isMaintenanceMode := isMaintenance(keyOf(d.ID)) && d.Kind() == ""
		return d.Source != checks.SourceLocal && !isMaintenanceMode
	})
}

// saveLater notes that cause has prevented a change of the files of these services and checks, and returns ErrNotSaved. It does
// nothing if cause is nil. The caller holds reg.registering.
func (reg *Registry) saveLater(cause error, serviceIDs, checkIDs []string) error {
	if cause == nil {
		return nil
	}
	for _, id := range serviceIDs {
		reg.outdated.services.add(id)
	}
	for _, id := range checkIDs {
		reg.outdated.checks.add(id)
	}
	reg.noteNotSaved(cause)
	reg.log.Warn(ErrNotSaved.Error(), "services", serviceIDs, "checks", checkIDs, "error", cause)
	return fmt.Errorf("%w: %w", ErrNotSaved, cause)
}

// noteNotSaved tells the agent of a failed write to the data directory, unless err is nil. It returns err.
func (reg *Registry) noteNotSaved(err error) error {
	if err != nil && reg.cfg.OnNotSaved != nil {
		reg.cfg.OnNotSaved(err)
	}
	return err
}

// ignoreNotSaved returns err, or nil if err is ErrNotSaved, which saveLater has logged.
func ignoreNotSaved(err error) error {
	if errors.Is(err, ErrNotSaved) {
		return nil
	}
	return err
}

// saveOutdated tries to bring the outdated files up to date.
func (reg *Registry) saveOutdated() {
	reg.registering.Lock()
	defer reg.registering.Unlock()
	for id := range reg.outdated.services {
		reg.outdated.services.put(id, reg.noteNotSaved(reg.saveService(id)) != nil)
	}
	for id := range reg.outdated.checks {
		if _, err := reg.checkEntry(id); err != nil && len(reg.outdated.services) > 0 {
			continue // a restart could bring back the service of this removed check, and it would look healthy
		}
		reg.outdated.checks.put(id, reg.noteNotSaved(reg.saveCheck(id)) != nil)
	}
}

// saveService writes the file of a service, or removes it if no service has exactly this ID. The caller holds reg.registering.
func (reg *Registry) saveService(id string) error {
	if e, ok := reg.serviceEntry(id); ok && e.id == id {
		return reg.files.register(e.svc, nil, "", nil)
	}
	return reg.files.removeService(id, nil)
}

// saveCheck is like saveService, for a check.
func (reg *Registry) saveCheck(id string) error {
	if e, err := reg.checkEntry(id); err == nil && e.id == id {
		return reg.files.register(nil, []*checks.Definition{e.def}, "", nil)
	}
	return reg.files.removeChecks([]string{id})
}

// saveRegistration is store.register. Unless the registration must be saved, its error is ErrNotSaved.
func (reg *Registry) saveRegistration(svc *Service, defs []*checks.Definition, oldService string, droppedChecks []string) error {
	err := reg.files.register(svc, defs, oldService, droppedChecks)
	if err == nil || mustBeSaved(svc, defs) {
		return reg.noteNotSaved(err)
	}
	var serviceIDs []string
	if svc != nil {
		serviceIDs = append(serviceIDs, svc.ID)
	}
	if oldService != "" {
		serviceIDs = append(serviceIDs, oldService)
	}
	checkIDs := slices.Clone(droppedChecks)
	for _, d := range defs {
		checkIDs = append(checkIDs, d.ID)
	}
	return reg.saveLater(err, serviceIDs, checkIDs)
}
