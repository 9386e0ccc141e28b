package statements

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"lictor/agent/server/call"
	"lictor/rpc/wire"
)

// This file lets an operator reset what this datacenter trusts in another one, as a join token does for a member. That is the way back after
// it has followed a thief there, or after those servers have gone back to a CA that it has seen retired.

func checkTrustDatacenter(req *wire.TrustDatacenterRequest) error {
	if req.Remote == "" || len(req.CAHash) != sha256.Size {
		return errors.New("give a join token of the other datacenter")
	}
	return nil
}

// trustDatacenter is the handler of Authority.TrustDatacenter. It runs on the leader.
func (k *Keeper) trustDatacenter(ctx context.Context, req *wire.TrustDatacenterRequest, _ *wire.Empty) error {
	_, plan := k.cfg.State().SecurePlan(nil)
	isMeant := func(dc wire.SecureDatacenter) bool { return dc.Name == req.Remote }
	switch {
	case req.Remote == k.cfg.Datacenter:
		return errors.New("the join token is from this datacenter: create one in the other datacenter")
	case !followsDatacenters(plan) || !slices.ContainsFunc(plan.Datacenters, isMeant):
		return fmt.Errorf("lictor secure has not connected this datacenter with %s", call.Printable(req.Remote))
	}
	survey := k.surveyOf(req.Remote)
	survey.Target.CAHash, survey.IsPatient = [sha256.Size]byte(req.CAHash), false
	found := survey.Run(ctx, nil)
	if found.Statement == nil {
		return fmt.Errorf("no server of %s answers with the CA that the join token names, at %q. Check the link, and create a new token there",
			req.Remote, slices.Compact(slices.Sorted(slices.Values(survey.Addrs))))
	}
	k.following.Lock()
	defer k.following.Unlock()
	const replacesCAs = true
	if err := k.storeRemote(ctx, req.Remote, found.Statement, replacesCAs); err != nil {
		return err
	}
	k.cfg.Log.Info("an operator has reset the trust in another datacenter", "datacenter", req.Remote, "statement", found.Statement.Number)
	k.surveyNow.Raise()
	return nil
}
