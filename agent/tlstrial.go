package agent

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file tests new TLS settings before a reload puts them in force. An agent with the certificate
// of another CA has a valid configuration, and is cut off.

// trialTimeout limits the time for all calls of a trial. Servers that do not answer by then count as
// unreachable.
const trialTimeout = 3 * time.Second

// tryTLS calls the other servers with the old and the new TLS settings. It returns an error if the old
// ones work with a server and the new ones with none, because of TLS.
//
// It does not insist on more than one server, because CAs and certificates change agent by agent: in
// the middle of that, some servers may refuse what others already need. It adds a warning about those.
// Servers that are down, or that refuse the old settings too, prove nothing: a reload must be able to
// repair an agent that is cut off, and to change one that is alone.
//
// A server also has to accept the calls of others. It cannot know whether they get new certificates
// next, and in a cluster with a single server that server may have to go first. So what only affects
// the calls of others causes a warning, and no error.
func (r *reloading) tryTLS(ctx context.Context) error {
	if r.tls == nil || r.tls.RPC() == r.rpcBefore || r.next.Member.Step != r.old.Member.Step {
		return nil // nothing changes, or the cluster has tried the step already (lictor secure)
	}
	trial := r.tls.Trial()
	works, refused := r.callServers(ctx, trial)
	if len(refused) > 0 && !works {
		return fmt.Errorf("with the new TLS settings, no server would talk to this agent any more, and now they do: %s. "+
			"To change the CA, first give all agents a ca_file with both CAs, and then the new certificates. If the agent has to change all the same, restart it", strings.Join(refused, "; "))
	}
	for _, why := range refused {
		r.report.Warnings = append(r.report.Warnings, "THIS AGENT IS CUT OFF from a server with which it could talk before this reload: "+why)
	}
	if !r.old.Node.Server {
		return nil
	}
	callers, plaintext := r.a.servers.WouldRefuse(trial)
	if lost := slices.Concat(agentsAt(r.a.lan, callers), r.withoutCertificate(ctx, trial, plaintext)); len(lost) > 0 {
		r.report.Warnings = append(r.report.Warnings, fmt.Sprintf("THIS SERVER NOW REFUSES AGENTS that it has accepted until now: %s. They are cut off until they have certificates from a CA in its ca_file",
			strings.Join(lost, ", ")))
	}
	if !works && !r.tls.Known() {
		r.report.Warnings = append(r.report.Warnings, "THE NEW CERTIFICATE OF THIS SERVER IS FROM ANOTHER CA. Agents with the old ca_file are cut off until they have a ca_file with the new CA")
	}
	return nil
}

// withoutCertificate returns which of the agents at these addresses could not call this server over TLS
// with the settings of trial, each with the reason. It judges as lictor encryption status does.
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

// callServers reports whether the settings of trial work with any other server of this datacenter, and
// which servers refuse them but accept the present ones, with the reason.
func (r *reloading) callServers(ctx context.Context, trial *tlsutil.Configurator) (works bool, refused []string) {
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
				works = true
				return
			}
			if !why.Kind.Encryption() {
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
	return works, refused
}

// agentsAt returns the names of the live agents at these addresses, and the address where there is none
// or more than one.
func agentsAt(lan *gossip.Pool, addrs []netip.Addr) []string {
	names := map[netip.Addr][]string{}
	for _, m := range lan.Members() {
		if ip, ok := netip.AddrFromSlice(m.Addr); ok && m.Status == serf.StatusAlive {
			names[ip.Unmap()] = append(names[ip.Unmap()], m.Name)
		}
	}
	var out []string
	for _, ip := range addrs {
		if at := names[ip]; len(at) == 1 {
			out = append(out, at[0])
		} else {
			out = append(out, ip.String())
		}
	}
	return out
}
