package agent

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file tests new TLS settings against the servers before a reload applies them. Validation alone is not enough: a
// certificate from another CA is a valid configuration, but cuts the agent off from its cluster.

// trialTimeout limits the time for all calls of a trial. Servers that do not answer by then count as
// unreachable.
const trialTimeout = 3 * time.Second

// tryTLS calls the other servers with the new TLS settings, and with the old settings if that fails. It returns an
// error if no server accepts the new settings, and at least one server refuses them in TLS but accepts the old
// settings.
//
// One server that accepts the new settings is enough, because CAs and certificates are changed agent by agent. During
// such a change, some servers may refuse the settings that other servers already require. tryTLS warns about the
// servers that refuse. Servers that are down, or that also refuse the old settings, are ignored: a reload must be able
// to repair an agent that is cut off, and to change an agent that is alone.
//
// A server must also accept incoming calls. It cannot know whether its callers will get new certificates next, and the
// only server of a cluster may have to change first. So a problem that affects only incoming calls causes a warning,
// not an error.
func (r *reloading) tryTLS(ctx context.Context) error {
	if r.tls == nil || r.tls.RPC() == r.rpcBefore {
		return nil // the settings for RPC do not change
	}
	if r.next.Member.Step != r.old.Member.Step {
		return nil // the change is a step of "lictor secure", which the cluster has tried already
	}
	trial := r.tls.Trial()
	accepted, refused := r.callServers(ctx, trial)
	if len(refused) > 0 && !accepted {
		r.a.life.refusedTLS = r.tls.RPC()
		return fmt.Errorf("with the new TLS settings, no server would talk to this agent any more, and now they do: %s. "+
			"To change the CA, first give all agents a ca_file with both CAs, and then the new certificates. "+
			"If the agent has to change all the same, restart it",
			strings.Join(refused, "; "))
	}
	// Early means that the new certificate is not valid yet. The trial has then presented the old certificate, so its success
	// does not confirm the new settings.
	if accepted && !r.tls.Early() {
		r.a.life.refusedTLS = tlsutil.Settings{}
	} else if err := r.checkUnconfirmedTLS(); err != nil {
		return err
	}
	for _, why := range refused {
		r.report.Warnings = append(r.report.Warnings,
			"THIS AGENT IS CUT OFF from a server with which it could talk before this reload: "+why)
	}
	if !r.old.Node.Server {
		return nil
	}
	// The rest warns about incoming calls: about the current callers that the new settings would refuse, and about a new
	// certificate that the old CAs do not verify (Known is false).
	callers, plaintext := r.a.role.WouldRefuse(trial)
	if lost := slices.Concat(agentsAt(r.a.lan, callers), r.withoutCertificate(ctx, trial, plaintext)); len(lost) > 0 {
		r.report.Warnings = append(r.report.Warnings, fmt.Sprintf(
			"THIS SERVER NOW REFUSES AGENTS that it has accepted until now: %s. "+
				"They are cut off until they have certificates from a CA in its ca_file",
			strings.Join(lost, ", ")))
	}
	if !accepted && !r.tls.Known() {
		r.report.Warnings = append(r.report.Warnings,
			"THE NEW CERTIFICATE OF THIS SERVER IS FROM ANOTHER CA. "+
				"Agents with the old ca_file are cut off until they have a ca_file with the new CA")
	}
	return nil
}

// checkUnconfirmedTLS returns an error if the new settings are too risky to apply without a server that has accepted them.
func (r *reloading) checkUnconfirmedTLS() error {
	const otherwise = "If the agent has to change all the same, restart it"
	switch next := r.tls.RPC(); {
	// If no settings were refused, refusedTLS is zero. next never equals that, because it has a MinVersion.
	case next == r.a.life.refusedTLS:
		return errors.New("the servers have refused these TLS settings before, and none has accepted them since. " + otherwise)
	case next.VerifyOutgoing && r.tls.TurnsForeign():
		return errors.New("the new cert_file is not signed by a CA in ca_file, and no server has accepted it. " + otherwise)
	}
	return nil
}

// withoutCertificate lists the agents at addrs that could not call this server over TLS with the settings of trial,
// each with the reason. It applies the same rules as "lictor encryption status".
func (r *reloading) withoutCertificate(ctx context.Context, trial *tlsutil.Configurator, addrs []netip.Addr) (list []string) {
	if len(addrs) == 0 {
		return nil
	}
	rows, err := r.a.encryptionRows(ctx)
	if err != nil {
		r.a.log.Warn("could not ask which agents have a certificate", "error", err)
	}
	self := r.a.gatherer.Self()
	self.Trusts = slices.Concat(trial.Trust().CAs, trial.DatacenterCAs())
	for i, name := range agentsAt(r.a.lan, addrs) {
		n := slices.IndexFunc(rows, func(row wire.EncryptionRow) bool { return row.Node == name })
		if n < 0 {
			list = append(list, addrs[i].String())
		} else if why := encryption.Refuses(self, rows[n], time.Now()); why != "" {
			list = append(list, name+" ("+why+")")
		}
	}
	return list
}

// callServers reports whether any other server of this datacenter accepts the settings of trial. refused lists the
// servers that refuse these settings but accept the current settings, each with the reason.
func (r *reloading) callServers(ctx context.Context, trial *tlsutil.Configurator) (accepted bool, refused []string) {
	a := r.a
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	var mu sync.Mutex // guards the results
	var tried sync.WaitGroup
	for _, t := range a.router.Servers(r.old.Node.Datacenter) {
		if r.old.Node.Server && t.Name == r.old.Node.Name {
			continue
		}
		tried.Go(func() {
			why, err := a.conns.Try(ctx, t, trial)
			if err == nil {
				mu.Lock()
				defer mu.Unlock()
				accepted = true
				return
			}
			if !why.Kind.Encryption() { // the failure has nothing to do with TLS: the server may be down
				return
			}
			if _, err := a.conns.Try(ctx, t, a.tls); err == nil {
				mu.Lock()
				defer mu.Unlock()
				refused = append(refused, fmt.Sprintf("%s (%s): %s", t.Name, t.Addr, why))
			}
		})
	}
	tried.Wait()
	slices.Sort(refused)
	return accepted, refused
}

// agentsAt returns the name of the live agent at each address. If an address has no live agent, or more than one, the
// result has the address itself.
func agentsAt(lan *gossip.Pool, addrs []netip.Addr) []string {
	var out []string
	for _, ip := range addrs {
		if at := members.Live(lan.MembersAt(ip)); len(at) == 1 {
			out = append(out, at[0].Name)
		} else {
			out = append(out, ip.String())
		}
	}
	return out
}
