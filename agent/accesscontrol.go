package agent

import (
	"time"

	"lictor/agent/acl"
	"lictor/agent/acl/guard"
	"lictor/agent/acl/tokens"
	"lictor/agent/config"
)

// This file connects package guard to the other parts of the agent.

// newGuard returns the part that does access control. The parts that it calls are built later, so its functions look them up.
func (a *Agent) newGuard(cfg *config.Config) *guard.Guard {
	return guard.New(guard.Config{
		Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, PrimaryDatacenter: cfg.Node.PrimaryDatacenter,
		DataDir: cfg.Node.StateDir(), Server: cfg.Node.Server, ACL: cfg.ACL, LAN: lanLookup{a}, Call: a.RPC, Log: a.log,
		ServersHaveACLs: func() bool { return a.directory.ServersHaveACLs() },
		MemberKey:       func() string { return a.trust.MemberKey() },
		OnUnknownToken:  a.checkup.NoteUnknownToken,
		OnTokensChanged: func() { // the parts must use the new tokens at once
			if a.dns != nil {
				a.dns.UseToken(a.access.Token(tokens.DNS))
			}
			a.api.TokensChanged()
			a.registry.SyncNow()
		},
	})
}

// checkTokensEvery is the longest time between two checks that the servers know this agent's tokens. See also package checkup.
const checkTokensEvery = 5 * time.Minute

// rightsTTL returns how long the agent may cache the permissions of a token. On a server the time is short, because a
// lookup in the local state is cheap.
func rightsTTL(cfg *config.Config) time.Duration {
	if cfg.Node.Server && cfg.ACL.Enabled {
		return acl.RecheckEvery
	}
	return max(min(cfg.ACL.TokenTTL, cfg.ACL.PolicyTTL, cfg.ACL.RoleTTL), acl.RecheckEvery)
}
