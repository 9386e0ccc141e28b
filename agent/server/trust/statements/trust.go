package statements

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"lictor/agent/server/call"
	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
)

// This file lets an operator reset what this datacenter trusts in another one, as a join token does for a member. That is the way back after
// it has followed a thief there, or after those servers have gone back to a CA that it has seen retired.

// trustDatacenter follows the servers that a join token of another datacenter describes. It uses only the public part of the token.
func (p *Publisher) trustDatacenter(ctx context.Context, req *wire.TrustDatacenterRequest, reply *wire.TrustDatacenterReply) error {
	token, err := authority.ParseJoinToken(req.JoinToken)
	if err != nil {
		return err
	}
	dc := token.Datacenter
	reply.Datacenter = dc
	switch _, plan := p.cfg.State().SecurePlan(nil); {
	case dc == p.cfg.Datacenter:
		return errors.New("the join token is from this datacenter: create one in the other datacenter")
	case followedDatacenter(plan, dc) == nil:
		return fmt.Errorf("lictor secure has not connected this datacenter with %s", call.Printable(dc))
	}
	survey := p.surveyOf(dc)
	survey.Target.CAHash, survey.IsPatient = token.CAHash, false
	found := survey.Run(ctx, nil)
	if found.Statement == nil {
		return fmt.Errorf("no server in %s responds with the CA that the join token names, at %q. Check the link, and create a new token there",
			dc, slices.Compact(slices.Sorted(slices.Values(survey.Addrs))))
	}
	p.following.Lock()
	defer p.following.Unlock()
	if err := p.storeRemoteWithCAs(ctx, dc, found.Statement); err != nil {
		return err
	}
	p.cfg.Log.Info("an operator has reset the trust in another datacenter", "datacenter", dc, "statement", found.Statement.Number)
	p.surveyNow.Raise()
	return nil
}
