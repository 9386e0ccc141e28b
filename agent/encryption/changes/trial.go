package changes

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file tests new TLS settings against the servers before a reload applies them. Validation alone is not enough: a
// certificate from another CA is a valid configuration, but cuts the agent off from its cluster. In this test, the trial, the
// agent calls each other server of its datacenter with the new settings, and with the old settings if TLS fails.
//
// One server that accepts the new settings is enough, because CAs and certificates are changed agent by agent. During such a
// change, some servers may refuse the settings that other servers already require. Servers that are down, or that also refuse the
// old settings, are ignored: a reload must be able to repair an agent that is cut off, and to change an agent that is alone.
//
// If all agents get the certificate and the ca_file of a new CA at once, no server accepts them until one server goes first.

// trialTimeout limits the time for all calls of a trial. Servers that do not answer by then count as
// unreachable.
const trialTimeout = 3 * time.Second

// ErrNotAccepted is in the errors of a trial. The same settings may pass later, when the servers have changed.
var ErrNotAccepted = errors.New("the agent repeats this reload until a server accepts it, and a restart applies it at once")

// Trials runs the trials of one agent, and remembers their refusals. The exported fields are required. Only one trial may run at a time.
type Trials struct {
	Node, Datacenter string
	Server           bool
	TLS              *tlsutil.Configurator // the settings in force
	LAN              *gossip.Pool
	Router           *rpcroute.Router
	Conns            *rpcclient.Pool
	Gatherer         *encryption.Gatherer
	// WouldRefuse returns the connected callers that other TLS settings would refuse: those that use TLS, and those that do not.
	WouldRefuse func(*tlsutil.Configurator) (refused, plaintext []netip.Addr)
	Log         hclog.Logger

	refused []tlsutil.Settings // the settings that the servers have refused, and not accepted since
}

// Run runs the trial, and returns warnings for the report of the reload. A server confirms the new settings by accepting them,
// provided that the new certificate is valid already. Run returns ErrNotAccepted in three cases:
//   - No server accepts the new settings, and at least one server refuses them but accepts the old settings.
//   - No server confirms the new settings, and the servers have refused the same settings in an earlier trial.
//   - No server confirms the new settings, verify_outgoing is on, and the CAs of this agent would stop verifying its certificate.
//
// With mayGoFirst, a change of the CA is applied even so: see tlsutil.Replacement.ChangesCA.
func (t *Trials) Run(ctx context.Context, c *TLS, mayGoFirst bool) (warnings []string, err error) {
	if !c.changesRPC() {
		return nil, nil
	}
	newTLS := c.Trial()
	anyAccepted, refusals := t.callServers(ctx, newTLS)
	refusedByAll := len(refusals) > 0 && !anyAccepted
	// If the new certificate is not valid yet, the trial has presented the old certificate, so its success does not confirm the
	// new settings.
	isConfirmed := anyAccepted && !c.Early()
	goesFirst := mayGoFirst && c.ChangesCA()
	switch {
	case isConfirmed, goesFirst:
		t.refused = slices.DeleteFunc(t.refused, func(s tlsutil.Settings) bool { return s == c.RPC() })
	case refusedByAll:
		if !slices.Contains(t.refused, c.RPC()) {
			t.refused = append(t.refused, c.RPC())
		}
		return nil, fmt.Errorf("with the new TLS settings, this agent would lose contact with all servers: %s. "+
			"To change the CA, first give all agents a ca_file with both CAs, and then the new certificates; %w",
			strings.Join(refusals, "; "), ErrNotAccepted)
	case slices.Contains(t.refused, c.RPC()):
		return nil, fmt.Errorf("the servers refused these TLS settings earlier, and none has accepted them since; %w", ErrNotAccepted)
	// A certificate is foreign if none of this agent's own CAs has signed it. A change to such a certificate is often a mistake.
	case c.RPC().VerifyOutgoing && c.TurnsForeign():
		return nil, fmt.Errorf("the new cert_file is not signed by a CA in ca_file, and no server has accepted it; %w", ErrNotAccepted)
	}
	if refusedByAll {
		warnings = append(warnings, "NO OTHER SERVER ACCEPTS THE NEW CERTIFICATES. Give the other servers their new files, and reload them")
	}
	for _, refusal := range refusals {
		warnings = append(warnings,
			"THIS AGENT IS CUT OFF from a server that it could reach before this reload: "+refusal)
	}
	if t.Server {
		warnings = append(warnings, t.warnOfRefusedCallers(ctx, newTLS)...)
		if !anyAccepted {
			warnings = append(warnings, warnOfOtherCA(c)...)
		}
	}
	return warnings, nil
}

// warnOfRefusedCallers warns about the agents that are connected to this server, and that newTLS would refuse. That is not an
// error: a server cannot know whether its callers will get new certificates next, and the only server of a cluster may have to
// change first.
func (t *Trials) warnOfRefusedCallers(ctx context.Context, newTLS *tlsutil.Configurator) (warnings []string) {
	refusedTLSCallers, plaintextCallers := t.WouldRefuse(newTLS)
	// A caller that uses plaintext may still have a certificate, and switch to TLS once plaintext is refused.
	cutOff := slices.Concat(agentsAt(t.LAN, refusedTLSCallers), t.agentsUnableToUseTLS(ctx, newTLS, plaintextCallers))
	if len(cutOff) > 0 {
		warnings = append(warnings, fmt.Sprintf(
			"THIS SERVER NOW REFUSES AGENTS that it used to accept: %s. "+
				"They are cut off until they have certificates from a CA in its ca_file",
			strings.Join(cutOff, ", ")))
	}
	return warnings
}

// warnOfOtherCA warns if agents that still have the old CAs would refuse the new certificate of this server.
func warnOfOtherCA(c *TLS) (warnings []string) {
	oldCAsVerifyNewCert := c.Known()
	if !oldCAsVerifyNewCert {
		warnings = append(warnings,
			"THE NEW CERTIFICATE OF THIS SERVER IS FROM ANOTHER CA. "+
				"Agents with the old ca_file are cut off until they have a ca_file with the new CA")
	}
	return warnings
}

// agentsUnableToUseTLS lists the agents at addrs that could not call this server over TLS once it uses newTLS, each with the
// reason. It judges the encryption reports of the agents, by the same rules as "lictor encryption status". An agent without a
// report is listed by its address.
func (t *Trials) agentsUnableToUseTLS(ctx context.Context, newTLS *tlsutil.Configurator, addrs []netip.Addr) (list []string) {
	if len(addrs) == 0 {
		return nil
	}
	rows, err := t.Gatherer.Rows(ctx)
	if err != nil {
		t.Log.Warn("could not ask which agents have a certificate", "error", err)
	}
	self := t.Gatherer.Self()
	self.Trusts = slices.Concat(newTLS.Trust().CAs, newTLS.DatacenterCAs()) // as they will be after the reload
	for i, name := range agentsAt(t.LAN, addrs) {
		rowIndex := slices.IndexFunc(rows, func(row wire.EncryptionRow) bool { return row.Node == name })
		if rowIndex < 0 {
			list = append(list, addrs[i].String())
		} else if refusal := encryption.Refuses(self, rows[rowIndex], time.Now()); refusal != "" {
			list = append(list, name+" ("+refusal+")")
		}
	}
	return list
}

// callServers reports whether any other server of this datacenter accepts the settings newTLS. refusals lists the
// servers that refuse these settings but accept the current settings, each with the reason.
func (t *Trials) callServers(ctx context.Context, newTLS *tlsutil.Configurator) (anyAccepted bool, refusals []string) {
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	var mu sync.Mutex // guards the results
	var calls sync.WaitGroup
	for _, target := range t.Router.Servers(t.Datacenter) {
		if t.Server && target.Name == t.Node {
			continue
		}
		calls.Go(func() {
			diagnosis, err := t.Conns.Try(ctx, target, newTLS)
			if err == nil {
				mu.Lock()
				defer mu.Unlock()
				anyAccepted = true
				return
			}
			if !diagnosis.Kind.Encryption() { // the failure has nothing to do with TLS: the server may be down
				return
			}
			if _, err := t.Conns.Try(ctx, target, t.TLS); err == nil {
				mu.Lock()
				defer mu.Unlock()
				refusals = append(refusals, fmt.Sprintf("%s (%s): %s", target.Name, target.Addr, diagnosis))
			}
		})
	}
	calls.Wait()
	slices.Sort(refusals)
	return anyAccepted, refusals
}

// agentsAt returns the name of the live agent at each address. If an address has no live agent, or more than one, the
// result has the address itself.
func agentsAt(lan *gossip.Pool, addrs []netip.Addr) []string {
	var names []string
	for _, ip := range addrs {
		if liveAgents := members.Live(lan.MembersAt(ip)); len(liveAgents) == 1 {
			names = append(names, liveAgents[0].Name)
		} else {
			names = append(names, ip.String())
		}
	}
	return names
}
