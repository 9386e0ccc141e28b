package trust

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/server/state"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file finds out which agents trust a CA, have its private key, or still need an old CA. The answer has a row (wire.EncryptionRow) for
// each agent, with the agent's own report if there is one, and otherwise with what its gossip tag says.
//
// A step that waits uses the reports that the agents send (awaitAgents). A single check, such as that of lictor authority rotate -finish,
// asks the agents by gossip (askAgentsAboutCA). A stored report would not do there: the agent may have restarted with other CAs since.

// Times of awaitAgents.
const (
	passPause     = 250 * time.Millisecond // between two passes in a small cluster
	pausePerAgent = 4 * time.Millisecond   // before each gossip query, for each agent that is not ready; reports come a little faster
)

// awaitAgents waits until the live agents that isRelevant selects are ready, or ctx ends. whyNotReady returns the reason why an agent is not
// ready, or "". It returns the agents that are still not ready, as "name (reason)". The end of ctx is an error only if no pass was completed.
//
// The row of a client agent has its report, if that is not older than since. When the reports have had their time, awaitAgents asks the
// missing clients by gossip: they may run an older release, have no working RPC, or have reported to an earlier leader. The few servers are asked
// in each pass, because they do not report when they get a CA's key.
func (e *Enforcer) awaitAgents(
	ctx context.Context, since time.Time, isRelevant func(*wire.EncryptionRow) bool, whyNotReady func(*wire.EncryptionRow) string,
) (late []string, err error) {
	isLate := func(r *wire.EncryptionRow) bool { return isRelevant(r) && !r.IsAway() && whyNotReady(r) != "" }
	var askClientsAt time.Time
	var logged []string
	e.Plan.Await(ctx, passPause, func(state.WatchSet) int {
		isFirstPass := askClientsAt.IsZero()
		asksClients := !isFirstPass && time.Now().After(askClientsAt)
		rows, queryErr := e.currentRows(ctx, since, func(r *wire.EncryptionRow) bool { return (r.Server || asksClients) && isLate(r) })
		if queryErr != nil {
			if ctx.Err() == nil || len(late) == 0 {
				err = queryErr
			}
			return 0
		}
		late = nil
		for i := range rows {
			if r := &rows[i]; isLate(r) {
				late = append(late, fmt.Sprintf("%s (%s)", r.Node, whyNotReady(r)))
			}
		}
		if asksClients && len(late) > 0 && !slices.Equal(late, logged) {
			logged = late
			e.log.Info("the CA rotation is waiting for agents", "missing", plural.ShortList(late))
		}
		if isFirstPass || asksClients {
			askClientsAt = time.Now().Add(pausePerAgent * time.Duration(len(late)))
		}
		return len(late)
	})
	return late, err
}

// currentRows returns a row for each agent, with the reports of client agents that are not older than since. It asks by gossip about the
// rows that mustAsk selects.
func (e *Enforcer) currentRows(ctx context.Context, since time.Time, mustAsk func(*wire.EncryptionRow) bool) ([]wire.EncryptionRow, error) {
	askedAt := time.Now()
	rows, err := e.cfg.EncryptionOf(ctx, func(r *wire.EncryptionRow) bool { return mustAsk(e.withReport(*r, since)) })
	for i, r := range rows {
		if hasAnswered := r.Report != nil; hasAnswered {
			e.Plan.Reports.RecordAnswer(r.Node, r.Report, askedAt)
		} else {
			rows[i] = *e.withReport(r, since)
		}
	}
	return rows, err
}

// withReport returns a copy of a row, with the stored report if the agent is a live client and the report is not older than since.
func (e *Enforcer) withReport(r wire.EncryptionRow, since time.Time) *wire.EncryptionRow {
	stored := e.Plan.Reports.Of(r.Node)
	if isCurrent := stored.Encryption != nil && !stored.EncryptionAt.Before(since); isCurrent && !r.Server && !r.IsAway() {
		encryption.ApplyReport(&r, stored.Encryption)
	}
	return &r
}

// withCALists adds the lists of CAs that were too long for the agents' answers over gossip, from the stored reports. It passes err through.
func (e *Enforcer) withCALists(rows []wire.EncryptionRow, err error) ([]wire.EncryptionRow, error) {
	for i := range rows {
		encryption.RestoreCALists(&rows[i], e.Plan.Reports.Of(rows[i].Node).Encryption)
	}
	return rows, err
}

// keyCopiesWait is how long a change of the CA waits until all live servers have its private key.
const keyCopiesWait = 20 * time.Second

// awaitKeyCopies waits until all live servers have the private key of the active CA. After a timeout, the error names the servers that
// lack the key. It waits only for the servers in the Raft configuration, because an attacker with the gossip key can invent servers.
func (e *Enforcer) awaitKeyCopies(ctx context.Context) error {
	root, err := e.Certificates.Signer()
	if err != nil {
		return err
	}
	if !e.calls.HasCertificate() {
		return nil // servers without certificates do not exchange the key
	}
	fingerprint, err := tlsutil.CAFingerprint([]byte(root.RootCert))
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
	whyNotReady := func(r *wire.EncryptionRow) string { return r.LacksCAKey(fingerprint) }
	serversWithoutKey, err := e.awaitAgents(ctx, time.Now(), isInRaft, whyNotReady)
	if err == nil && len(serversWithoutKey) > 0 {
		err = errors.New(strings.Join(serversWithoutKey, ", "))
	}
	if err != nil {
		return fmt.Errorf("the new CA signs certificates now, but some servers may not have its private key yet. "+
			"They will keep trying to fetch it. "+
			"If %s is lost before that, run lictor authority rotate again: %w", e.cfg.LAN.LocalMember().Name, err)
	}
	return nil
}

// withAwayAgents adds a row for each agent that is away (down, but expected back) and has no row yet. It also corrects CertIssued ("the
// cluster has issued this agent's certificate") for the agents that are away, because their last gossip tag may be older than their
// certificate.
func (e *Enforcer) withAwayAgents(rows []wire.EncryptionRow) []wire.EncryptionRow {
	away, hasClusterCertificate := e.Plan.Away(), map[string]bool{}
	for _, a := range away {
		hasClusterCertificate[a.Node] = a.CatchesUp // CatchesUp is set for the agents that use a certificate from the cluster
	}
	rows = wire.WithAway(rows, away)
	for i := range rows {
		rows[i].CertIssued = rows[i].CertIssued || hasClusterCertificate[rows[i].Node]
	}
	return rows
}

// askAgentsAboutCA returns the fingerprint of a CA and the encryption reports of all agents. Together they show which agents trust the
// CA or have its key.
func (e *Enforcer) askAgentsAboutCA(ctx context.Context, ca []byte) (fingerprint string, agents []wire.EncryptionRow, err error) {
	fingerprint, err = tlsutil.CAFingerprint(ca)
	if err != nil {
		return "", nil, err
	}
	agents, err = e.cfg.Encryption(ctx)
	return fingerprint, agents, err
}

// askServersAboutCA is like askAgentsAboutCA, but asks only the servers.
func (e *Enforcer) askServersAboutCA(ctx context.Context, ca []byte) (fingerprint string, agents []wire.EncryptionRow, err error) {
	fingerprint, err = tlsutil.CAFingerprint(ca)
	if err != nil {
		return "", nil, err
	}
	agents, err = e.cfg.EncryptionOf(ctx, func(r *wire.EncryptionRow) bool { return r.Server })
	return fingerprint, agents, err
}

// serversRefusingCA returns the servers of this datacenter that would refuse a certificate from ca. It omits servers that do not
// report which CAs they trust.
func (e *Enforcer) serversRefusingCA(ctx context.Context, ca []byte) (names []string, err error) {
	fingerprint, agents, err := e.askServersAboutCA(ctx, ca)
	for i := range agents {
		a := &agents[i]
		verifiesPeers := a.RPC == tlsutil.Sending.String() || a.RPC == tlsutil.Strict.String()
		if a.Server && verifiesPeers && trustsOnlyOtherCAs(a, fingerprint) {
			names = append(names, a.Node)
		}
	}
	return names, err
}

// trustsOnlyOtherCAs reports whether an agent has listed the CAs that it trusts, and the CA with this fingerprint is not among them. An
// agent that lists no CA has either not reported its CAs, or has no CA and gets one with its first certificate.
func trustsOnlyOtherCAs(agent *wire.EncryptionRow, fingerprint string) bool {
	return len(agent.Trusts) > 0 && !slices.Contains(agent.Trusts, fingerprint)
}

// isKnownToDistrust reports whether it is certain that an agent does not trust the CA with this fingerprint. Unlike trustsOnlyOtherCAs,
// it is also true for an agent that is known to have no CA.
func isKnownToDistrust(agent *wire.EncryptionRow, fingerprint string) bool {
	trusts := agent.TrustsCA(fingerprint) // nil if that is unknown
	return trusts != nil && !*trusts
}

func isAnyAgent(*wire.EncryptionRow) bool { return true }
