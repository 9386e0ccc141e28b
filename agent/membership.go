package agent

import (
	"time"

	"lictor/agent/config"
	"lictor/agent/membership"
	"lictor/rpc/wire"
)

// outdatedCheck is how often the agent looks whether the certificates of services are from a CA before the present one.
const outdatedCheck = 10 * time.Second

// newKeeper returns the Keeper of this agent's membership. local is nil on clients.
func (a *Agent) newKeeper(local membership.Server) *membership.Keeper {
	return membership.New(membership.Config{
		Settings: a.cfg.Load, TLS: a.tls, LAN: a.lan, WAN: a.wan, Pools: a.pools, Router: a.router, Conns: a.conns, Server: local, AutoEncrypt: a.autoEncrypt,
		Call: a.RPC, FollowCluster: a.followCluster, ReplaceTLS: a.replaceTLS, UpdateTLS: a.updateTLS, CloseRefused: a.closeRefused, Log: a.log,
	})
}

// followCluster puts in force what the cluster has decided, as a reload does. lower permits it to reduce the encryption.
func (a *Agent) followCluster(lower bool) error {
	running := func() (*config.Config, error) { return a.cfg.Load().Follow() }
	// The others wait for this agent, so it does not wait until gossip has told them.
	later := func(*config.Config) error { a.announcer.soon(); return nil }
	_, err := a.reload(running, wire.ReloadRequest{AllowLowerSecurity: lower}, later)
	return err
}

func (a *Agent) updateTLS(cfg *config.Config) error { return a.tls.Update(a.tlsConfig(cfg)) }

// replaceTLS calls replace, which puts another certificate in force, and then replaces connections. Unlike a reload, it
// reads no configuration. It does nothing if the agent is stopping.
func (a *Agent) replaceTLS(replace func(*config.Config) error) error {
	a.life.reload.Lock()
	defer a.life.reload.Unlock()
	if a.life.halted {
		return nil
	}
	before := a.tls.RPC()
	if err := replace(a.cfg.Load()); err != nil {
		return err
	}
	a.renewConns(before)
	return nil
}
