package identity

import (
	"context"
	"errors"

	"github.com/hashicorp/go-hclog"
)

// This file replaces the ACL token that a client has got with auto_config. Its operator has never handled that token, and must delete it
// after the eviction of a server. A restore can lose it too.

// agentTokenDuty fetches a new token if the servers do not know the one that they have issued. It leaves the operator's own tokens alone.
func (k *Keeper) agentTokenDuty() *duty {
	check := func() *need {
		cfg := k.cfg.Settings()
		if !cfg.Self.AutoConfig || !cfg.isMember() {
			return nil
		}
		if dead := k.cfg.DeadAgentToken(); dead == "" || dead != cfg.Self.AgentToken() {
			return nil
		}
		return &need{backoff: patient, share: renewalShare}
	}
	const failed = "could not replace the ACL token of this agent (auto_config); will try again"
	return &duty{check: check, attempt: k.replaceAgentToken, logFailure: k.logAt(hclog.Warn, failed)}
}

// replaceAgentToken renews the certificate, because the answer to a renewal can carry a token.
func (k *Keeper) replaceAgentToken(ctx context.Context) error {
	cfg := *k.cfg.Settings()
	cfg.Self.ReplacesToken = true
	m, err := k.renewAtServers(ctx, &cfg)
	if err != nil {
		return err
	}
	if err := k.useRenewed(m); err != nil {
		return err
	}
	if m.AgentToken == "" {
		return errors.New("the server could not create a token: see its log")
	}
	const mayLower = false
	if err := k.cfg.FollowCluster(mayLower); err != nil {
		return err
	}
	k.log.Info("this agent has fetched a new ACL token, because the servers no longer know the one from auto_config")
	return nil
}
