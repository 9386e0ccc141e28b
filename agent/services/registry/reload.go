package registry

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"lictor/agent/services/checks"
)

// definitions has the services and checks from configuration files, by ID.
type definitions struct {
	services map[key]*Service
	checks   map[key]*checks.Definition // includes the checks of services
}

// Replacement has services and checks from configuration files that have been validated, but
// are not registered yet.
type Replacement struct {
	reg       *Registry
	old, next definitions
}

// Prepare validates the services and checks of a new configuration. It changes nothing.
//
// It returns an error if the service of a check is neither in the new configuration nor registered through the API. The exception
// is a check that the old configuration had too, and that is not registered: the agent already runs without that check.
func (reg *Registry) Prepare(services []*Service, defs []*checks.Definition) (*Replacement, error) {
	reg.registering.Lock()
	defer reg.registering.Unlock()
	next, err := reg.define(services, defs)
	if err != nil {
		return nil, err
	}
	for _, k := range slices.Sorted(maps.Keys(next.checks)) {
		d := next.checks[k]
		e, ok := reg.serviceEntry(d.ServiceID)
		_, isRegistered := reg.Check(d.ID)
		skippedEarlier := reg.fromFiles.checks[k] != nil && !isRegistered
		serviceFromAPI := ok && e.svc.Source != checks.SourceLocal
		lacksService := d.ServiceID != "" && next.services[keyOf(d.ServiceID)] == nil && !serviceFromAPI
		if lacksService && !skippedEarlier {
			return nil, noService(d)
		}
	}
	return &Replacement{reg, reg.fromFiles, next}, nil
}

// CheckServicesExist returns the error with which New would refuse a check because of Config.RequireServices. It changes nothing in dataDir.
// A service counts as saved if this user cannot look.
func CheckServicesExist(dataDir string, services []*Service, defs []*checks.Definition) error {
	known := map[key]bool{"": true}
	for _, svc := range services {
		known[keyOf(cmp.Or(svc.ID, svc.Service))] = true
	}
	dir := filepath.Join(dataDir, "services")
	files, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, file := range files {
		var stored storedService
		if err := readFile(filepath.Join(dir, file.Name()), &stored); errors.Is(err, fs.ErrPermission) {
			return nil
		} else if stored.Service != nil {
			known[keyOf(stored.Service.ID)] = true
		}
	}
	for _, d := range defs {
		if !known[keyOf(d.ServiceID)] {
			return fmt.Errorf("check %q: service %q does not exist; correct service_id, or remove the check", cmp.Or(d.ID, d.Name), d.ServiceID)
		}
	}
	return nil
}

func noService(d *checks.Definition) error {
	return kindError{fmt.Sprintf("check %q: service %q does not exist", d.ID, d.ServiceID), ErrUnknownService}
}

// logLeftOut logs the services and checks from configuration files that were not registered. err has a line for each.
func (reg *Registry) logLeftOut(err error) {
	if err == nil {
		return
	}
	for line := range strings.Lines(err.Error()) {
		reg.log.Error(strings.TrimSpace(line) + "; the agent runs without it")
	}
}

// Apply replaces the services and checks from configuration files. Those that have not
// changed continue to run. Registrations from the API stay, unless a file uses the same ID.
// As in Consul, the timers of all checks restart.
// Apply never returns an error. It logs what could not be registered.
func (r *Replacement) Apply() error { return r.reg.replace(r.next) }

// Undo brings back the services and checks that Apply has replaced. It never returns an
// error either.
func (r *Replacement) Undo() error { return r.reg.replace(r.old) }

func (reg *Registry) replace(next definitions) error {
	reg.registering.Lock()
	defer reg.registering.Unlock()
	reg.setReloading(true)
	defer reg.setReloading(false)
	var errs []error
	for k, svc := range reg.fromFiles.services {
		if e, ok := reg.serviceEntry(svc.ID); ok && e.svc.Source == checks.SourceLocal && next.services[k] == nil {
			errs = append(errs, ignoreNotSaved(reg.deregister(svc.ID)))
		}
	}
	for _, id := range reg.checkIDs(func(e *check) bool { return e.def.Source == checks.SourceLocal && next.checks[e.key] == nil }) {
		errs = append(errs, ignoreNotSaved(reg.deregisterCheck(id)))
	}
	reg.logLeftOut(errors.Join(append(errs, reg.registerConfigured(next))...))
	reg.mu.Lock()
	defer reg.mu.Unlock()
	for _, e := range reg.checks {
		e.restartTimersLocked()
	}
	return nil
}

// define returns services and checks from configuration files by ID. If an ID appears several times, the last
// definition wins, as in Consul. A service that appears several times gets the checks of all its definitions.
func (reg *Registry) define(services []*Service, defs []*checks.Definition) (definitions, error) {
	out := definitions{map[key]*Service{}, map[key]*checks.Definition{}}
	addCheck := func(d *checks.Definition) {
		if old := out.checks[keyOf(d.ID)]; old != nil {
			reg.logReplaced("check", old.ID, d.ID)
		}
		out.checks[keyOf(d.ID)] = d
	}
	var errs []error
	for _, svc := range services {
		c := *svc
		c.Source = checks.SourceLocal
		prepared, err := reg.prepareService(&c)
		if err != nil {
			errs = append(errs, fmt.Errorf("service %q: %w", svc.Service, err))
			continue
		}
		if old := out.services[keyOf(prepared.ID)]; old != nil {
			reg.logReplaced("service", old.ID, prepared.ID)
		}
		out.services[keyOf(prepared.ID)] = prepared
		for _, d := range prepared.Checks {
			addCheck(d)
		}
	}
	for _, d := range defs {
		c := *d
		c.Source = checks.SourceLocal
		prepared, err := prepareCheck(&c)
		if err != nil {
			errs = append(errs, fmt.Errorf("check %q: %w", d.Name, err))
			continue
		}
		addCheck(prepared)
	}
	return out, errors.Join(errs...)
}

// registerConfigured registers services and checks from configuration files. The caller holds
// reg.registering.
func (reg *Registry) registerConfigured(f definitions) error {
	reg.fromFiles = f
	var errs []error
	checksOf := map[key][]*checks.Definition{}
	var standaloneChecks []*checks.Definition
	for _, k := range slices.Sorted(maps.Keys(f.checks)) {
		d := f.checks[k]
		if service := keyOf(d.ServiceID); f.services[service] != nil {
			checksOf[service] = append(checksOf[service], d)
		} else {
			standaloneChecks = append(standaloneChecks, d)
		}
	}
	// Register each service together with its checks, so that it never looks healthy without them.
	for _, k := range slices.Sorted(maps.Keys(f.services)) {
		errs = append(errs, ignoreNotSaved(reg.register(f.services[k], checksOf[k], keepOtherChecks)))
	}
	for _, d := range standaloneChecks {
		if _, ok := reg.serviceEntry(d.ServiceID); d.ServiceID != "" && !ok {
			errs = append(errs, noService(d))
			continue
		}
		errs = append(errs, ignoreNotSaved(reg.register(nil, []*checks.Definition{d}, keepOtherChecks)))
	}
	return errors.Join(errs...)
}
