package trust

import (
	"cmp"
	"context"
	"errors"

	"github.com/hashicorp/go-hclog"
)

// This file replaces the ACL token that a client has got with auto_config. Its operator has never handled that token, and must delete it
// after the eviction of a server. A restore can lose it too.

// agentTokenDuty fetches a new token if the servers do not know the one that they have issued. It leaves the operator's own tokens alone.
func (rec *Reconciler) agentTokenDuty() *duty {
	isFetched := false // the new token is stored, but not in use yet
	check := func() *need {
		if !isFetched && !rec.issuedTokenIsDead() {
			return nil
		}
		return &need{backoff: patient, cost: handshakeCost}
	}
	attempt := func(ctx context.Context) (err error) {
		if !isFetched {
			if isFetched, err = rec.fetchAgentToken(ctx); err != nil {
				return err
			}
		}
		if err := rec.cfg.FollowCluster(RefuseLowering); err != nil {
			return err
		}
		isFetched = false
		rec.log.Info("this agent has fetched a new ACL token, because the servers no longer know the one from auto_config")
		return nil
	}
	const failed = "could not replace the ACL token of this agent (auto_config); will try again"
	return &duty{check: check, attempt: attempt, logFailure: rec.logAt(hclog.Warn, failed)}
}

func (rec *Reconciler) issuedTokenIsDead() bool {
	cfg := rec.cfg.Settings()
	if !cfg.Self.AutoConfig || !cfg.isMember() {
		return false
	}
	dead := rec.cfg.DeadAgentToken()
	return dead != "" && dead == cfg.Self.AgentToken()
}

// fetchAgentToken renews the certificate, because the answer to a renewal can carry a token. isStored may be true even with an error.
func (rec *Reconciler) fetchAgentToken(ctx context.Context) (isStored bool, _ error) {
	cfg := *rec.cfg.Settings()
	cfg.Self.ReplacesToken = true
	m, err := rec.renewAtServers(ctx, &cfg)
	if err != nil {
		return false, err
	}
	err = rec.useRenewed(m)
	if m.AgentToken == "" {
		return false, cmp.Or(err, errNoAgentToken)
	}
	return true, err
}

var errNoAgentToken = errors.New("the servers issued no token, which needs a leader, and token replication in a secondary datacenter")
