package agent

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"lictor/agent/config"
	"lictor/agent/config/autoreload"
	"lictor/agent/encryption/changes"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file reloads the operator's files, and decides what follows a failure. Nobody sees the result of a SIGHUP, and certificates
// keep expiring, so a failed reload must not keep the renewed ones out.

// Reload reads the configuration again and applies what has changed: gossip encryption, TLS files and verify settings, listeners of
// the API, limits, the log level, services, checks and watches, and DNS settings. Settings that only a restart can apply are not
// changed, and the report names them. Connections that the new settings would refuse are closed after their current calls.
//
// If Reload returns an error, the old settings stay in force, but the certificates and CAs that they name are read again. The error
// says so. If the cause is that no server accepts the new TLS settings, the agent repeats the reload until one does.
//
// Only one reload runs at a time. It continues even if ctx ends, which only ends the short wait until the catalog has the new services
// and checks.
func (a *Agent) Reload(ctx context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error) {
	if a.load == nil {
		return nil, errors.New("this agent has no configuration to reload")
	}
	a.lifecycle.reloadMu.Lock()
	report, err := a.reloadFilesLocked(&reloadOrder{req: req, read: a.load})
	a.lifecycle.reloadMu.Unlock()
	if err != nil {
		a.log.Error("reload refused", "error", err)
		return nil, err
	}
	a.registry.AwaitAll(ctx)
	return report, nil
}

// autoReload returns the task of auto_reload_config.
func (a *Agent) autoReload(now func() time.Time) func() {
	reload := func() error {
		_, err := a.Reload(a.lifecycle.ctx, wire.ReloadRequest{})
		return err
	}
	return autoreload.Watcher(autoreload.Config{Current: a.cfg.Load, Reload: reload, Now: now, Log: a.log})
}

// reloadOrder is one request to reload the operator's files.
type reloadOrder struct {
	req  wire.ReloadRequest
	read func() (*config.Config, error)
}

// load reads the configuration files only once. A repeated reload must not apply later edits, which may be unfinished, and for which
// nobody has allowed lower security.
func (o *reloadOrder) load() (*config.Config, error) {
	cfg, err := o.read()
	if err != nil {
		o.read = func() (*config.Config, error) { return nil, err }
	} else {
		o.read = cfg.Follow
	}
	return cfg, err
}

// reloadFilesLocked carries out an order, and reloads the certificates alone if that fails.
func (a *Agent) reloadFilesLocked(order *reloadOrder) (*wire.ReloadReport, error) {
	if a.lifecycle.halted {
		return nil, errStopping
	}
	r, err := a.reloadLocked(reloadSource{load: order.load, combine: config.Reloaded, announce: a.retag, readsFiles: true}, order.req)
	if err != nil {
		err = a.reloadCertificatesLocked(err)
	}
	a.lifecycle.waitingReload = nil
	if errors.Is(err, changes.ErrNotAccepted) {
		a.lifecycle.waitingReload = order
		sleep.Wake(a.lifecycle.reloadWaits)
	}
	a.checkup.NoteReload(err, a.lifecycle.waitingReload != nil)
	if err != nil {
		return nil, err
	}
	if order.req.AllowLowerSecurity || r.next.RunTime.AllowLowerSecurity {
		a.role.AllowLowerSecurity()
	}
	r.report.Node, r.report.Paths = r.old.Node.Name, r.next.Paths()
	a.logReload("configuration reloaded", r.report)
	return r.report, nil
}

// reloadCertificatesLocked reloads the configuration in force, after a reload has failed with cause. It returns cause, together with
// what has become of the certificates.
func (a *Agent) reloadCertificatesLocked(cause error) error {
	rpcBefore, httpsBefore := a.tls.RPC(), a.tls.HTTPS()
	r, err := a.reloadLocked(reloadSource{
		load:     func() (*config.Config, error) { return a.cfg.Load(), nil },
		combine:  func(old, _ *config.Config) (*config.Config, []string, []string, error) { return old, nil, nil, nil },
		announce: a.retag, onlyCertificates: true,
	}, wire.ReloadRequest{})
	bothWait := errors.Is(cause, changes.ErrNotAccepted) && errors.Is(err, changes.ErrNotAccepted)
	switch {
	case err == nil && (a.tls.RPC() != rpcBefore || a.tls.HTTPS() != httpsBefore):
		a.logReload("certificates reloaded", r.report)
		return fmt.Errorf("%w (only the certificates were reloaded: %s)", cause, strings.Join(r.report.Changed, "; "))
	case err != nil && err.Error() != cause.Error() && !bothWait:
		cause = fmt.Errorf("%w. The certificates alone cannot be reloaded either: %w", cause, err)
	}
	if errors.Is(cause, errNotUndone) {
		return cause
	}
	return fmt.Errorf("%w (nothing was changed)", cause)
}

func (a *Agent) logReload(message string, report *wire.ReloadReport) {
	for _, w := range report.Warnings {
		a.log.Warn(w)
	}
	if len(report.RestartNeeded) > 0 {
		a.log.Warn("some changed settings need a restart", "keys", strings.Join(report.RestartNeeded, ", "))
	}
	a.log.Info(message, "changed", strings.Join(report.Changed, ", "))
}

// reloadPause is the shortest pause before a waiting reload is repeated. Large clusters pause longer, because all their clients may wait.
const reloadPause = 3 * time.Second

// repeatWaitingReloads runs until ctx ends.
func (a *Agent) repeatWaitingReloads(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-a.lifecycle.reloadWaits:
			if sleep.For(ctx, sleep.Jitter(a.examiner.Pause(reloadPause), 0.5, 1.5)) {
				a.repeatWaitingReload()
			}
		}
	}
}

func (a *Agent) repeatWaitingReload() {
	a.lifecycle.reloadMu.Lock()
	defer a.lifecycle.reloadMu.Unlock()
	if a.lifecycle.waitingReload == nil { // a later reload has replaced it
		return
	}
	if _, err := a.reloadFilesLocked(a.lifecycle.waitingReload); err != nil && a.lifecycle.waitingReload == nil {
		a.log.Error("reload refused", "error", err)
	}
}
