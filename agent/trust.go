package agent

import (
	"context"
	"sync/atomic"

	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/agent/trust"
	"lictor/tlsutil"
)

// Enroll creates or joins a cluster, if cfg asks for that: see trust.Enroll. It must be called before New. If it returns true,
// the caller must load the configuration again.
func Enroll(ctx context.Context, cfg *config.Config, o trust.EnrollOptions) (changed bool, err error) {
	return trust.Enroll(ctx, enrollSettings(cfg), o)
}

// CreateCluster prepares data_dir for the first server of a new cluster: see trust.CreateCluster.
func CreateCluster(ctx context.Context, cfg *config.Config, say func(string)) error {
	return trust.CreateCluster(ctx, enrollSettings(cfg), say)
}

// CheckEnroll says what Enroll would wait for, or why it would fail: see trust.CheckEnroll.
func CheckEnroll(cfg *config.Config, initCommand string) (waitsFor string, err error) {
	return trust.CheckEnroll(enrollSettings(cfg), initCommand)
}

// followTrustSettings returns a function for the settings of package agent/trust that are in force. It builds them once for each configuration.
func (a *Agent) followTrustSettings() func() *trust.Settings {
	type built struct {
		from     *config.Config
		settings *trust.Settings
	}
	var last atomic.Pointer[built]
	return func() *trust.Settings {
		b := last.Load()
		if cfg := a.cfg.Load(); b == nil || b.from != cfg {
			b = &built{cfg, trustSettings(cfg)}
			last.Store(b)
		}
		return b.settings
	}
}

// newReconciler returns the Reconciler of this agent's membership. ownServer is nil on clients.
func (a *Agent) newReconciler(ownServer trust.Server) *trust.Reconciler {
	return trust.New(trust.Config{
		Settings: a.followTrustSettings(), TLS: a.tls, LAN: a.lan, WAN: a.wan, Pools: a.pools, Router: a.router, Conns: a.conns,
		Server: ownServer, AutoEncrypt: a.autoEncrypt,
		Call: a.RPC, Report: a.encodedReport, FollowCluster: a.followCluster, ReplaceTLS: a.replaceTLS, UpdateTLS: a.updateTLS,
		CloseRefused: a.closeRefused, Unproven: a.unproven, Log: a.log,
		DeadAgentToken: func() string { return a.access.Checker.DeadToken(tokens.Agent) },
	})
}

// tlsConfig returns the TLS settings of cfg, with the certificates of -dev or of auto_encrypt if the agent has them.
func (a *Agent) tlsConfig(cfg *config.Config) tlsutil.Config {
	tc := cfg.TLSUtil()
	if cfg.Node.DevHTTPS {
		a.dev.ApplyHTTPS(&tc)
	}
	if cfg.Node.DevKeys {
		a.dev.ApplyRPC(&tc)
	}
	verify := trust.VerifyIncoming{RPC: cfg.TLS.InternalRPC.VerifyIncoming, HTTPS: cfg.TLS.HTTPS.VerifyIncoming}
	a.autoEncrypt.Apply(&tc, trustSettings(cfg), verify)
	return tc
}

// updateTLS loads the certificates again. The caller must hold the reload lock.
func (a *Agent) updateTLS() error { return a.tls.UpdateRenewed(a.tlsConfig(a.cfg.Load())) }
