package trust

import (
	"context"
	"fmt"

	"lictor/rpc/wire"
)

// This file reports the agent's state to the leader, whose steps wait for such reports. An agent confirms each step of the plan and each
// phase of a key change, and a client agent also reports its CAs at a start and when they change.

// confirm adds the agent's report to a confirmation, and sends it to the leader.
func (k *Keeper) confirm(ctx context.Context, c *wire.SecureConfirmation) (reply wire.SecureConfirmReply, _ error) {
	cfg := k.cfg.Settings()
	k.reportedCAs = k.describeCAs() // first, so that the report is not older
	c.Node, c.Member, c.Report = cfg.Self.Node, hasCertificate(cfg), k.cfg.Report()
	err := k.cfg.Call(ctx, wire.MethodSecureConfirm, c, &reply)
	return reply, err
}

// describeCAs returns a string that changes with the CA of the agent's certificate, and with the CAs that it trusts. An ordinary renewal
// does not change it.
func (k *Keeper) describeCAs() string { return fmt.Sprint(k.cfg.TLS.Trust()) }

// reportDuty reports the agent's CAs, unless it has done so since its start.
// It makes one short attempt, because the leader asks by gossip if it misses a report.
func (k *Keeper) reportDuty() *duty {
	check := func() *need {
		// While the plan changes, the report would replace the confirmation of the step on a leader of an older release.
		if k.cfg.Server != nil || !k.isMember() || k.answers.latest() == nil || k.answers.plan().Changes() {
			return nil
		}
		if cas := k.describeCAs(); cas != k.reportedCAs {
			return &need{cause: cas, backoff: eager}
		}
		return nil
	}
	attempt := func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, cutOffAfter)
		defer cancel()
		_, err := k.confirm(ctx, &wire.SecureConfirmation{Outdated: k.reportedOutdated})
		return err
	}
	return &duty{check: check, attempt: attempt}
}
