package security

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/internal/plural"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file asks the agents how they encrypt, for changes of the CA: which agents trust a CA, have its private key, or still
// need an old CA.

// keyCopiesWait is how long a change of the CA waits until all live servers have its private key.
const keyCopiesWait = 20 * time.Second

// reportsShare is the pause between two queries for reports, for each agent that has to answer.
const reportsShare = 4 * time.Millisecond

// maxAskedAgain is the size of the pool up to which awaitAgents wants all agents to be ready in the same query.
const maxAskedAgain = 128

// maxListed is how many agents an error or a log line names.
const maxListed = 20

// listOf joins the first maxListed entries of a list, and adds the number of the remaining entries.
func listOf(list []string) string {
	if len(list) > maxListed {
		return strings.Join(list[:maxListed], ", ") + " and " + plural.Count(len(list)-maxListed, "other")
	}
	return strings.Join(list, ", ")
}

// withAway adds the agents that are away to rows. The row of such an agent comes from its gossip tag, which may not show its
// certificate yet, so withAway corrects CertIssued.
func (e *Enforcer) withAway(rows []wire.EncryptionRow) []wire.EncryptionRow {
	away, catchesUp := e.Plan.Away(), map[string]bool{}
	for _, a := range away {
		catchesUp[a.Node] = a.CatchesUp
	}
	rows = wire.WithAway(rows, away)
	for i := range rows {
		rows[i].CertIssued = rows[i].CertIssued || catchesUp[rows[i].Node]
	}
	return rows
}

// awaitKeyCopies waits until all live servers have the private key of the active CA. After a timeout, the error names the
// servers that lack the key. Only servers in Raft count, because an attacker with the gossip key can invent servers.
func (e *Enforcer) awaitKeyCopies(ctx context.Context) error {
	root, err := e.Certificates.Signer()
	if err != nil || !e.calls.HasCertificate() { // servers without certificates do not exchange the key
		return err
	}
	ca, err := tlsutil.CAFingerprint([]byte(root.RootCert))
	if err != nil {
		return err
	}
	servers, err := e.raftServers(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, keyCopiesWait)
	defer cancel()
	isInRaft := func(r *wire.EncryptionRow) bool {
		return slices.ContainsFunc(servers, func(s *wire.RaftServer) bool { return s.ID == r.ID })
	}
	missing, _, err := e.awaitAgents(ctx, isInRaft, func(r *wire.EncryptionRow) string { return r.LacksCAKey(ca) })
	if err == nil && len(missing) > 0 {
		err = errors.New(strings.Join(missing, ", "))
	}
	if err != nil {
		return fmt.Errorf("the new CA signs certificates now, but perhaps not all servers have its private key. "+
			"They go on trying to get it. "+
			"If %s is lost before that, run lictor authority rotate again: %w", e.cfg.LAN.LocalMember().Name, err)
	}
	return nil
}

// agentsFor returns the fingerprint of a CA and the encryption reports of all agents. Together they show which agents trust the
// CA or have its key.
func (e *Enforcer) agentsFor(ctx context.Context, ca []byte) (fingerprint string, agents []wire.EncryptionRow, err error) {
	if fingerprint, err = tlsutil.CAFingerprint(ca); err == nil {
		agents, err = e.cfg.Encryption(ctx)
	}
	return fingerprint, agents, err
}

// serversFor is like agentsFor, but asks only the servers.
func (e *Enforcer) serversFor(ctx context.Context, ca []byte) (fingerprint string, agents []wire.EncryptionRow, err error) {
	if fingerprint, err = tlsutil.CAFingerprint(ca); err == nil {
		agents, err = e.cfg.EncryptionOf(ctx, func(r *wire.EncryptionRow) bool { return r.Server })
	}
	return fingerprint, agents, err
}

// remoteRefusers returns the servers of other datacenters that would refuse the servers of this datacenter if active were its
// only CA, each with the reason. To find that out, it sends the CAs of this datacenter to the other datacenters.
func (e *Enforcer) remoteRefusers(ctx context.Context, active *wire.CARoot) (list []string, err error) {
	if !e.planned() {
		ca, agents, err := e.serversFor(ctx, []byte(active.RootCert))
		isServerWithCA := func(a wire.EncryptionRow) bool { return a.Server && a.CA == ca }
		if err != nil || !slices.ContainsFunc(agents, isServerWithCA) {
			return nil, err // no server has a certificate from the active CA
		}
	}
	for _, w := range e.Keys.TellCAs(ctx, active.RootCert) {
		name := "datacenter " + w.Datacenter
		if w.Node != "" {
			name = w.Node + " in " + name
		}
		list = append(list, fmt.Sprintf("%s (%s)", name, w.Why))
	}
	return list, nil
}

// planned reports whether this datacenter follows a plan for its encryption. Without a plan, the operator configures which CAs
// the agents trust.
func (e *Enforcer) planned() bool {
	_, plan := e.cfg.State().SecurePlan(nil)
	return plan.Decides()
}

// serversRefusingCA returns the servers of this datacenter that would refuse a certificate from ca. It omits servers that do not
// report which CAs they trust.
func (e *Enforcer) serversRefusingCA(ctx context.Context, ca []byte) (names []string, err error) {
	fingerprint, agents, err := e.serversFor(ctx, ca)
	for i := range agents {
		a := &agents[i]
		verifies := a.RPC == tlsutil.Sending.String() || a.RPC == tlsutil.Strict.String()
		if a.Server && verifies && len(a.Trusts) > 0 && !slices.Contains(a.Trusts, fingerprint) {
			names = append(names, a.Node)
		}
	}
	return names, err
}

// agentsNeedingOldCAs returns the agents that still need an old CA, each with the reason. expired means that all certificates which
// the cluster has issued from old CAs are too old to be renewed. Agents that are away with such a certificate then do not count.
func (e *Enforcer) agentsNeedingOldCAs(ctx context.Context, active *wire.CARoot, expired bool) ([]string, error) {
	ca, rows, err := e.agentsFor(ctx, []byte(active.RootCert))
	if err != nil {
		return nil, err
	}
	rows = e.withAway(rows)
	switch {
	case len(e.Certificates.OlderCAs()) == 0: // the change is finished, and the operator repeats the command
		rows = slices.DeleteFunc(rows, func(r wire.EncryptionRow) bool { return r.IsAway() })
	case expired:
		rows = slices.DeleteFunc(rows, func(r wire.EncryptionRow) bool { return r.IsAway() && r.CertIssued })
	}
	var need, old []string
	for _, r := range e.Certificates.OlderCAs() {
		fingerprint, err := tlsutil.CAFingerprint([]byte(r.RootCert))
		if err != nil {
			return nil, err
		}
		old = append(old, fingerprint)
	}
	for i := range rows {
		if reason := rows[i].NeedsOldCA(ca, old); reason != "" {
			need = append(need, fmt.Sprintf("%s (%s)", rows[i].Node, reason))
		}
	}
	return need, nil
}

// awaitAgents waits until missing has returned "" for each live agent that counts, or until ctx ends. It returns the agents for
// which missing still gives a reason, with that reason: live has the live agents, and off the agents that are away. The end of ctx is
// no error, unless no query has succeeded.
//
// In a large pool, a client agent that is ready is not asked again, because hardly any query would get all answers.
func (e *Enforcer) awaitAgents(
	ctx context.Context, counts func(*wire.EncryptionRow) bool, missing func(*wire.EncryptionRow) string,
) (live, off []string, err error) {
	readyClients := map[string]bool{}
	isAwaited := func(r *wire.EncryptionRow) bool {
		isReadyClient := readyClients[r.Node] && !r.Server
		return counts(r) && !isReadyClient
	}
	for {
		rows, err := e.cfg.EncryptionOf(ctx, isAwaited)
		switch {
		case err != nil && ctx.Err() != nil && len(live) > 0:
			return live, off, nil
		case err != nil:
			return nil, nil, err
		}
		before := live
		live, off = nil, nil
		rows = e.withAway(rows)
		for i := range rows {
			r := &rows[i]
			switch reason := missing(r); {
			case !isAwaited(r):
			case reason == "":
				readyClients[r.Node] = len(rows) > maxAskedAgain
			case r.IsAway():
				off = append(off, fmt.Sprintf("%s (%s)", r.Node, reason))
			default:
				live = append(live, fmt.Sprintf("%s (%s)", r.Node, reason))
			}
		}
		if len(live) == 0 {
			return nil, off, nil
		}
		if !slices.Equal(live, before) {
			e.log.Info("a change of the CA waits for agents", "missing", listOf(live))
		}
		if !sleep.For(ctx, max(e.Plan.BetweenPasses(oldCARetry), reportsShare*time.Duration(len(live)))) {
			return live, off, nil
		}
	}
}
