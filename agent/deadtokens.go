package agent

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/acl/tokens"
	"lictor/rpc/wire"
)

// tokensEvery is how often the agent checks that the servers know its tokens. It also does so when
// one of them changes.
const tokensEvery = 5 * time.Minute

// checkTokens finds the slots whose token the servers do not know. Requests with such a token fail,
// although nothing may have changed on this agent.
func (a *Agent) checkTokens() {
	if !a.cfg.Load().ACL.Enabled {
		return
	}
	var before, dead []string
	if d := a.access.dead.Load(); d != nil {
		before = *d
	}
	found := map[string]error{} // by token, which may be in several slots
	for _, s := range a.access.slots.States() {
		if s.Slot == tokens.Recovery {
			continue // the servers need not know it
		}
		secret, _ := a.access.slots.For(s.Slot)
		err, asked := found[secret]
		if !asked {
			err = a.findToken(s.Slot, secret)
			found[secret] = err
		}
		slot, wasDead := string(s.Slot), slices.Contains(before, string(s.Slot))
		switch {
		case errors.Is(err, wire.ErrACLNotFound):
			dead = append(dead, slot)
			if !wasDead {
				a.log.Error("the servers do not know a token that this agent uses, so requests with it fail; set another one: lictor acl set-agent-token", "slot", slot)
			}
		case err != nil && wasDead: // nobody can tell now
			dead = append(dead, slot)
		case wasDead:
			a.log.Info("the servers know the token of this agent again", "slot", slot)
		}
	}
	a.access.dead.Store(&dead)
	metrics.SetGauge([]string{"acl", "dead_tokens"}, float32(len(dead)))
}

// tokenCheckTimeout limits the search for one token.
const tokenCheckTimeout = 10 * time.Second

// findToken returns wire.ErrACLNotFound if the servers do not know the token of a slot.
func (a *Agent) findToken(slot tokens.Slot, secret string) error {
	ctx, cancel := context.WithTimeout(a.life.run, tokenCheckTimeout)
	defer cancel()
	node := a.cfg.Load().Node
	dcs := []string{node.Datacenter, node.PrimaryDatacenter}
	if slot == tokens.Replication {
		dcs = dcs[1:]
	}
	var err error
	for _, dc := range slices.Compact(dcs) {
		if err = a.readToken(ctx, dc, secret, true); errors.Is(err, wire.ErrACLNotFound) {
			err = a.readToken(ctx, dc, secret, false) // a server that has just started may be behind
		}
		if !errors.Is(err, wire.ErrACLNotFound) {
			break
		}
	}
	return err
}

func (a *Agent) readToken(ctx context.Context, dc, secret string, stale bool) error {
	req := &wire.ACLTokenReadRequest{TokenID: secret, TokenIDType: "secret", Datacenter: dc}
	req.Token, req.AllowStale = secret, stale
	var reply wire.ACLTokenReadReply
	err := a.RPC(ctx, wire.MethodACLTokenRead, req, &reply)
	if err == nil && reply.Token == nil {
		return wire.ErrACLNotFound
	}
	return err
}

// aclStats returns the section "acl" of the info command.
func (a *Agent) aclStats() map[string]string {
	c := a.cfg.Load().ACL
	if !c.Enabled {
		return map[string]string{"enabled": "false"}
	}
	stats := map[string]string{"enabled": "true", "mode": c.Mode, "default_policy": a.AccessControl().DefaultPolicy, "down_policy": c.DownPolicy}
	var dead []string
	if d := a.access.dead.Load(); d != nil {
		dead = *d
	}
	for _, s := range a.access.slots.States() {
		text := "from the configuration"
		if s.API {
			text = "set with the API"
			if !s.Since.IsZero() {
				text += " at " + s.Since.UTC().Format(time.RFC3339)
			}
		}
		if slices.Contains(dead, string(s.Slot)) {
			text += ", unknown to the servers"
		}
		stats["token_"+string(s.Slot)] = text
	}
	if items := a.registry.DeadTokens(); len(items) > 0 {
		stats["registrations_with_unknown_tokens"] = strings.Join(items, ", ")
	}
	return stats
}
