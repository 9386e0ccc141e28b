package registry

import (
	"cmp"
	"context"
	"strings"
	"time"

	"lictor/agent/services/checks"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// reapInterval is how often the agent looks for services that were critical for too long.
const reapInterval = 30 * time.Second

// saveAgainEvery is how often the agent tries to save the changes that it could not save.
const saveAgainEvery = 10 * time.Second

// Run runs the checks and keeps the catalog of the servers up to date until ctx ends. It
// returns when all of this has stopped. It must be called only once.
func (reg *Registry) Run(ctx context.Context) error {
	reg.mu.Lock()
	reg.checksCtx = ctx
	for _, e := range reg.checks {
		e.startLocked()
	}
	reg.mu.Unlock()
	reg.tasks.Go(func() { reg.reap(ctx) })
	reg.tasks.Go(func() {
		for sleep.Tick(ctx, saveAgainEvery) {
			reg.saveOutdated()
		}
	})
	reg.sync(ctx)

	reg.StopChecks()
	reg.tasks.Wait()
	reg.saveOutdated()
	if reg.files != nil && !reg.left.Load() { // after a leave, the next start begins without saved statuses
		reg.saveStatuses()
	}
	return nil
}

// StopChecks stops all checks, which keep their status. The agent calls it before it closes its ports, because some
// checks connect to these ports and would fail.
func (reg *Registry) StopChecks() {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.checksCtx = nil
	for _, e := range reg.checks {
		e.stopLocked()
	}
}

// newCheck returns the entry of a check. The check runs after startLocked. A check that cannot run, or is not allowed
// to, stays registered as critical, because its service would count as healthy without it. savedResult is nil unless the check
// resumes after a restart.
func (reg *Registry) newCheck(d *checks.Definition, savedResult *lastResult) *check {
	e := &check{registry: reg, id: d.ID, key: keyOf(d.ID), service: keyOf(d.ServiceID), def: d}
	hc := &wire.HealthCheck{
		Node: reg.cfg.Node.Node, CheckID: d.ID, Name: d.Name, Status: cmp.Or(d.Status, wire.HealthCritical),
		Notes: d.Notes, ServiceID: d.ServiceID, Type: d.Kind(), Interval: durationText(d.Interval), Timeout: durationText(d.Timeout),
	}
	e.hc = hc
	if savedResult != nil {
		hc.Status, hc.Output = savedResult.Status, savedResult.Output
		e.hadOutput = savedResult.Output != ""
	}
	// A maintenance check has nothing to run. It is critical for as long as it is registered.
	if isMaintenance(e.key) && d.Kind() == "" {
		hc.Type = wire.HealthMaint
		return e
	}
	if a := d.DeregisterCriticalAfter; a > 0 && a < checks.MinDeregister {
		reg.log.Warn("raising deregister_critical_service_after to the minimum", "check", d.ID, "minimum", checks.MinDeregister)
	}
	if kinds := d.Kinds(); len(kinds) > 1 && d.Source != checks.SourceLocal { // the configuration warns of those in files
		reg.log.Warn("a check has several kinds, but only the first one runs; register a separate check for each",
			"check", d.ID, "kinds", strings.Join(kinds, ", "))
	}
	err := reg.checkScriptsAllowed(d)
	if err == nil {
		e.runner, err = checks.New(d, e.runnerOptions(savedResult))
	}
	if err != nil {
		e.unusable = true
		hc.Status, hc.Output = wire.HealthCritical, "This check cannot run: "+err.Error()
		// criticalSince starts the time for deregister_critical_service_after. With an invalid target, the check would be critical in
		// Consul too, so its service may be removed. After any other error, such as disabled scripts, the service may be healthy, and
		// must stay.
		if d.ValidateTarget() != nil {
			e.criticalSince = time.Now()
		}
	}
	return e
}

// runnerOptions returns the options with which package checks runs e. savedResult is the result from before a restart, or nil.
func (e *check) runnerOptions(savedResult *lastResult) checks.Options {
	reg, d := e.registry, e.def
	o := checks.Options{
		Notify: e, Log: reg.log, MaxOutput: reg.cfg.MaxOutput, TLS: reg.cfg.TLS,
		// The other options are for alias checks, which copy the status of other checks.
		Node: reg.cfg.Node.Node, Datacenter: reg.cfg.Node.Datacenter, Registry: reg, RPC: reg.cfg.RPC,
		Unanswered:   reg.cfg.Unanswered,      // recognizes the errors which mean that no server has answered
		AwaitsTarget: e.followsUndecidedCheck, // a check is undecided until it has a reliable status after a restart
	}
	// A check from a configuration file may read all other checks, because the operator has written it.
	if mayRead := reg.cfg.MayRead; mayRead != nil && d.Source != checks.SourceLocal {
		o.MayRead = func(other *wire.HealthCheck) bool { return mayRead(reg.tokenOf(d.Token, d.Source), other) }
	}
	if savedResult == nil {
		return o
	}
	if savedResult.withheld {
		o.RunAtOnce = true // without a LastStatus, the first run replaces the saved status
	} else {
		o.LastStatus = savedResult.Status // stays until enough runs in a row have another result
	}
	return o
}

func durationText(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return d.String()
}

// startLocked starts the check if Run is active.
func (e *check) startLocked() {
	reg := e.registry
	if reg.checksCtx == nil || e.runner == nil || e.cancel != nil {
		return
	}
	ctx, cancel := context.WithCancel(reg.checksCtx)
	e.cancel = cancel
	e.runner.Start(ctx, &reg.tasks)
}

// stopLocked stops the check. It does not wait until the check has ended.
func (e *check) stopLocked() {
	if e.cancel != nil {
		e.cancel()
	}
	e.stopOutputTimerLocked()
}

func (e *check) stopOutputTimerLocked() {
	if e.outputTimer != nil {
		e.outputTimer.Stop()
		e.outputTimer = nil
	}
}

// reap removes services that were critical for longer than
// deregister_critical_service_after.
func (reg *Registry) reap(ctx context.Context) {
	tick := time.NewTicker(reapInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		for id, check := range reg.overdue() {
			if err := ignoreNotSaved(reg.DeregisterService(id)); err != nil {
				reg.log.Error("cannot remove a service that was critical for too long", "service", id, "error", err)
				continue
			}
			reg.log.Info("removed a service that was critical for longer than deregister_critical_service_after",
				"service", id, "check", check)
		}
	}
}

// overdue maps the ID of each service to remove to the ID of one of its checks that was
// critical for too long.
func (reg *Registry) overdue() map[string]string {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	out := map[string]string{}
	for _, e := range reg.checks {
		criticalLimit := e.def.DeregisterCriticalAfter
		if criticalLimit > 0 && e.def.ServiceID != "" && !e.criticalSince.IsZero() &&
			time.Since(e.criticalSince) > max(criticalLimit, checks.MinDeregister) {
			out[e.hc.ServiceID] = e.id
		}
	}
	return out
}

func isMaintenance(check key) bool {
	return check == wire.NodeMaint || strings.HasPrefix(string(check), wire.ServiceMaintPrefix)
}

// ServiceMaintenance starts or ends maintenance mode for a service, which makes it
// critical. If there is no service with this ID, the error is ErrUnknownService.
func (reg *Registry) ServiceMaintenance(id string, enable bool, reason, token string) error {
	reg.registering.Lock()
	defer reg.registering.Unlock()
	e, ok := reg.serviceEntry(id)
	if !ok {
		return kindError{"Unknown service ID \"" + id + "\". Ensure that the service ID is passed, not the service name.",
			ErrUnknownService}
	}
	return reg.maintenance(e.id, enable, reason, cmp.Or(token, e.svc.Token))
}

// NodeMaintenance starts or ends maintenance mode for the whole node, which makes it
// critical.
func (reg *Registry) NodeMaintenance(enable bool, reason, token string) error {
	reg.registering.Lock()
	defer reg.registering.Unlock()
	return reg.maintenance("", enable, reason, token)
}

// maintenance registers or removes the maintenance check of a service, or of the node if serviceID is "". It does so also if it returns
// ErrNotSaved. The caller holds reg.registering.
func (reg *Registry) maintenance(serviceID string, enable bool, reason, token string) error {
	hc, kind := wire.MaintenanceCheck(reg.cfg.Node.Node, serviceID, reason), "node"
	if serviceID != "" {
		kind = "service"
	}
	d := &checks.Definition{ID: hc.CheckID, Name: hc.Name, Notes: reason, ServiceID: serviceID, Token: token}
	if !enable {
		if _, err := reg.checkEntry(d.ID); err != nil {
			if reg.outdated.checks[d.ID] {
				return reg.saveLater(reg.saveCheck(d.ID), nil, []string{d.ID})
			}
			return nil // not in maintenance mode
		}
		reg.log.Info("left maintenance mode", "what", kind, "service", d.ServiceID)
		return reg.deregisterCheck(d.ID)
	}
	if old, err := reg.checkEntry(d.ID); err == nil && old.def.Kind() == "" {
		d.Notes = old.def.Notes // as in Consul, the first reason stays
	}
	if d.Notes == "" {
		d.Notes = "Maintenance mode is enabled for this " + kind + ", but no reason was provided. This is a default message."
	}
	d.Status, d.Source = wire.HealthCritical, checks.SourceRemote
	reg.log.Info("entered maintenance mode", "what", kind, "service", d.ServiceID)
	return reg.register(nil, []*checks.Definition{d}, keepOtherChecks)
}
