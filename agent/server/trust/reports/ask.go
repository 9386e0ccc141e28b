package reports

import (
	"context"
	"fmt"
	"slices"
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
// A step that waits uses the reports that the agents send (Await). A single check, such as that of lictor authority rotate -finish,
// asks the agents by gossip (AskAboutCA). A stored report would not do there: the agent may have restarted with other CAs since.

// Ask asks all agents of this datacenter how they encrypt. It may take some seconds.
func (p *Poller) Ask(ctx context.Context) ([]wire.EncryptionRow, error) {
	return p.withCALists(p.cfg.Encryption(ctx))
}

// AskOnly is like Ask, but asks only the agents for which wanted is true. The rows of the other agents are from their gossip tags.
func (p *Poller) AskOnly(ctx context.Context, wanted func(*wire.EncryptionRow) bool) ([]wire.EncryptionRow, error) {
	return p.withCALists(p.cfg.EncryptionOf(ctx, wanted))
}

// Times of Await.
const (
	passPause     = 250 * time.Millisecond // between two passes in a small cluster
	pausePerAgent = 4 * time.Millisecond   // before each gossip query, for each agent that is not ready; reports come a little faster
)

// Await waits until the live agents that isRelevant selects are ready, or ctx ends. whyNotReady returns the reason why an agent is not
// ready, or "". It returns the agents that are still not ready, as "name (reason)". The end of ctx is an error only if no pass was completed.
//
// The row of a client agent has its report, if that is not older than since. When the reports have had their time, Await asks the
// missing clients by gossip: they may have no working RPC, or have reported to an earlier leader. The few servers are asked
// in each pass, because they do not report when they get a CA's key.
func (p *Poller) Await(
	ctx context.Context, since time.Time, isRelevant func(*wire.EncryptionRow) bool, whyNotReady func(*wire.EncryptionRow) string,
) (late []string, err error) {
	isLate := func(r *wire.EncryptionRow) bool { return isRelevant(r) && !r.IsAway() && whyNotReady(r) != "" }
	var askClientsAt time.Time
	var logged []string
	p.cfg.Plan.Await(ctx, passPause, func(state.WatchSet) int {
		isFirstPass := askClientsAt.IsZero()
		asksClients := !isFirstPass && time.Now().After(askClientsAt)
		rows, queryErr := p.currentRows(ctx, since, func(r *wire.EncryptionRow) bool { return (r.Server || asksClients) && isLate(r) })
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
			p.log.Info("the CA rotation is waiting for agents", "missing", plural.ShortList(late))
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
func (p *Poller) currentRows(ctx context.Context, since time.Time, mustAsk func(*wire.EncryptionRow) bool) ([]wire.EncryptionRow, error) {
	askedAt := time.Now()
	rows, err := p.AskOnly(ctx, func(r *wire.EncryptionRow) bool { return mustAsk(p.withReport(*r, since)) })
	for i, r := range rows {
		if hasAnswered := r.Report != nil; hasAnswered {
			p.cfg.Plan.Reports.RecordAnswer(r.Node, r.Report, askedAt)
		} else {
			rows[i] = *p.withReport(r, since)
		}
	}
	return rows, err
}

// withReport returns a copy of a row, with the stored report if the agent is a live client and the report is not older than since.
func (p *Poller) withReport(r wire.EncryptionRow, since time.Time) *wire.EncryptionRow {
	stored := p.cfg.Plan.Reports.Of(r.Node)
	if isCurrent := stored.Encryption != nil && !stored.EncryptionAt.Before(since); isCurrent && !r.Server && !r.IsAway() {
		encryption.ApplyReport(&r, stored.Encryption)
	}
	return &r
}

// withCALists adds the lists of CAs that were too long for the agents' answers over gossip, from the stored reports. It passes err through.
func (p *Poller) withCALists(rows []wire.EncryptionRow, err error) ([]wire.EncryptionRow, error) {
	for i := range rows {
		encryption.RestoreCALists(&rows[i], p.cfg.Plan.Reports.Of(rows[i].Node).Encryption)
	}
	return rows, err
}

// AskAboutCA returns the fingerprint of a CA and the encryption reports of all agents. Together they show which agents trust the
// CA or have its key.
func (p *Poller) AskAboutCA(ctx context.Context, ca []byte) (fingerprint string, agents []wire.EncryptionRow, err error) {
	fingerprint, err = tlsutil.CAFingerprint(ca)
	if err != nil {
		return "", nil, err
	}
	agents, err = p.Ask(ctx)
	return fingerprint, agents, err
}

// AskServersAboutCA is like AskAboutCA, but asks only the servers.
func (p *Poller) AskServersAboutCA(ctx context.Context, ca []byte) (fingerprint string, agents []wire.EncryptionRow, err error) {
	fingerprint, err = tlsutil.CAFingerprint(ca)
	if err != nil {
		return "", nil, err
	}
	agents, err = p.AskOnly(ctx, func(r *wire.EncryptionRow) bool { return r.Server })
	return fingerprint, agents, err
}

// ServersRefusingCA returns the servers of this datacenter that would refuse a certificate from ca. It omits servers that do not
// report which CAs they trust.
func (p *Poller) ServersRefusingCA(ctx context.Context, ca []byte) (names []string, err error) {
	fingerprint, agents, err := p.AskServersAboutCA(ctx, ca)
	for i := range agents {
		a := &agents[i]
		verifiesPeers := a.RPC == tlsutil.Sending.String() || a.RPC == tlsutil.Strict.String()
		if a.Server && verifiesPeers && TrustsOnlyOtherCAs(a, fingerprint) {
			names = append(names, a.Node)
		}
	}
	return names, err
}

// TrustsOnlyOtherCAs reports whether an agent has listed the CAs that it trusts, and the CA with this fingerprint is not among them. An
// agent that lists no CA has either not reported its CAs, or has no CA and gets one with its first certificate.
func TrustsOnlyOtherCAs(agent *wire.EncryptionRow, fingerprint string) bool {
	return len(agent.Trusts) > 0 && !slices.Contains(agent.Trusts, fingerprint)
}

// IsKnownToDistrust reports whether it is certain that an agent does not trust the CA with this fingerprint. Unlike TrustsOnlyOtherCAs,
// it is also true for an agent that is known to have no CA.
func IsKnownToDistrust(agent *wire.EncryptionRow, fingerprint string) bool {
	trusts := agent.TrustsCA(fingerprint) // nil if that is unknown
	return trusts != nil && !*trusts
}

// IsAnyAgent selects all agents.
func IsAnyAgent(*wire.EncryptionRow) bool { return true }
