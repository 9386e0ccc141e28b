package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	"lictor/agent/encryption/changes"
	"lictor/agent/httpapi/sockets"
	"lictor/agent/trust"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A reload changes all settings or none. It has four phases. prepareReload lets each part of the agent validate its new
// settings. tryTLS tests new TLS settings against the servers. applyAll puts the settings in force, and undoes that if a part
// fails. Finally, finish performs the steps that cannot be undone.

var errStopping = errors.New("this agent is stopping")

// followCluster applies the encryption settings that the cluster has decided on, as a reload does.
func (a *Agent) followCluster(lowering trust.Lowering) error {
	load := func() (*config.Config, error) { return a.cfg.Load().Follow() }
	// The cluster is waiting for this agent, so update the gossip tags in the background.
	announceSoon := func() error { a.announcer.Soon(); return nil }
	source := reloadSource{load: load, combine: config.Followed, announce: announceSoon}
	a.lifecycle.reloadMu.Lock()
	defer a.lifecycle.reloadMu.Unlock()
	if a.lifecycle.halted {
		return errStopping
	}
	_, err := a.reloadLocked(source, wire.ReloadRequest{AllowLowerSecurity: lowering == trust.AllowLowering})
	return err
}

// replaceTLS calls replace, which installs a new certificate, and then renews connections. Unlike a reload, it reads no
// configuration. It does nothing if the agent is stopping.
func (a *Agent) replaceTLS(replace func() error) error {
	a.lifecycle.reloadMu.Lock()
	defer a.lifecycle.reloadMu.Unlock()
	if a.lifecycle.halted {
		return nil
	}
	before := a.tls.RPC()
	if err := replace(); err != nil {
		return err
	}
	a.renewConns(before)
	return nil
}

// reloadSource has the steps in which the kinds of reloads differ: that of the operator's files, that of the certificates alone, and a
// step of the cluster.
type reloadSource struct {
	load     func() (*config.Config, error)
	combine  func(old, loaded *config.Config) (next *config.Config, changed, restart []string, err error)
	announce func() error // tells the other agents
	// readsFiles means that load reads the user's files. Their services, checks and tokens then come back if the API has removed them.
	readsFiles bool
	// onlyCertificates means that load returns the configuration in force. No other part of the agent can then refuse the reload.
	onlyCertificates bool
}

// reloadLocked applies the configuration from a source.
func (a *Agent) reloadLocked(source reloadSource, req wire.ReloadRequest) (*reloading, error) {
	r, err := prepareReload(a, source, req)
	// Remember which agents are cut off from this agent already, so that the warnings name only the agents that the reload
	// cuts off. That takes time for each member, and nobody reads the warnings of a step of the cluster.
	before := a.encryptionSummary(gossip.LAN)
	var brokenBefore map[string]string
	if source.readsFiles {
		brokenBefore = a.gatherer.Broken(before)
	}
	if err == nil {
		err = r.tryTLS(a.lifecycle.ctx, source)
	}
	if err == nil {
		err = applyAll(r.changes)
	}
	if err != nil {
		return nil, err
	}
	r.finish(source.announce)
	if after := a.encryptionSummary(gossip.LAN); source.readsFiles && after != before {
		r.report.Warnings = append(r.report.Warnings, changes.EarlyStepWarnings(brokenBefore, a.gatherer.Broken(after))...)
	}
	return r, nil
}

// replacement holds new settings for one part of the agent. The part has validated them, but does not use them yet.
type replacement interface {
	// Apply puts the new settings in force. After an error, the old ones are in force.
	Apply() error
	// Undo brings the old settings back after Apply.
	Undo() error
}

// change is a replacement that a reload can judge and describe.
type change interface {
	replacement
	// Weakens returns the ways in which the new settings are less secure. The reload is
	// refused if there are any, unless the operator allows it to lower security.
	Weakens() []string
	// Describe adds to the report what has changed. It is called after Apply.
	Describe(*wire.ReloadReport)
}

// applyAll applies the changes in order. If a change fails, applyAll undoes the earlier changes in reverse order.
func applyAll(list []change) error {
	for i, c := range list {
		err := c.Apply()
		if err == nil {
			continue
		}
		for _, applied := range slices.Backward(list[:i]) {
			err = undo(applied, err)
		}
		return err
	}
	return nil
}

// errNotUndone means that a part of a failed reload is still in force.
var errNotUndone = errors.New("some of the new settings remain in effect, because the old ones could not be restored")

// undo undoes r because of err. It returns err, with the error of Undo if there is one.
func undo(r replacement, err error) error {
	if undoErr := r.Undo(); undoErr != nil {
		return fmt.Errorf("%w; %w: %w", err, errNotUndone, undoErr)
	}
	return err
}

// reloading is the state of a reload in progress.
type reloading struct {
	a         *Agent
	old, next *config.Config
	keys      []string // the configuration keys whose values change
	changes   []change // in the order in which they are applied
	listen    *sockets.Change
	tls       *changes.TLS
	rpcBefore tlsutil.Settings // the TLS settings for RPC before the reload
	report    *wire.ReloadReport
}

// prepareReload reads the new configuration, and prepares the change of every part.
func prepareReload(a *Agent, source reloadSource, req wire.ReloadRequest) (*reloading, error) {
	loaded, err := source.load()
	if err != nil {
		return nil, err
	}
	r := &reloading{a: a, old: a.cfg.Load(), rpcBefore: a.tls.RPC(), report: &wire.ReloadReport{}}
	if r.next, r.keys, r.report.RestartNeeded, err = source.combine(r.old, loaded); err != nil {
		return nil, err
	}
	// The changes that are easiest to undo come first.
	parts := []func() error{r.prepareListeners, r.preparePools, r.prepareTLS, r.prepareSettings}
	if source.onlyCertificates {
		parts = []func() error{r.prepareListeners, r.prepareTLS}
	}
	isAboutACLs := func(key string) bool { return strings.HasPrefix(key, "acl.") }
	if source.readsFiles || slices.ContainsFunc(r.keys, isAboutACLs) { // the cluster can supply tokens too
		parts = append(parts, r.prepareTokens)
	}
	if source.readsFiles {
		parts = append(parts, r.prepareServices)
	}
	for _, prepare := range parts {
		if err := prepare(); err != nil {
			return nil, err
		}
	}
	weakenings := config.Weakened(r.old, r.next, r.keys)
	for _, c := range r.changes {
		weakenings = append(weakenings, c.Weakens()...)
	}
	if len(weakenings) > 0 && !req.AllowLowerSecurity && !r.next.RunTime.AllowLowerSecurity {
		return nil, fmt.Errorf("this reload would lower security: %s. If that is what you want: "+
			"lictor reload -allow-lower-security, "+
			"PUT /v1/agent/reload?allow-lower-security, or reload_allow_lower_security = true along with the change",
			strings.Join(weakenings, "; "))
	}
	if len(weakenings) > 0 {
		r.report.Warnings = append(r.report.Warnings, changes.SecurityLowered+strings.Join(weakenings, "; "))
	}
	r.report.Warnings = append(append(r.report.Warnings, r.next.Faults...), r.next.Warnings...)
	return r, nil
}

// refuseIfRestartNeeded returns an error if settings with this prefix have changed, but need a
// restart. consequence says what the reload may not do before the restart.
func (r *reloading) refuseIfRestartNeeded(prefix, consequence string) error {
	keys := slices.DeleteFunc(slices.Clone(r.report.RestartNeeded), func(key string) bool { return !strings.HasPrefix(key, prefix) })
	if len(keys) == 0 {
		return nil
	}
	return fmt.Errorf("settings that need a restart: %s; until the restart, %s", strings.Join(keys, ", "), consequence)
}

// finish performs the steps that cannot be undone, and completes the report. It runs after every part has its new
// settings.
func (r *reloading) finish(announce func() error) {
	a := r.a
	a.renewConns(r.rpcBefore)
	r.listen.Serve()
	for _, c := range r.changes {
		c.Describe(r.report)
	}
	if len(r.keys) > 0 {
		r.report.Changed = append(r.report.Changed, "settings: "+strings.Join(r.keys, ", "))
	}
	if len(r.report.Changed) == 0 {
		r.report.Changed = []string{"nothing"}
	}
	if err := announce(); err != nil {
		r.report.Warnings = append(r.report.Warnings,
			"could not update the gossip tags, so other agents see the old settings: "+err.Error())
	}
	r.listen.CloseOld() // last, because the response to this reload may use an old listener
}

// plainChange turns a replacement into a change that has nothing of its own to report. If its settings lower security,
// config.Weakened detects that.
type plainChange struct{ replacement }

// Weakens implements change.
func (plainChange) Weakens() []string { return nil }

// Describe implements change. It adds nothing, because the report already lists the keys of the changed settings.
func (plainChange) Describe(*wire.ReloadReport) {}

// prepareListeners prepares the change of the API's listeners. It refuses to open a listener while a changed setting of http_config
// waits for a restart, because the new listener would be served with the old setting.
func (r *reloading) prepareListeners() error {
	r.listen = r.a.listeners.Prepare(r.a.lifecycle.ctx, listenerSettings(r.old), listenerSettings(r.next))
	r.changes = append(r.changes, listenChange{r.listen})
	if !r.listen.Opens() {
		return nil
	}
	return r.refuseIfRestartNeeded("http_config.", "the API cannot listen on a new address")
}

// listenChange turns a sockets.Change into a change.
type listenChange struct{ *sockets.Change }

func (c listenChange) Apply() error {
	if err := c.Bind(); err != nil {
		return undo(c, err)
	}
	return nil
}

// preparePools prepares the change of the gossip keys and of the verify settings, in each pool.
func (r *reloading) preparePools() error {
	if !r.old.Gossip.Encrypt.Empty() && r.next.Gossip.Encrypt.Empty() && !r.next.Gossip.AllowPlaintext {
		r.report.Warnings = append(r.report.Warnings,
			"encrypt is no longer set: this agent keeps using the gossip keys in its data_dir. "+
				"To stop encrypting gossip, set encrypt_allow_plaintext = true")
	}
	for kind, pool := range r.a.pools() {
		c, err := pool.Prepare(r.a.poolConfig(r.next, kind).Keyring)
		if errors.Is(err, gossip.ErrLowered) {
			return fmt.Errorf("this reload would lower security: %w", err)
		}
		if err != nil {
			return err
		}
		if c.From == tlsutil.Plain { // the pool is not encrypted yet
			if err := r.refuseIfRestartNeeded("disable_keyring_file", "the agent cannot install its first gossip key"); err != nil {
				return err
			}
		}
		r.changes = append(r.changes, changes.Pool{Change: c, Kind: kind, KeyIsClusters: config.ClusterKeepsGossipKey(r.old, r.next)})
	}
	return nil
}

func (r *reloading) prepareTLS() (err error) {
	keepsHTTPS := len(r.old.Listeners.HTTPS) > 0 && len(r.next.Listeners.HTTPS) > 0
	if r.tls, err = changes.PrepareTLS(r.a.tls, r.a.tlsConfig(r.next), keepsHTTPS); err != nil {
		return err
	}
	r.changes = append(r.changes, r.tls)
	return nil
}

// tryTLS tests the new TLS settings against the servers.
func (r *reloading) tryTLS(ctx context.Context, source reloadSource) error {
	if !source.readsFiles && r.next.Member.Step != r.old.Member.Step {
		return nil // the change is a step of "lictor secure", which the cluster has tried already
	}
	// A server cuts itself off only if the operator's whole change is valid.
	mayGoFirst := r.old.Node.Server && source.readsFiles
	warnings, err := r.a.trials.Run(ctx, r.tls, mayGoFirst)
	r.report.Warnings = append(r.report.Warnings, warnings...)
	return err
}

// prepareSettings prepares the change of the simple settings: see Agent.useSettings.
func (r *reloading) prepareSettings() error {
	r.changes = append(r.changes, plainChange{settingsChange{r.a, r.old, r.next}})
	return nil
}

func (r *reloading) prepareTokens() error {
	r.changes = append(r.changes, r.a.access.Prepare(r.old.ACL, r.next.ACL))
	return nil
}

func (r *reloading) prepareServices() error {
	services, err := r.a.registry.Prepare(r.next.Services, r.next.Checks)
	if err != nil {
		return err
	}
	r.changes = append(r.changes, plainChange{services})
	return nil
}

// settingsChange is the change of the parts that take their settings in one call.
type settingsChange struct {
	a         *Agent
	old, next *config.Config
}

func (s settingsChange) Apply() error {
	if err := s.a.useSettings(s.next); err != nil {
		return undo(s, err) // Raft may have taken some of its settings
	}
	return nil
}

func (s settingsChange) Undo() error { return s.a.useSettings(s.old) }

// useSettings passes the settings in cfg to every part that has no change type of its own. Only Raft can refuse its settings.
func (a *Agent) useSettings(cfg *config.Config) error {
	if err := a.role.Reload(reloadableServerSettings(cfg)); err != nil {
		return err
	}
	a.cfg.Store(cfg)
	a.log.SetLevel(hclog.LevelFromString(cfg.Log.Level))
	a.metrics.Reload(cfg.Telemetry)
	a.registry.SetNodeMeta(nodeMeta(cfg))
	a.registry.SetDiscardOutput(cfg.Health.DiscardOutput)
	a.watches.Replace(cfg.Watches)
	a.conns.SetCallTimeout(cfg.Limits.RPCClientTimeout)
	a.router.SetRate(cfg.Limits.RPCRate, cfg.Limits.RPCMaxBurst)
	a.api.SetMaxConnsPerClient(cfg.Limits.HTTPMaxConnsPerClient)
	a.api.SetEnableDebug(cfg.HTTP.EnableDebug)
	a.api.SetAllowedHosts(cfg.HTTP.AllowedHosts)
	a.api.SetCacheRate(cfg.HTTP.CacheFetchRate, cfg.HTTP.CacheFetchBurst)
	if a.dns != nil {
		a.dns.Reload(cfg.DNS)
	}
	return nil
}
