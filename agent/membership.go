package agent

import (
	"context"
	"errors"
	"time"

	"lictor/agent/config"
	"lictor/agent/membership"
	"lictor/rpc/wire"
)

// EnrollOptions are the options of Enroll that are not in the configuration.
type EnrollOptions = membership.EnrollOptions

// Enroll makes an agent a member of its cluster before it starts: see membership.Enroll.
func Enroll(ctx context.Context, cfg *config.Config, o EnrollOptions) (changed bool, err error) {
	if !cfg.Member.Wanted() && cfg.Member.File == "" {
		return false, nil
	}
	dir, err := openDataDir(cfg.Node, lockFile)
	if err != nil && !errors.Is(err, errNoLocks) { // New warns about a file system without locks
		return false, err
	}
	defer dir.Close()
	return membership.Enroll(ctx, cfg, o)
}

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
	later := func(*config.Config) error { a.announceSoon(); return nil }
	_, err := a.reload(running, wire.ReloadRequest{AllowLowerSecurity: lower}, later)
	return err
}

func (a *Agent) updateTLS(cfg *config.Config) error { return a.tls.Update(a.tlsConfig(cfg)) }
