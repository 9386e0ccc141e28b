package registry

import (
	"context"
	"errors"

	"lictor/rpc/wire"
)

// This file keeps dead services out of the catalog when their tokens have been revoked. The usual token of an agent may not write the
// failure of a service's check, but it may remove the service. The service returns when the servers accept its registration again.

// pushWithdrawals removes failed services from the catalog, if ACLs have denied the update of their checks in this round.
func (reg *Registry) pushWithdrawals(ctx context.Context, r *round) {
	if len(r.refused) == 0 {
		return
	}
	pending := map[string]removal{}
	reg.mu.Lock()
	for c := range reg.unsentChecks {
		if svc := reg.services[c.service]; svc != nil && !reg.nodeOwnedByOther && reg.mustWithdrawLocked(r, svc, c) {
			pending[svc.id] = removal{id: svc.id, inCatalog: true}
		}
	}
	reg.mu.Unlock()
	sendEach(r, "removal of failed service", pending, func(id string) error {
		const noOtherToken, noCheck = "", ""
		if err := reg.deregisterRemote(ctx, noOtherToken, id, noCheck); err != nil {
			return err
		}
		reg.log.Warn("removed a failed service from the catalog, because ACLs block its check: register it again with a valid token", "service", id)
		reg.markWithdrawn(keyOf(id))
		return nil
	})
}

// mustWithdrawLocked reports whether the catalog may offer svc as healthy, because ACLs have blocked the failure of its unsent check c.
func (reg *Registry) mustWithdrawLocked(r *round, svc *service, c *check) bool {
	hasFailed := c.failing || c.hc.Type == kindMaintenance
	if !hasFailed || !svc.accepted || svc.withdrawn {
		return false
	}
	// If the token of the service has not been tried, it may be valid, and would register the service again at once.
	triedServiceToken := c.tokenHasWorked() || reg.tokenOf(c.def.Token, c.def.Source) == reg.tokenOf(svc.svc.Token, svc.svc.Source)
	refusals := errors.Join(r.refused[itemName("check", c.id)].err, r.refused[itemName("service", svc.id)].err)
	return triedServiceToken && wire.RefusedByACLs(refusals)
}

// markWithdrawn records that the catalog no longer has a service and its checks.
func (reg *Registry) markWithdrawn(k key) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	svc := reg.services[k]
	if svc == nil {
		return
	}
	svc.inCatalog, svc.withdrawn = false, true
	reg.unsentServices.add(svc)
	for _, c := range reg.checksOf[k] {
		reg.unsentChecks.add(c)
	}
	reg.requestPush()
}
