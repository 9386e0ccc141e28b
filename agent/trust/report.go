package trust

import (
	"context"
	"fmt"

	"lictor/rpc/wire"
)

// This file reports the agent's state to the leader, whose steps wait for such reports. An agent confirms each step of the plan and each
// phase of a key change, and a client agent also reports its CAs at a start and when they change.

// confirm adds the agent's report to a confirmation, and sends it to the leader.
func (rec *Reconciler) confirm(ctx context.Context, c *wire.SecureConfirmation) (reply wire.SecureConfirmReply, _ error) {
	cfg := rec.cfg.Settings()
	rec.reportedCAs = rec.describeCAs() // first, so that the report is not older
	c.Node, c.Member, c.Report = cfg.Self.Node, hasCertificate(cfg), rec.cfg.Report()
	err := rec.cfg.Call(ctx, wire.MethodSecureConfirm, c, &reply)
	return reply, err
}

// describeCAs returns a string that changes with the CA of the agent's certificate, and with the CAs that it trusts. An ordinary renewal
// does not change it.
func (rec *Reconciler) describeCAs() string { return fmt.Sprint(rec.cfg.TLS.Trust()) }

// reportDuty reports the agent's CAs, unless it has done so since its start.
// It makes one short attempt, because the leader asks by gossip if it misses a report.
func (rec *Reconciler) reportDuty() *duty {
	check := func() *need {
		// While the plan changes, the confirmation of each step carries the report.
		if rec.cfg.Server != nil || !rec.isMember() || rec.answers.latest() == nil || rec.answers.plan().Changes() {
			return nil
		}
		if cas := rec.describeCAs(); cas != rec.reportedCAs {
			return &need{cause: cas, backoff: eager}
		}
		return nil
	}
	attempt := func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, cutOffAfter)
		defer cancel()
		_, err := rec.confirm(ctx, &wire.SecureConfirmation{})
		return err
	}
	return &duty{check: check, attempt: attempt}
}
