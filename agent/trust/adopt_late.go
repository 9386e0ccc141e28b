package trust

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members"
	"lictor/agent/trust/enroll"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file handles a client agent that is "left behind": it was down while its cluster began to encrypt, so it has no certificate.
// Every client agent without a certificate keeps a private key, the adoption key, and announces its fingerprint in gossip. The
// leader invites the keys of agents that are down into the roster. When such an agent is back, it proves that it has the key, and gets its
// certificate.

// hasCertificate reports whether the cluster has issued a certificate to the agent. The agent may still use a certificate from its
// own configuration instead.
func hasCertificate(cfg *Settings) bool {
	return cfg.Enrolled && cfg.Step != wire.SecurePlain.String()
}

// canBeLeftBehind reports whether the agent is a client without a certificate from its cluster, and has a data directory for an
// adoption key.
func canBeLeftBehind(cfg *Settings) bool {
	return !cfg.Self.Server && cfg.stateDir() != "" && !hasCertificate(cfg)
}

// AdoptionKey provides the value of members.Tags.AdoptionKey. The zero value is ready to use. It is safe for concurrent use.
type AdoptionKey struct {
	mu          sync.Mutex // guards the fields below
	fingerprint string
	wasNeeded   bool // at the previous call of Fingerprint, the agent needed an adoption key
}

// Fingerprint returns the fingerprint that the agent announces. It generates the key if there is none. The result does not change
// when the agent gets its certificate, because thousands of agents would otherwise gossip new tags.
func (a *AdoptionKey) Fingerprint(cfg *Settings, log hclog.Logger) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	needed := canBeLeftBehind(cfg)
	// Read the key whenever the agent begins to need one. That happens a second time if the cluster goes back to plaintext. The key is a
	// new one then, because the adoption has deleted the old key's file.
	if needed && !a.wasNeeded {
		a.fingerprint = ""
		if hash, err := cfg.Self.AdoptionKey(); err != nil {
			log.Warn("could not keep a key for a later certificate, so lictor secure will wait for this agent if it is down",
				"error", err)
		} else {
			a.fingerprint = members.AdoptionKeyOf(hash)
		}
	}
	a.wasNeeded = needed
	return a.fingerprint
}

// missedAdoption reports whether the cluster has finished a change without issuing a certificate to this agent. An agent whose own
// certificate has a role needs no other.
func (rec *Reconciler) missedAdoption() bool {
	cfg, plan := rec.cfg.Settings(), rec.answers.plan()
	othersHaveCertificates := plan != nil && plan.Settled && plan.Step >= wire.SecureReady && !plan.Excepts(cfg.Self.Node)
	return othersHaveCertificates && plan.ModifyIndex != rec.refusedAtPlan.Load() && canBeLeftBehind(cfg) && rec.cfg.TLS.RPC().CertRole == tlsutil.RoleNone
}

// mayBeLeftBehind reports whether the cluster may have begun to encrypt without this agent. It is not enough that the queries for
// the plan fail, because the agents of a plaintext cluster must not ask for certificates in every outage. There must also be a sign of
// encryption: a server that announces that it refuses plaintext RPC, or gossip of this agent that a peer has refused. Incoming packets
// that this agent has refused do not count, because anybody can send them.
func (rec *Reconciler) mayBeLeftBehind() bool {
	if !canBeLeftBehind(rec.cfg.Settings()) || rec.cfg.LAN.Leaving() {
		return false
	}
	if rec.missedAdoption() {
		return true
	}
	if serversAnswer := rec.answers.missingFor() == 0; serversAnswer {
		return false
	}
	refusesRPC := func(s members.Member) bool { return s.Alive() && s.Encryption.RefusesRPC }
	// This agent began the exchange, the failure may be about encryption, and it is not resolved yet.
	refusesGossip := func(t gossip.Trouble) bool { return t.Began && !t.Unfit && !t.Over }
	return slices.ContainsFunc(rec.servers(), refusesRPC) || slices.ContainsFunc(rec.cfg.LAN.Troubles(), refusesGossip)
}

// lateAdoptionDuty asks for the first certificate if the agent may have been left behind.
func (rec *Reconciler) lateAdoptionDuty() *duty {
	check := func() *need {
		if !rec.mayBeLeftBehind() {
			return nil
		}
		return &need{backoff: patient}
	}
	const failed = "the cluster may have begun to encrypt while this agent was down, but no server has given it a certificate"
	return &duty{check: check, attempt: rec.adoptLate, logFailure: rec.logAt(hclog.Info, failed)}
}

// adoptLate asks one server after the other for the agent's first certificate, and then joins the gossip of the cluster.
func (rec *Reconciler) adoptLate(ctx context.Context) error {
	cfg := rec.cfg.Settings()
	servers, err := rec.adoptionServers(ctx)
	if len(servers) == 0 {
		return errors.Join(err, errors.New("it knows no server: add one to retry_join, and restart the agent"))
	}
	plan, refusals := rec.answers.plan(), 0
	for _, server := range servers {
		retryJoin := rec.joinAddrs()
		if len(retryJoin) == 0 && server.Join != "" {
			retryJoin = []string{server.Join}
		}
		err = rec.adoptee(cfg).AdoptLate(ctx, cfg.Source, server.Addr, rec.cfg.TLS.Roots(), retryJoin)
		if err == nil {
			rec.log.Info("the cluster started encrypting while this agent was down, and has now issued its certificate")
			if err := rec.useMembership(RefuseLowering); err != nil {
				return err
			}
			rec.cfg.LAN.Join(ctx, retryJoin) // retry_join and Serf try again if this fails
			return nil
		}
		_, answered := errors.AsType[rpc.RemoteError](err)
		if isTemporary := rpc.Retryable(err) || errors.Is(err, wire.ErrNoCAKey); answered && !isTemporary {
			refusals++
		}
	}
	if refusals == len(servers) && plan != nil {
		rec.refusedAtPlan.Store(plan.ModifyIndex)
	}
	return err
}

// adoptionServers returns the servers that the agent may ask for its certificate. The choice must not give an attacker any new power:
//
//   - An agent with a CA verifies the server, and so may ask at any known address.
//   - An agent that accepts plaintext gossip may also ask at any known address, because any machine could send it a plan anyway.
//   - An agent that has no CA and refuses plaintext gossip relies on the gossip key alone. It asks only the live servers in gossip,
//     and not whichever machine is at an address of retry_join.
func (rec *Reconciler) adoptionServers(ctx context.Context) (list []enroll.Server, err error) {
	refusesPlaintext, _ := rec.cfg.LAN.Verifies()
	canVerifyServers := rec.cfg.TLS.RPC().HasCA
	if canVerifyServers || !refusesPlaintext {
		return rec.otherServers(ctx)
	}
	for _, s := range rec.servers() {
		if s.Alive() {
			list = append(list, enroll.Server{Addr: s.RPCAddr.String()})
		}
	}
	return list, nil
}
