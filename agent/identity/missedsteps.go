package identity

import (
	"cmp"
	"context"
	"errors"
	"net"
	"time"

	"lictor/agent/identity/enroll"
	"lictor/rpc/wire"
)

// This file handles an agent that was partitioned while the cluster took steps of "lictor secure". The other agents then refuse its
// gossip and its RPCs, so it cannot query the plan (wire.SecurePlan), which has the cluster's current step. But the servers let every member
// renew its certificate, and the answer to a renewal names that step too.

// mayMissSteps reports whether the cluster can take steps without this agent, after which it would refuse the agent.
func (k *Keeper) mayMissSteps() bool {
	cfg := k.cfg.Settings()
	return cfg.Enrolled && cfg.Step != "" && cfg.Step != wire.SecureStrict.String()
}

// seekShare is the time that the servers need when one agent asks three of them for a certificate: see spread.go.
const seekShare = 3 * renewalShare

// stepSeeker asks the servers for the cluster's step while the queries for the plan fail.
type stepSeeker struct {
	k         *Keeper
	renewFrom func(context.Context, enroll.Server, func(string)) (*wire.Membership, error) // Keeper.renewFrom; tests replace it

	attempts  pacer           // the backoff between attempts
	turn      turn            // when a postponed attempt is due
	unreached []enroll.Server // servers that the last attempt could not connect to
	delay     time.Duration   // a random extra wait before the first attempt: without a leader, the queries of all agents fail together
}

// seek asks the servers for the step if the agent may be cut off. It must be called regularly. Three rules limit the load:
//
//   - If the agent's server seems overloaded, the attempt is postponed.
//   - Attempts back off, because each answer costs a server a certificate.
//   - The backoff does not apply to servers that were unreachable. A failed dial costs them nothing, and the agent must not wait for
//     minutes after a long outage.
func (s *stepSeeker) seek(ctx context.Context) {
	k, now := s.k, time.Now()
	if !s.isCutOff(now) {
		s.unreached, s.turn = nil, turn{}
		if k.unansweredSince.Load() == nil { // the servers answer: choose the delay for the next outage
			s.delay = k.spreadDelay(seekShare)
		}
		return
	}
	// Overloaded servers fail the queries of all agents too, and must not get three more handshakes from each.
	if now.Before(s.turn.at) || s.turn.postponeIfLagging(ctx, k.serverLags, k.spreadDelay(seekShare)) {
		return
	}
	if !s.attempts.allow(now) { // during the backoff, ask only the servers that were unreachable
		if err := s.askAll(ctx, s.unreached); err != nil {
			k.log.Debug("could not ask the servers for the encryption of the cluster yet", "error", err)
		}
		return
	}
	k.log.Info("no server answers; this agent asks whether the cluster has changed its encryption meanwhile")
	servers, findErr := k.otherServers(ctx)
	err := s.askAll(ctx, servers)
	if len(servers) == 0 {
		err = cmp.Or(findErr, error(wire.ErrNoServers))
	}
	if err != nil && ctx.Err() == nil {
		k.log.Warn("could not ask the servers for the encryption of the cluster; will try again", "error", err)
	}
}

// isCutOff reports whether the queries for the plan have failed for so long that the cluster may have taken steps without this
// agent.
func (s *stepSeeker) isCutOff(now time.Time) bool {
	since := s.k.unansweredSince.Load()
	return since != nil && now.Sub(*since) > secureCatchUp+s.delay && s.k.mayMissSteps()
}

// askAll asks one server after the other until one reports a later step. One answer is not enough, because a server may be on the
// same side of the partition as this agent. askAll returns an error if no server answers.
func (s *stepSeeker) askAll(ctx context.Context, list []enroll.Server) (err error) {
	s.unreached = nil
	answered := false
	for _, server := range list {
		if !s.isCutOff(time.Now()) {
			return nil
		}
		tookStep, askErr := s.ask(ctx, server)
		switch {
		case tookStep:
			return askErr
		case askErr == nil:
			answered = true
		case isDialError(askErr):
			s.unreached = append(s.unreached, server)
		}
		err = cmp.Or(askErr, err)
	}
	if answered {
		return nil
	}
	return err
}

// ask gets a new certificate from a server. If the server reports a later step, the agent takes that step, and tookStep is true. Only
// then does the agent start using the certificate, because that replaces its connections.
func (s *stepSeeker) ask(ctx context.Context, server enroll.Server) (tookStep bool, err error) {
	k := s.k
	k.changing.Lock()
	defer k.changing.Unlock()
	m, err := s.renewFrom(ctx, server, sayNothing)
	if err != nil || m.Step <= wire.ParseSecureStep(k.cfg.Settings().Step) {
		return false, err
	}
	return true, k.useRenewed(m)
}

// isDialError reports whether no connection was made.
func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}
