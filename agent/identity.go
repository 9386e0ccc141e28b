package agent

import (
	"context"
	"sync/atomic"

	"lictor/agent/config"
	"lictor/agent/identity"
	"lictor/rpc/wire"
)

// Enroll creates or joins a cluster, if cfg asks for that: see identity.Enroll. It must be called before New. If it returns true,
// the caller must load the configuration again.
func Enroll(ctx context.Context, cfg *config.Config, o identity.EnrollOptions) (changed bool, err error) {
	return identity.Enroll(ctx, enrollSettings(cfg), o)
}

// CreateCluster prepares data_dir for the first server of a new cluster: see identity.CreateCluster.
func CreateCluster(ctx context.Context, cfg *config.Config, say func(string)) error {
	return identity.CreateCluster(ctx, enrollSettings(cfg), say)
}

// CheckEnroll says what Enroll would wait for, or why it would fail: see identity.CheckEnroll.
func CheckEnroll(cfg *config.Config, initCommand string) (waitsFor string, err error) {
	return identity.CheckEnroll(enrollSettings(cfg), initCommand)
}

// followIdentitySettings returns a function for the settings of package identity that are in force. It builds them once for each configuration.
func (a *Agent) followIdentitySettings() func() *identity.Settings {
	type built struct {
		from     *config.Config
		settings *identity.Settings
	}
	var last atomic.Pointer[built]
	return func() *identity.Settings {
		b := last.Load()
		if cfg := a.cfg.Load(); b == nil || b.from != cfg {
			b = &built{cfg, identitySettings(cfg)}
			last.Store(b)
		}
		return b.settings
	}
}

// newKeeper returns the Keeper of this agent's membership. ownServer is nil on clients.
func (a *Agent) newKeeper(ownServer identity.Server) *identity.Keeper {
	return identity.New(identity.Config{
		Settings: a.followIdentitySettings(), TLS: a.tls, LAN: a.lan, WAN: a.wan, Pools: a.pools, Router: a.router, Conns: a.conns,
		Server: ownServer, AutoEncrypt: a.autoEncrypt,
		Call: a.RPC, FollowCluster: a.followCluster, ReplaceTLS: a.replaceTLS, UpdateTLS: a.updateTLS,
		CloseRefused: a.closeRefused, Log: a.log,
	})
}

// followCluster applies the encryption settings that the cluster has decided on, as a reload does. If allowLowerSecurity is
// true, the new settings may be less secure.
func (a *Agent) followCluster(allowLowerSecurity bool) error {
	load := func() (*config.Config, error) { return a.cfg.Load().Follow() }
	// The cluster is waiting for this agent, so update the gossip tags in the background.
	announceSoon := func() error { a.announcer.Soon(); return nil }
	source := reloadSource{load: load, combine: config.Followed, announce: announceSoon}
	_, err := a.reload(source, wire.ReloadRequest{AllowLowerSecurity: allowLowerSecurity})
	return err
}

// updateTLS loads the certificates again. The caller must hold the reload lock.
func (a *Agent) updateTLS() error { return a.tls.UpdateRenewed(a.tlsConfig(a.cfg.Load())) }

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
