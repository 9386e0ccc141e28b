// Package forceleave implements "lictor force-leave": it marks a failed member as left. The caller must have checked the token.
package forceleave

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/gossip"
	"lictor/rpc/wire"
)

// Remover removes members through the pools of one agent. With prune, its methods also delete the member from the list. If they find
// no such member, the error has the text that existing clients expect.
type Remover struct {
	Datacenter string
	LAN, WAN   *gossip.Pool                                                    // WAN is nil if the agent is not in that pool
	Call       func(ctx context.Context, method string, args, reply any) error // calls a server
	Log        hclog.Logger
}

func notFound(name string) error { return fmt.Errorf("agent: No node found with name '%s'", name) }

// FromWAN forces a member to leave the WAN pool only. The name of such a member has the form <node>.<datacenter>.
func (r Remover) FromWAN(member string, prune bool) error {
	found, err := fromPool(r.WAN, member, prune)
	if err == nil && !found {
		return notFound(member)
	}
	return err
}

// FromDatacenter forces a node of this datacenter to leave each pool that this agent is in, and then asks the leader to remove its own
// records of the node.
func (r Remover) FromDatacenter(ctx context.Context, token, node string, prune bool) error {
	inGossip, err := fromPool(r.LAN, node, prune)
	if err != nil {
		return err
	}
	if r.WAN != nil {
		inWAN, err := fromPool(r.WAN, node+"."+r.Datacenter, prune)
		if err != nil {
			return err
		}
		inGossip = inGossip || inWAN
	}
	knownToLeader, err := r.tellLeader(ctx, token, node)
	switch {
	case err != nil && !inGossip:
		return fmt.Errorf("agent: No node found with name '%s' in gossip, and the servers did not remove it: %w", node, err)
	case err != nil: // operators also need force-leave while there is no leader
		r.Log.Warn("the leader has not heard of a force-leave: repeat it if lictor health still shows the node",
			"node", node, "error", err)
	}
	if !inGossip && !knownToLeader {
		return notFound(node)
	}
	return nil
}

// fromPool forces a member to leave one pool. It is not an error if the pool has no such member.
func fromPool(pool *gossip.Pool, member string, prune bool) (found bool, err error) {
	if prune {
		err = pool.Prune(member)
	} else {
		err = pool.ForceLeave(member)
	}
	if errors.Is(err, gossip.ErrNoMember) {
		return false, nil
	}
	return err == nil, err
}

// leaderTimeout limits the wait for the leader, which may first have to ask a server that does not answer.
const leaderTimeout = 4 * time.Second

// tellLeader tells the leader that a node is gone permanently, and returns whether the leader knew the node. If
// the leader does not have the RPC method, known is false and there is no error.
func (r Remover) tellLeader(ctx context.Context, token, node string) (known bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	req := wire.ForceLeaveRequest{Datacenter: r.Datacenter, Node: node, WriteRequest: wire.WriteRequest{Token: token}}
	if err = r.Call(ctx, wire.MethodOperatorForceLeave, &req, &known); errors.Is(err, wire.ErrNoMethod) {
		return false, nil
	}
	return known, err
}
