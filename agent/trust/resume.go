package trust

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/datadir"
	"lictor/agent/trust/enroll"
	"lictor/internal/folder/fileowner"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has what a member does before it starts. It catches up with its cluster (see catchup.go), and makes sure that it can start with
// its certificate. If the cluster does not accept its key any more, a token makes it a new member on the same data directory, and its
// services and checks stay.

// quickTimeout limits how long a call to the servers delays the start of the agent. It does not wait, because all servers may be starting
// too. quickStragglers limits the wait after the first answer.
const quickTimeout, quickStragglers = 3 * time.Second, time.Second

// resumption is the start of a member.
type resumption struct {
	catchUp
	settings *EnrollSettings
	EnrollOptions
}

// resume is Enroll for a member.
func resume(ctx context.Context, cfg *EnrollSettings, o EnrollOptions) (changed bool, err error) {
	if err := checkTokenFile(cfg.JoinTokenFile); err != nil { // the setting usually stays when the file is deleted
		if !errors.Is(err, errNoTokenYet) {
			o.Say("Warning: this agent is starting without its join token: " + fileowner.Explain(err).Error())
		}
		withoutToken := *cfg
		withoutToken.HasJoinToken = false
		cfg = &withoutToken
	}
	r := &resumption{catchUp{cfg: &cfg.Settings, statements: &statements{}, timeout: quickTimeout, stragglers: quickStragglers}, cfg, o}
	if !cfg.usesClusterCertificate() { // the configuration names another certificate
		if cfg.HasJoinToken {
			o.Say(ignoresToken)
		}
		return false, nil
	}
	cert, err := cfg.Self.Certificate()
	if err != nil {
		return false, err
	}
	found := r.quickSurvey(ctx)
	if token := r.newJoinToken(found); token != nil {
		if changed, err := r.followToken(ctx, token, cert); changed || err != nil {
			return changed, err
		}
	}
	if err := checkRole(cfg.Self, cert); err != nil {
		return false, err
	}
	if o.Undecided != nil {
		o.Undecided(found.Unproven)
	}
	changed, err = r.renewIfNeeded(ctx, found, cert)
	isClone := errors.Is(err, wire.ErrClone)
	if isClone && (cfg.HasJoinToken || cfg.HasIntroToken) {
		r.dropCopiedID()
	}
	switch {
	case isClone && cfg.HasJoinToken: // the token is not new, but it may be for many agents
		o.Say("This agent is joining as a new member: " + wire.ErrClone.Error())
		return true, joinCluster(ctx, cfg, cfg.Self, o)
	case needsNewKey(err) && cfg.HasIntroToken:
		o.Say(fmt.Sprintf("Using the auto_config intro token, because %s", err))
		return true, joinWithAutoConfig(ctx, cfg, cfg.Self, o)
	case isClone:
		return false, errClone
	case err != nil && time.Now().Before(cert.NotAfter): // the running agent tries again
		o.Say(fmt.Sprintf("This agent could not catch up with its cluster yet: %s", err))
		return false, nil
	case err != nil:
		return false, fmt.Errorf("renew the certificate: %w", err)
	}
	return changed, nil
}

// dropCopiedID lets a clone that becomes a new member start with a new node ID. Gossip would refuse it with the ID of the original.
func (r *resumption) dropCopiedID() {
	if err := datadir.ForgetNodeID(r.cfg.Self.DataDir); err != nil {
		r.Say("Warning: this agent keeps the node ID of the original: " + err.Error())
	}
}

// needsNewKey reports whether the cluster has refused an agent that it would admit as a new member.
func needsNewKey(err error) bool {
	return errors.Is(err, wire.ErrTooLate) || errors.Is(err, wire.ErrUnknownMember) || errors.Is(err, wire.ErrClone)
}

// checkRole returns an error if a server has a client's certificate, or the other way round.
func checkRole(self enroll.Agent, cert *tlsutil.Report) error {
	switch certIsForServer := isServerCertificate(cert); {
	case self.Server && !certIsForServer:
		return errors.New("this agent has joined its cluster as a client, and cannot run as a server with that certificate. " +
			"Create a server token (lictor join-token create -server), and start the agent with it")
	case !self.Server && certIsForServer:
		return errors.New("this agent has joined its cluster as a server: start it with -server. To make it a client, " +
			"start it with a client token (lictor join-token create)")
	}
	return nil
}

// quickSurvey asks the servers for their statements. It leaves a decision that has to wait to the running agent.
func (r *resumption) quickSurvey(ctx context.Context) enroll.Findings {
	ctx, cancel := context.WithTimeout(ctx, quickTimeout)
	defer cancel()
	return r.surveyAll(ctx)
}

// surveyAll asks the servers in retry_join and in the stored statement.
func (r *resumption) surveyAll(ctx context.Context) enroll.Findings {
	findCtx, cancel := context.WithTimeout(ctx, quickTimeout)
	defer cancel()
	servers, _ := retryJoinServers(r.cfg, sayNothing).Find(findCtx) // even after an error, there are the fixed addresses
	found, err := r.survey(ctx, r.addrsWith(servers))
	if err != nil {
		r.Say("Warning: could not " + err.Error())
	}
	return found
}

// withStatedServers returns s, extended by the servers in the stored statement.
func (r *resumption) withStatedServers(s enroll.Servers) enroll.Servers {
	find := s.Find
	s.Find = func(ctx context.Context) ([]enroll.Server, error) {
		list, err := find(ctx)
		for _, addr := range r.addrsWith(nil) {
			if !slices.ContainsFunc(list, func(s enroll.Server) bool { return s.Addr == addr }) {
				list = append(list, enroll.Server{Addr: addr})
			}
		}
		return list, err
	}
	return s
}

// renewIfNeeded renews the certificate if the agent is behind its cluster, or the certificate is not valid now. It waits for a server only if
// the certificate has expired. For a renamed agent, it finds out whether the agent is a clone.
func (r *resumption) renewIfNeeded(ctx context.Context, found enroll.Findings, cert *tlsutil.Report) (renewed bool, err error) {
	quickCtx, cancel := context.WithTimeout(ctx, quickTimeout)
	defer cancel()
	self, quickServers := r.cfg.Self, r.withStatedServers(serversWithoutRetry(r.cfg, sayNothing))
	quickServers.Stagger = rejoinStagger
	leaveKeysToKeeper := func(*wire.Membership) (bool, error) { return false, nil }
	m, err := r.renew(quickCtx, found, leaveKeysToKeeper)
	switch now := time.Now(); {
	case m != nil && r.isLaterStep(m.Step):
		r.Say(fmt.Sprintf("The cluster moved to encryption step %q while this agent was down. The agent is catching up", m.Step))
		return true, nil
	case m != nil:
		r.Say("The cluster changed its CA or revoked certificates while this agent was down. The agent has a new certificate")
		return true, nil
	case now.After(cert.NotAfter):
		r.Say(fmt.Sprintf("This agent's certificate expired at %s. Renewing it", cert.NotAfter.UTC().Format(time.RFC3339)))
		servers := r.withStatedServers(retryJoinServers(r.cfg, r.Say))
		find := servers.Find
		r.isPatient = true
		servers.Find = func(ctx context.Context) ([]enroll.Server, error) {
			found := r.surveyAll(ctx) // the servers may come back with another CA
			if r.showStatement(ctx, found) {
				found = r.surveyAll(ctx)
			}
			if diverged := found.Diverged(); len(diverged) > 0 {
				_ = r.reportDivergence(ctx, diverged, nil) // the next round tries again
				r.Say("This agent is ignoring a server whose trust statements do not continue its own. If that server is yours, " +
					"restart this agent with a new join token (lictor join-token create)")
			}
			return find(ctx)
		}
		return true, r.replaceCertificate(ctx, servers, found)
	case now.Before(cert.NotBefore):
		r.Say(fmt.Sprintf("This agent's certificate is not valid before %s. Renewing it", cert.NotBefore.UTC().Format(time.RFC3339)))
		return true, r.replaceCertificate(quickCtx, quickServers, found)
	}
	if formerName, _ := self.FormerName(); formerName != "" && errors.Is(self.Enlist(quickCtx, quickServers), wire.ErrClone) {
		return false, wire.ErrClone
	}
	return false, err
}

// replaceCertificate gets a certificate in place of one that is not valid now. If the cluster's CA has expired, the agent waits until the
// servers have a new one. A server does that only if another server has answered: otherwise it stops, so that its operator sees the error.
func (r *resumption) replaceCertificate(ctx context.Context, servers enroll.Servers, found enroll.Findings) error {
	self := r.cfg.Self
	if issued, err := self.IssueSelf(r.cfg.CertificateTTL); issued || err != nil {
		return err
	}
	if err := self.CheckCAExpiry(); err != nil {
		if self.Server && !slices.ContainsFunc(found.Answers, func(a enroll.Answer) bool { return a.Err == nil }) {
			return fmt.Errorf("%w. If the other servers have a new CA already, start them first", err)
		}
		r.Say(fmt.Sprintf("This agent is waiting for the servers to get a new CA: %s", err))
	}
	m, err := self.RenewInvalid(ctx, servers)
	if err == nil {
		tellClock(m, r.Say)
	}
	return err
}

const ignoresToken = "This agent has already joined its cluster, and is ignoring the join token. To join another cluster, give it another data_dir"

// newJoinToken returns the join token if the agent should look at it. Otherwise it says why not, and returns nil.
func (r *resumption) newJoinToken(found enroll.Findings) *authority.JoinToken {
	if !r.settings.HasJoinToken {
		return nil
	}
	token := unseenJoinToken(r.settings, r.cfg.Self, r.EnrollOptions)
	if token == nil {
		r.Say(ignoresToken)
		return nil
	}
	if found.Statement.RevokesToken(token.ID) {
		r.Say("This agent is ignoring the join token, because its cluster has revoked it")
		return nil
	}
	if r.cfg.Self.HasDropped(token.CAHash) && found.HasOwnServers() {
		r.Say("This agent is ignoring the join token, because the token names a CA that its servers have dropped. Create a new token. " +
			"If those servers are not yours, block them in the firewall, and restart the agent")
		return nil
	}
	return token
}

// followToken takes a member to the servers that a new join token describes. It uses up the token, and so resets its trust, if they refuse
// the member's key, if they are at another statement, or if the member changes its role. If none of them answers, the agent starts as it is. changed reports whether it has a new certificate.
func (r *resumption) followToken(ctx context.Context, token *authority.JoinToken, cert *tlsutil.Report) (changed bool, err error) {
	self := r.cfg.Self
	join := func(reason any) (bool, error) {
		r.Say(fmt.Sprintf("This agent is rejoining with the new join token: %s", reason))
		return true, joinCluster(ctx, r.settings, self, r.EnrollOptions)
	}
	if checkRole(self, cert) != nil {
		return join("its certificate is for another role")
	}
	r.Say("Checking whether this agent needs the new join token")
	askCtx, cancel := context.WithTimeout(ctx, rejoinTimeout)
	defer cancel()
	servers := r.withStatedServers(serversWithoutRetry(r.cfg, sayNothing))
	servers.Stagger = rejoinStagger
	err = self.RenewInClusterOf(askCtx, servers, token)
	switch _, refused := errors.AsType[*enroll.RefusedError](err); {
	case err == nil:
		r.Say(ignoresToken)
		return true, self.RememberToken(token)
	case refused:
		if errors.Is(err, wire.ErrClone) {
			r.dropCopiedID()
		}
		return join(err)
	case errors.Is(err, enroll.ErrOtherStatement):
		changed, err := join(enroll.ErrOtherStatement)
		if _, refused := errors.AsType[*enroll.RefusedError](err); !refused {
			return changed, err
		}
		r.Say(fmt.Sprintf("Warning: this agent is starting without rejoining, because %s", err)) // an old token must not stop a member
	case errors.Is(err, tlsutil.ErrOtherCluster):
		r.Say(ignoresToken)
		r.Say("Warning: the join token names a different CA than the one used by the server that responded. If that server was evicted " +
			"(lictor evict), name another server in retry_join, and restart this agent")
	default:
		r.Say(fmt.Sprintf("This agent has already joined its cluster, and is not using the new join token, "+
			"because no server could confirm that it needs to: %s. If the agent stays out of the cluster, restart it", err))
	}
	return false, nil
}

// unseenJoinToken returns the join token if the agent has not seen it before, and otherwise nil. People often leave a used token in
// the command that starts the agent, or delete its file, so a token that cannot be read is no error.
//
// It does not read a token from standard input, which may never end.
func unseenJoinToken(cfg *EnrollSettings, self enroll.Agent, o EnrollOptions) *authority.JoinToken {
	if cfg.JoinTokenOnStdin {
		return nil
	}
	text, err := o.Token()
	if err != nil {
		return nil
	}
	token, err := authority.ParseJoinToken(text)
	if err != nil || self.HasSeen(token) {
		return nil
	}
	return token
}

// rejoinTimeout limits the one round of calls that decides whether a new token is needed. A running agent never uses its token, so there
// is no second try before the next start. The round must therefore outlast slow servers, and the dials to machines that are off. But it
// must end within the 90 seconds that systemd waits for a start.
const rejoinTimeout = 45 * time.Second

// rejoinStagger is how long a server that is off or frozen delays the call to the next server.
const rejoinStagger = 500 * time.Millisecond
