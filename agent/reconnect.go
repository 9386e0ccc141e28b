package agent

import (
	"time"

	"lictor/tlsutil"
)

// recheckEvery is how often the agent looks for open connections whose certificate has
// expired.
const recheckEvery = time.Minute

// closeRefused closes the connections that the current TLS settings would refuse. Calls in progress finish first.
func (a *Agent) closeRefused() {
	a.role.Recheck()
	a.api.Recheck()
}

// renewConns replaces connections after a change of the TLS settings: connections that the new settings refuse, and
// long-lived connections that were opened with the old settings.
func (a *Agent) renewConns(oldRPCSettings tlsutil.Settings) {
	a.conns.Recheck()
	a.closeRefused()
	if oldRPCSettings == a.tls.RPC() {
		return
	}
	a.streams.Reset()
	a.role.RenewConns()
}
