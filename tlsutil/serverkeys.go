package tlsutil

import (
	"crypto/x509"
	"maps"
	"slices"
	"strings"
)

// This file limits the servers of a datacenter to a list of keys, while a CA that may be stolen is still trusted. Revoking a certificate
// would not be enough, because the thief can issue another one.

// serverKeys has the IDs of the accepted keys, by datacenter in lower case. A datacenter without an entry has no limit. It is immutable.
type serverKeys map[string][]string

// ErrUnlistedServer means that LimitServers has refused a peer.
var ErrUnlistedServer = Diagnosis{KindRole, "the peer's datacenter is replacing its CA, and no longer lists the peer among its servers", ""}.Err()

// LimitServers refuses those servers of a datacenter whose key IDs are not in keys, on new connections and on open ones. nil removes the
// limit. The limit does not apply to a JoinTarget, so an agent can still ask every server for its trust statements. LimitServers
// reports whether the limit has changed.
func (c *Configurator) LimitServers(dc string, keys []string) (changed bool) {
	c.extraCAs.mu.Lock()
	defer c.extraCAs.mu.Unlock()
	dc = strings.ToLower(dc)
	old, next := c.loadServerKeys(), serverKeys{}
	maps.Copy(next, old)
	if next[dc] = keys; keys == nil {
		delete(next, dc)
	}
	c.serverKeys.Store(&next)
	return !maps.EqualFunc(old, next, slices.Equal)
}

// RefusesServer reports whether LimitServers refuses the server of a datacenter that has the key with this ID.
func (c *Configurator) RefusesServer(dc, keyID string) bool {
	return c.loadServerKeys().refuse(dc, keyID)
}

func (c *Configurator) loadServerKeys() serverKeys {
	if keys := c.serverKeys.Load(); keys != nil {
		return *keys
	}
	return nil
}

func (s serverKeys) refuse(dc, keyID string) bool {
	keys, isLimited := s[strings.ToLower(dc)]
	return isLimited && !slices.Contains(keys, keyID)
}

// checkServerKey returns an error if a peer claims to be a server, and LimitServers refuses its key.
func (v verifier) checkServerKey(c claim) error {
	if len(v.serverKeys) > 0 && v.serverKeys.refuse(v.claimedDatacenter(c), KeyIDOf(c.chain[0])) {
		return ErrUnlistedServer
	}
	return nil
}

// claimedDatacenter returns the datacenter as whose server a peer would take part in RPC, or "".
func (v verifier) claimedDatacenter(c claim) string {
	switch c.as {
	case asServer, asNamedServer, asRemoteServer:
		return c.datacenter
	case asCaller:
		return v.datacenterOfServer(c.chain[0])
	}
	return ""
}

// datacenterOfServer returns the datacenter in which the names in leaf can give the role of a server, or "".
func (v verifier) datacenterOfServer(leaf *x509.Certificate) string {
	switch id := identityOf(leaf, v.st.cfg.Datacenter, v.st.cfg.Domain); {
	case id.Fits.Has(RoleServer):
		return id.localDatacenter
	case id.Role == RoleRemoteServer:
		return id.Datacenter
	}
	return ""
}
