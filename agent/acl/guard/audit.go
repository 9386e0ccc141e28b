package guard

import (
	"cmp"
	"context"
	"time"

	"lictor/agent/telemetry/audit"
)

// identifyTimeout is how long a request waits for the servers to identify its token for the audit log.
const identifyTimeout = time.Second

// Identify implements audit.Config.Identify. It returns the token that has the given secret, or false if the token is unknown.
// The result only names the caller in the audit log, so it may be out of date. Identify tries three sources in order:
//   - the rights that are known without waiting;
//   - the cache of the resolver, however old the entry is;
//   - the servers, if lookup permits that and neither source has returned a caller.
//
// A caller with the flag Unknown has rights, but no identity: no server has identified its token.
func (g *Guard) Identify(ctx context.Context, secret string, lookup audit.Lookup) (audit.Token, bool) {
	if !g.cfg.ACL.Enabled {
		return audit.Token{}, true
	}
	caller := g.known(secret)            // never blocks
	if caller == nil || caller.Unknown { // the cached permissions may have expired, or the servers may be unreachable
		caller = cmp.Or(g.Resolver.Last(secret), caller)
	}
	unresolved := caller == nil || caller.Unknown
	if secret == "" && unresolved {
		return audit.Anonymous, true
	}
	if caller == nil && lookup == audit.AskServers {
		ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
		defer cancel()
		caller, _ = g.Authorize(ctx, secret) // the request itself reports the error
	}
	if caller == nil || caller.Unknown {
		return audit.Token{}, false
	}
	return audit.Token{Accessor: caller.Accessor, Description: caller.Description, Created: caller.Created}, true
}

// IsSecret implements audit.Config.IsSecret. It reports whether text is the secret of a token. It asks no server, so a client
// agent knows only the tokens that it has seen.
func (g *Guard) IsSecret(text string) bool {
	if g.server != nil && g.server.HasToken(text) {
		return true
	}
	c := g.Resolver.Last(text)
	return c != nil && !c.Unknown
}
