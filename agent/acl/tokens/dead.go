package tokens

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"

	"lictor/rpc/wire"
)

// Checker finds the slots whose token the servers do not know ("dead" tokens). Requests with such a token fail, although nothing
// may have changed on this agent. The exported fields are required.
type Checker struct {
	Slots                         *Slots
	RPC                           RPC
	Datacenter, PrimaryDatacenter string
	Log                           hclog.Logger

	dead atomic.Pointer[map[Slot]string] // the secrets
}

// DeadToken returns the secret that a slot had at the last Check if the servers did not know it, and otherwise "".
func (c *Checker) DeadToken(slot Slot) string {
	if dead := c.dead.Load(); dead != nil {
		return (*dead)[slot]
	}
	return ""
}

func (c *Checker) isDead(slot Slot) bool { return c.DeadToken(slot) != "" }

// Err names the slots with a dead token, or returns nil. It leaves out the replication token, which most agents never use.
func (c *Checker) Err() error {
	var names []string
	for _, s := range c.Slots.States() {
		if s.Slot != Replication && c.isDead(s.Slot) {
			names = append(names, "acl.tokens."+string(s.Slot))
		}
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("%s: %w", strings.Join(names, ", "), wire.ErrACLNotFound)
}

// Check asks the servers about each token. It must not be called from several goroutines.
func (c *Checker) Check(ctx context.Context) {
	dead := map[Slot]string{}
	resultBySecret := map[string]error{} // by token, which may be in several slots
	for _, s := range c.Slots.States() {
		if s.Slot == Recovery {
			continue // the servers need not know it
		}
		secret, _ := c.Slots.For(s.Slot)
		err, asked := resultBySecret[secret]
		if !asked {
			err = c.findToken(ctx, s.Slot, secret)
			resultBySecret[secret] = err
		}
		slot, wasDead := s.Slot, c.isDead(s.Slot)
		switch {
		case errors.Is(err, wire.ErrACLNotFound):
			dead[slot] = secret
			if !wasDead {
				c.Log.Error("the servers do not know a token that this agent uses, so requests with it fail; "+
					"set another one: lictor acl set-agent-token "+string(slot)+" @FILE", "slot", string(slot))
			}
		case err != nil && wasDead: // no answer: keep the last result
			dead[slot] = c.DeadToken(slot)
		case wasDead:
			c.Log.Info("the servers know the token of this agent again", "slot", string(slot))
		}
	}
	c.dead.Store(&dead)
	metrics.SetGauge([]string{"acl", "dead_tokens"}, float32(len(dead)))
}

// Present shows the tokens of needs to the servers, which then count them as used. A healthy service writes nothing, so its token would
// otherwise look like one that can be deleted.
func (c *Checker) Present(ctx context.Context, needs []wire.ACLNeed) {
	presented := map[string]bool{"": true}
	for _, need := range needs {
		if !presented[need.Token] {
			presented[need.Token] = true
			c.findToken(ctx, Registration, need.Token) // the next write of the service reports a failure
		}
	}
}

// tokenCheckTimeout limits the search for one token.
const tokenCheckTimeout = 10 * time.Second

// findToken returns wire.ErrACLNotFound if neither this datacenter nor the primary datacenter knows the token of a slot. The
// replication token is looked up only in the primary datacenter, where it is used.
func (c *Checker) findToken(ctx context.Context, slot Slot, secret string) error {
	ctx, cancel := context.WithTimeout(ctx, tokenCheckTimeout)
	defer cancel()
	dcs := []string{c.Datacenter, c.PrimaryDatacenter}
	if slot == Replication {
		dcs = dcs[1:]
	}
	var err error
	for _, dc := range slices.Compact(dcs) {
		err = c.readToken(ctx, dc, wire.QueryOptions{Token: secret, AllowStale: true})
		if errors.Is(err, wire.ErrACLNotFound) {
			err = c.readToken(ctx, dc, wire.QueryOptions{Token: secret}) // ask the leader: a server that has just started may be behind
		}
		if !errors.Is(err, wire.ErrACLNotFound) {
			break
		}
	}
	return err
}

// readToken lets the token of o read itself.
func (c *Checker) readToken(ctx context.Context, dc string, o wire.QueryOptions) error {
	req := &wire.ACLTokenReadRequest{TokenID: o.Token, TokenIDType: "secret", Datacenter: dc, QueryOptions: o}
	var reply wire.ACLTokenReadReply
	err := c.RPC.Call(ctx, wire.MethodACLTokenRead, req, &reply)
	if err == nil && reply.Token == nil {
		return wire.ErrACLNotFound
	}
	return err
}

// AddStats adds the origin of each slot's token to the values of "lictor info".
func (c *Checker) AddStats(stats map[string]string) {
	for _, s := range c.Slots.States() {
		text := "from the configuration"
		if s.API {
			text = "set with the API"
			if !s.Since.IsZero() {
				text += " at " + s.Since.UTC().Format(time.RFC3339)
			}
		}
		if c.isDead(s.Slot) {
			text += ", unknown to the servers"
		}
		stats["token_"+string(s.Slot)] = text
	}
}
