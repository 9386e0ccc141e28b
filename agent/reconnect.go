package agent

import (
	"time"

	"lictor/agent/config"
	"lictor/tlsutil"
)

// recheckEvery is how often the agent looks for open connections whose certificate has
// expired.
const recheckEvery = time.Minute

// closeRefused closes the connections that the TLS settings would refuse by now, after
// their current calls.
func (a *Agent) closeRefused() {
	a.servers.Recheck()
	a.api.Recheck()
}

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

// renewConns replaces connections after a change of the TLS settings: those that the settings
// refuse, and those that last long and were opened with the settings before.
func (a *Agent) renewConns(before tlsutil.Settings) {
	a.conns.Recheck()
	a.closeRefused()
	if before == a.tls.RPC() {
		return
	}
	a.streams.Reset()
	a.servers.RenewConns()
}
