package certificates

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/security/authority"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Guard protects the new CA while it replaces one whose key somebody else has. With the old key, he can
// make a certificate for any agent, and exchange it for one from the new CA. So agents then renew their
// certificates only from the addresses that they had in gossip before, and nobody else gets any. It does
// not protect what the thief could do before, such as writing data.
type Guard struct {
	evicting sync.Mutex // held while the CA is replaced

	mu     sync.Mutex            // guards agents
	agents map[string]netip.Addr // by role and node name; nil if there is nothing to protect
}

var errCAReplaced = errors.New("a server is being shut out, and its CA is replaced: ask again")

func guardKey(server bool, node string) string { return fmt.Sprint(server, " ", wire.Fold(node)) }

// Begin starts the protection. The node without is the one that is shut out; live are all agents. If another one is
// being shut out, Begin waits for its End.
func (g *Guard) Begin(live []serf.Member, without string) {
	g.evicting.Lock()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.agents = map[string]netip.Addr{}
	for _, m := range live {
		if addr, ok := netip.AddrFromSlice(m.Addr); ok && !wire.SameName(m.Name, without) {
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

// permits returns an error if a peer cannot renew the certificate of a node now.
func (g *Guard) permits(peer *rpc.Peer, m *authority.Member) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.agents == nil || peer.Local || g.agents[guardKey(m.Role == tlsutil.RoleServer, m.Node)] == peer.IP() {
		return nil
	}
	return errCAReplaced
}

// permitsKey returns an error if a server at this address cannot have the private key of the CA now. replacing
// means that it can have the key, but must not use it yet.
func (g *Guard) permitsKey(addr netip.Addr) (replacing bool, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for key, known := range g.agents {
		if known == addr && strings.HasPrefix(key, guardKey(true, "")) {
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

// guarded are the methods that give away a certificate, or a secret that leads to one. Nobody on the network can call
// them while Guard is active. Authority.Key and Authority.Renew ask it themselves.
var guarded = []string{
	wire.MethodAuthorityJoin, wire.MethodAuthorityCreateToken, wire.MethodAuthorityUseCA, wire.MethodAuthorityRotateCA, wire.MethodAuthorityDropOldCAs,
	wire.MethodAutoEncryptSign, wire.MethodAutoConfigInitialConfiguration, wire.MethodConnectCASign, wire.MethodSecureAdopt, wire.MethodSecureSet, wire.MethodSecureEvict,
}

// GuardMethods makes the guarded methods ask Guard. They also refuse a connection that was opened with a certificate from a
// CA that this server no longer trusts.
//
// All guarded methods must have been added before.
func (iss *Issuer) GuardMethods() {
	key := wire.MethodAuthorityKey
	for _, name := range append([]string{key}, guarded...) {
		iss.calls.Change(name, func(next rpc.Handler) rpc.Handler {
			return func(ctx context.Context, c *rpc.Call) error {
				if !c.Peer.Local {
					if name != key && iss.Guard.active() {
						return errCAReplaced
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
