package agent

import (
	"time"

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
