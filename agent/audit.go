package agent

import (
	"cmp"
	"context"
	"time"

	"lictor/agent/telemetry/audit"
)

// identifyTimeout is how long a request waits for the servers to say whose its token is.
const identifyTimeout = time.Second

// identify implements audit.Config.Identify.
func (a *Agent) identify(ctx context.Context, secret string, wait bool) (audit.Token, bool) {
	if !a.cfg.Load().ACL.Enabled {
		return audit.Token{}, true
	}
	c := a.servers.Known(secret)
	if c != nil && c.Unknown { // the servers may be away
		c = cmp.Or(a.access.resolver.Last(secret), c)
	}
	if secret == "" && (c == nil || c.Unknown) {
		return audit.Anonymous, true
	}
	if c == nil && wait {
		ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
		defer cancel()
		c, _ = a.Authorize(ctx, secret) // the request itself reports the error
	}
	if c == nil || c.Unknown {
		return audit.Token{}, false
	}
	return audit.Token{Accessor: c.Accessor, Description: c.Description, Created: c.Created}, true
}
