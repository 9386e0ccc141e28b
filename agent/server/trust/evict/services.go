package evict

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"lictor/agent/server/state"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file finds the ACL tokens with which an evicted client may have registered its services. The eviction does not delete them, because
// other machines often use the same ones. The cluster does not know which token a machine had, unless only one could write a service.

// servicesOf returns the sorted names of the services of a machine with these node names.
func (e *Evictor) servicesOf(nodes []string) (services []string) {
	s := e.cfg.State()
	for _, node := range nodes {
		services = append(services, s.RevokedServices(node)...)
		if _, registered := s.NodeServices(nil, node); registered != nil {
			for _, instance := range registered.Services {
				services = append(services, instance.Service)
			}
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(services)))
}

// rememberServices keeps the services of a machine for a later eviction, because a revocation removes its node from the catalog.
func (e *Evictor) rememberServices(ctx context.Context, machine *wire.Eviction) error {
	if len(machine.Services) == 0 || !e.cfg.MayWriteNotes() {
		return nil
	}
	return e.calls.WriteNotes(ctx, state.RevokedServicesChange(machine.Node, machine.Services))
}

// readServiceTokens returns the services of a client that each older token may write. The first call that succeeds also sets
// goal.SoleTokens. Later, a token may be the only one just because the eviction, or the operator, has deleted the one that the machine had.
func (e *Evictor) readServiceTokens(ctx context.Context, goal *wire.Eviction) (writes map[string][]string, err error) {
	if len(goal.Services) == 0 || !e.cfg.Access.Enabled() {
		return nil, nil
	}
	writes, err = e.cfg.Access.ServicesOfTokens(ctx, goal.Services, e.aclCutoff(goal))
	if err == nil && goal.SoleTokens == nil {
		goal.SoleTokens = soleTokens(goal.Services, writes)
	}
	return writes, err
}

// findServiceTokens records the valid tokens that may write the services of a client. A token that the machine must have had is a way in.
// The others are only listed.
func (e *Evictor) findServiceTokens(ctx context.Context, goal *wire.Eviction) {
	writes, err := e.readServiceTokens(ctx, goal)
	if err != nil {
		goal.TokenAdvice = append(goal.TokenAdvice, primaryNotAsked+err.Error())
		return
	}
	delete(writes, wire.ACLAnonymousAccessor) // its secret is public
	var listed []string
	for _, accessor := range slices.Sorted(maps.Keys(writes)) {
		soleFor := slices.DeleteFunc(slices.Clone(goal.Services), func(service string) bool { return goal.SoleTokens[service] != accessor })
		switch {
		case len(soleFor) > 0:
			goal.TokenAdvice = append(goal.TokenAdvice, fmt.Sprintf("The ACL token %s, the only one that could register %s. "+
				"Give its other holders a new one (lictor acl token clone), then run lictor acl token delete", accessor, plural.ShortList(soleFor)))
		case len(writes[accessor]) > 0:
			listed = append(listed, accessor+" ("+plural.ShortList(writes[accessor])+")")
		}
	}
	if kept := maxListedTokens - 1; len(listed) > maxListedTokens {
		listed = append(listed[:kept], "and "+plural.Count(len(listed)-kept, "other"))
	}
	goal.Result.ServiceTokens = listed
}

// soleTokens returns wire.Eviction.SoleTokens. writes has the services that each token may write.
func soleTokens(services []string, writes map[string][]string) map[string]string {
	writers, sole := map[string][]string{}, map[string]string{}
	for accessor, written := range writes {
		for _, service := range written {
			writers[service] = append(writers[service], accessor)
		}
	}
	for _, service := range services {
		if sole[service] = ""; len(writers[service]) == 1 {
			sole[service] = writers[service][0]
		}
	}
	return sole
}
