package security

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// keyCopiesWait is how long a change of the CA waits until all live servers have its private key.
const keyCopiesWait = 20 * time.Second

// awaitKeyCopies waits until all live servers have the private key of the CA that signs new certificates. It
// returns an error with the names of those that do not get it. Only servers in Raft count: somebody with the gossip
// key can invent others.
func (e *Enforcer) awaitKeyCopies(ctx context.Context) error {
	root, err := e.Certificates.Signer()
	if err != nil || !e.calls.HasCertificate() { // nobody gives it the key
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
	missing, _, err := e.awaitAgents(ctx, "", func(r *wire.EncryptionRow) string {
		if !slices.ContainsFunc(servers, func(s *wire.RaftServer) bool { return s.ID == r.ID }) {
			return ""
		}
		return r.LacksCAKey(ca)
	})
	if err == nil && len(missing) > 0 {
		err = errors.New(strings.Join(missing, ", "))
	}
	if err != nil {
		return fmt.Errorf("the new CA signs certificates now, but perhaps not all servers have its private key. They go on trying to get it. "+
			"If %s is lost before that, run lictor authority rotate again: %w", e.cfg.LAN.LocalMember().Name, err)
	}
	return nil
}

// agentsFor returns what is needed to ask who trusts a CA, or has its key: its fingerprint, and how the
// agents encrypt.
func (e *Enforcer) agentsFor(ctx context.Context, ca []byte) (fingerprint string, agents []wire.EncryptionRow, err error) {
	if fingerprint, err = tlsutil.CAFingerprint(ca); err == nil {
		agents, err = e.cfg.Encryption(ctx)
	}
	return fingerprint, agents, err
}

// refusedRemotely returns the servers of other datacenters that would refuse those of this one if it had no CA but active, each
// with the reason.
func (e *Enforcer) refusedRemotely(ctx context.Context, active *wire.CARoot) (list []string, err error) {
	if !e.planned() {
		ca, agents, err := e.agentsFor(ctx, []byte(active.RootCert))
		if err != nil || !slices.ContainsFunc(agents, func(a wire.EncryptionRow) bool { return a.Server && a.CA == ca }) {
			return nil, err // the servers have other certificates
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

// planned reports whether this datacenter follows a plan for its encryption. If not, operators have told its agents whom to trust.
func (e *Enforcer) planned() bool {
	_, plan := e.cfg.State().SecurePlan(nil)
	return plan.Decides()
}

// refuseCA returns the servers of this datacenter that refuse agents with a certificate from a CA. Those that do not say whom
// they trust are not among them.
func (e *Enforcer) refuseCA(ctx context.Context, ca []byte) (names []string, err error) {
	fingerprint, agents, err := e.agentsFor(ctx, ca)
	for i := range agents {
		a := &agents[i]
		verifies := a.RPC == tlsutil.Sending.String() || a.RPC == tlsutil.Strict.String()
		if a.Server && verifies && len(a.Trusts) > 0 && !slices.Contains(a.Trusts, fingerprint) {
			names = append(names, a.Node)
		}
	}
	return names, err
}

// needOldCAs returns the agents that need another CA than active, each with the reason.
func (e *Enforcer) needOldCAs(ctx context.Context, active *wire.CARoot) ([]string, error) {
	ca, rows, err := e.agentsFor(ctx, []byte(active.RootCert))
	if err != nil {
		return nil, err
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

// awaitAgents waits until missing returns "" for all live agents except node, or until ctx ends. It returns
// the others, each with the reason: those that are alive, and those that are off.
func (e *Enforcer) awaitAgents(ctx context.Context, node string, missing func(*wire.EncryptionRow) string) (live, off []string, err error) {
	for {
		nowLive, nowOff, err := e.askAgents(ctx, node, missing)
		switch {
		case err == nil:
			if !slices.Equal(live, nowLive) {
				e.log.Info("a change of the CA waits for agents", "missing", strings.Join(nowLive, ", "))
			}
			live, off = nowLive, nowOff
		case ctx.Err() == nil:
			return nil, nil, err
		}
		if len(live) == 0 && err == nil {
			return live, off, nil
		}
		select {
		case <-ctx.Done():
			if len(live) == 0 { // the agents were never asked with success
				return nil, nil, err
			}
			return live, off, nil
		case <-time.After(oldCARetry):
		}
	}
}

func (e *Enforcer) askAgents(ctx context.Context, node string, missing func(*wire.EncryptionRow) string) (live, off []string, err error) {
	rows, err := e.cfg.Encryption(ctx)
	for i := range rows {
		reason := missing(&rows[i])
		if reason == "" || wire.SameName(rows[i].Node, node) {
			continue
		}
		text := fmt.Sprintf("%s (%s)", rows[i].Node, reason)
		if rows[i].Status == serf.StatusFailed.String() {
			off = append(off, text)
		} else {
			live = append(live, text)
		}
	}
	return live, off, err
}
