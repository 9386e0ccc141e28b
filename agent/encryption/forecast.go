package encryption

import (
	"fmt"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// This file predicts the test with which "lictor secure" ends. The steps change gossip and RPC, but the test covers more.

// Change is what a run of "lictor secure" with the target strict does.
type Change struct {
	Steps      bool // the agents get the settings of the step strict; false if the command only runs the test
	ClosesHTTP bool // the agents will serve plain HTTP only to their own machine
	OpensHTTP  bool // that restriction ends, and each agent's own configuration applies again
}

// Forecast says what stays open after all steps have succeeded.
type Forecast struct {
	WillFail []Obstacle // why the test will not call the cluster strict
	MayFail  []Obstacle // reasons that depend on facts that agents do not report
	Limits   []string   // sentences about what does not count in the test, such as DNS and the local port
}

// Forecast predicts the end of a change. The lists of the result are never nil.
func (f *Readiness) Forecast(c Change) *Forecast {
	forecast := &Forecast{WillFail: []Obstacle{}, MayFail: []Obstacle{}, Limits: []string{}}
	// add adds one obstacle for all the agents, if there are any. Their names replace the %s in why.
	add := func(obstacles *[]Obstacle, agents []*agent, why, fix string) {
		if len(agents) > 0 {
			*obstacles = append(*obstacles, Obstacle{Why: fmt.Sprintf(why, agentNames(agents)), Fix: fix})
		}
	}
	agents := newAgents(slices.Clone(f.All))
	live := filter(agents, func(a *agent) bool { return a.alive })
	if !c.ClosesHTTP {
		add(&forecast.WillFail, filter(live, (*agent).servesPlainAPI), "Plain HTTP is open to the network on %s",
			"To serve HTTPS and close plain HTTP to other machines, add "+CloseHTTP+". Check first that no program needs it")
	}
	if !c.Steps { // the steps would turn on verify_server_hostname
		add(&forecast.WillFail, filter(live, (*agent).skipsHostname), "Server names are not verified on %s",
			"Set verify_server_hostname = true there, and reload")
	}
	if c.OpensHTTP {
		forecast.MayFail = append(forecast.MayFail, Obstacle{
			Why: "Plain HTTP will be open to the network again on each agent that is configured that way",
			Fix: "To keep it closed, keep using " + CloseHTTP,
		})
	}
	add(&forecast.MayFail, f.stuck, "The test includes the live members that -except leaves out: %s",
		"It passes once they are strict Lictor agents, or are down")
	add(&forecast.MayFail, filter(live, (*agent).hasOwnHTTPSCertificate), "HTTPS uses a separate certificate on %s",
		"The test passes only if the servers have that certificate's CA in a ca_file, or among the system's CAs")

	for _, a := range agents {
		a.PlainAPI = false // WillFail covers plain HTTP, so Limits leaves it out
	}
	forecast.Limits = append(forecast.Limits, portLimits(agents)...)
	return forecast
}

// hasOwnHTTPSCertificate reports whether the test can reach an HTTPS port of the agent that has an unrelated certificate: one that
// is neither from the servers nor from the issuer of the agent's RPC certificate.
func (a *agent) hasOwnHTTPSCertificate() bool {
	if !a.servesReachableHTTPS() {
		return false
	}
	forRPC := rpcCertificate(a.Report)
	return slices.ContainsFunc(a.Report.Certificates, func(c wire.EncryptionCertificate) bool {
		sameIssuer := forRPC != nil && !forRPC.Issued && forRPC.Issuer == c.Issuer
		return c.Kind == "https" && !c.Issued && !sameIssuer
	})
}

// servesReachableHTTPS reports whether the agent says that it serves HTTPS where the test can reach it.
func (a *agent) servesReachableHTTPS() bool {
	return a.Report != nil && slices.ContainsFunc(a.Report.API, func(l wire.EncryptionListener) bool {
		atGossipAddress := !l.Local || strings.Contains(l.Addr, a.host())
		return l.Kind == "https" && atGossipAddress
	})
}
