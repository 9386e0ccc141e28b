package certificates

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/identity/authority"
	"lictor/agent/members"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Guard protects the new CA while it replaces a CA whose key was stolen. With the old key, an attacker can forge the
// certificate of any agent, and exchange it for a certificate from the new CA. So while Guard is active, an agent can renew its
// certificate only from the address that it had in gossip before, and no other certificates are issued. Guard does not prevent
// what the attacker could do before, such as writing data.
type Guard struct {
	evicting sync.Mutex // locked by Begin, and unlocked by End

	mu     sync.Mutex            // guards agents
	agents map[string]netip.Addr // the gossip address of each agent, by guardKey; nil while Guard is not active
}

var errCAReplaced = errors.New("a server is being shut out, and its CA is replaced: ask again")

// guardKey returns the map key of an agent in Guard.agents: "true <node>" for a server, and "false <node>" for a client.
func guardKey(server bool, node string) string { return fmt.Sprint(server, " ", wire.Fold(node)) }

// Begin starts the protection. It records the addresses of liveAgents, except that of evictedNode, the stolen machine that is being
// shut out. If another eviction is running, Begin waits for its End.
func (g *Guard) Begin(liveAgents []serf.Member, evictedNode string) {
	g.evicting.Lock()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.agents = map[string]netip.Addr{}
	for _, m := range liveAgents {
		if addr, ok := netip.AddrFromSlice(m.Addr); ok && !wire.SameName(m.Name, evictedNode) {
			g.agents[guardKey(m.Tags["role"] == members.RoleServer, m.Name)] = addr.Unmap()
		}
	}
}

// End ends the protection.
func (g *Guard) End() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.agents = nil
	g.evicting.Unlock()
}

// checkRenewal returns an error if a peer cannot renew the certificate of a node now.
func (g *Guard) checkRenewal(peer *rpc.Peer, m *authority.Member) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.agents == nil || peer.Local {
		return nil
	}
	callsFromKnownAddress := g.agents[guardKey(m.Role == tlsutil.RoleServer, m.Node)] == peer.IP()
	if !callsFromKnownAddress {
		return errCAReplaced
	}
	return nil
}

// checkKeyRequest decides whether the server at addr gets the private key of the CA. While Guard is not active, every server does.
// While Guard is active, addr must be the address of a server that Begin has recorded. keepOnStandby then tells that server not to
// use the key yet: see cakey.go.
func (g *Guard) checkKeyRequest(addr netip.Addr) (keepOnStandby bool, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	const isServer = true
	serverPrefix := guardKey(isServer, "")
	for key, agentAddr := range g.agents {
		if agentAddr == addr && strings.HasPrefix(key, serverPrefix) {
			return true, nil
		}
	}
	if g.agents != nil {
		return false, errCAReplaced
	}
	return false, nil
}

func (g *Guard) active() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.agents != nil
}

// guardedMethods lists the methods that hand out a certificate, or a secret that leads to a certificate. They refuse all remote callers
// while Guard is active. Authority.Key and Authority.Renew are not listed, because their handlers ask Guard about each caller.
var guardedMethods = []string{
	wire.MethodAuthorityJoin, wire.MethodAuthorityCreateToken,
	wire.MethodAuthorityUseCA, wire.MethodAuthorityRotateCA, wire.MethodAuthorityDropOldCAs,
	wire.MethodAutoEncryptSign, wire.MethodAutoConfigInitialConfiguration, wire.MethodConnectCASign,
	wire.MethodSecureAdopt, wire.MethodSecureSet, wire.MethodSecureEvict,
}

// refusalOf returns the error of a guarded method. The caller of an eviction may have lost its connection during that same
// eviction, so it gets an error that makes it retry.
func refusalOf(method string) error {
	if method == wire.MethodSecureEvict {
		return fmt.Errorf("%w: %w", wire.ErrNotReady, errCAReplaced)
	}
	return errCAReplaced
}

// GuardMethods makes the guarded methods ask Guard. These methods and Authority.Key also refuse a connection that was opened with a
// certificate from a CA that this server no longer trusts.
//
// All guarded methods must have been added before.
func (iss *Issuer) GuardMethods() {
	keyMethod := wire.MethodAuthorityKey
	for _, name := range append([]string{keyMethod}, guardedMethods...) {
		iss.calls.Change(name, func(next rpc.Handler) rpc.Handler {
			return func(ctx context.Context, c *rpc.Call) error {
				if !c.Peer.Local {
					if name != keyMethod && iss.Guard.active() {
						return refusalOf(name)
					}
					if err := c.StillAccepted(); err != nil {
						return err
					}
				}
				return next(ctx, c)
			}
		})
	}
}
