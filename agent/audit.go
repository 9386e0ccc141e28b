package agent

import (
	"cmp"
	"context"
	"time"

	"lictor/agent/telemetry/audit"
)

// identifyTimeout is how long a request waits for the servers to identify its token for the audit log.
const identifyTimeout = time.Second

// identify implements audit.Config.Identify. It returns the token that has a secret, or false if the token is unknown. It uses
// cached knowledge, however old, because the result only names the caller in the audit log. It asks the servers only if nothing
// is cached and wait is true.
func (a *Agent) identify(ctx context.Context, secret string, wait bool) (audit.Token, bool) {
	if !a.cfg.Load().ACL.Enabled {
		return audit.Token{}, true
	}
	c := a.servers.Known(secret)
	if c == nil || c.Unknown { // the cached permissions may have expired, or the servers may be unreachable
		c = cmp.Or(a.access.resolver.Last(secret), c)
	}
	unresolved := c == nil || c.Unknown
	if secret == "" && unresolved {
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

// isSecret implements audit.Config.IsSecret. It asks no server, so a client agent knows only the tokens that it has seen.
func (a *Agent) isSecret(text string) bool {
	if local, ok := a.servers.(localServer); ok {
		if _, token := local.State().ACLTokenBySecret(nil, text); token != nil {
			return true
		}
	}
	c := a.access.resolver.Last(text)
	return c != nil && !c.Unknown
}
