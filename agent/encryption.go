package agent

import (
	"context"
	"net/netip"
	"time"

	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/rpc/wire"
)

// This file describes this agent's own encryption, and asks all other agents for theirs.

// encryptionReport returns the current state of this agent's encryption.
func (a *Agent) encryptionReport() *wire.EncryptionReport {
	parts := encryption.Parts{TLS: a.tls, LAN: a.lan, WAN: a.wan, Dialled: a.conns, API: a.apiListeners()}
	parts.IsShutOut = func(name string) bool {
		return members.Revoked(a.servers.WasRevoked).IsShutOut(name, a.cfg.Load().Node.Datacenter, a.lan)
	}
	a.servers.AddEncryption(&parts)
	for _, l := range a.areas.Links() {
		parts.Areas = append(parts.Areas, wire.EncryptionArea{Datacenter: l.Area().PeerDatacenter, TLS: l.Encrypts()})
	}
	return parts.Report()
}

// apiListeners describes the listeners of the HTTP API.
func (a *Agent) apiListeners() (list []wire.EncryptionListener) {
	for _, ln := range a.listeners.ofKind(apiKinds...) {
		addr := ln.Addr().String()
		list = append(list, wire.EncryptionListener{
			Kind: string(ln.kind), Addr: addr, Local: isLocal(addr), VerifyIncoming: ln.kind == listenHTTPS && a.tls.HTTPS().VerifyIncoming,
		})
	}
	return list
}

// isLocal returns whether an address of the API can be reached only from this machine.
func isLocal(addr string) bool {
	addrPort, err := netip.ParseAddrPort(addr)
	return err != nil || addrPort.Addr().Unmap().IsLoopback() // an address that does not parse is a unix socket
}

// encryptionTimeout limits the time for collecting the reports of one datacenter. When all reports are there,
// secureGrace is for the leader to say how far "lictor secure" is: there may be no leader.
const (
	encryptionTimeout = 12 * time.Second
	secureGrace       = time.Second
)

// Encryption returns how agents encrypt their traffic, and a verdict on the cluster. req
// selects one datacenter or all that can be reached; with self, it is about this agent
// alone. If no server answers, a client agent asks the agents of its own datacenter
// itself, and the result says that the others could not be asked. It returns an error
// only if nothing could be asked.
func (a *Agent) Encryption(ctx context.Context, req wire.EncryptionRequest, self bool) (*wire.EncryptionStatus, error) {
	reply := &wire.EncryptionStatus{}
	if self {
		reply.Rows = []wire.EncryptionRow{a.gatherer.Self()}
		reply.Verdict = encryption.Judge(reply.Rows, time.Now())
		return reply, nil
	}
	progress, stop := context.WithCancel(ctx)
	defer stop()
	secure := make(chan []wire.SecureSummary, 1)
	go func() { secure <- a.secureProgress(progress, &req) }()
	if err := a.servers.askEncryption(ctx, &req, reply); err != nil {
		return nil, err
	}
	defer time.AfterFunc(secureGrace, stop).Stop()
	reply.Secure = <-secure
	reply.Verdict = encryption.JudgeSecured(reply.Rows, reply.Secure, time.Now())
	return reply, nil
}

// secureProgress asks the leader how far "lictor secure" is. It returns nothing if nobody has run it,
// or if there is no answer.
func (a *Agent) secureProgress(ctx context.Context, req *wire.EncryptionRequest) []wire.SecureSummary {
	var status wire.SecureStatus
	ask := &wire.SecureStatusRequest{Datacenter: req.Datacenter, LocalOnly: req.LocalOnly || req.Datacenter != ""}
	ask.SetToken(req.Token)
	if err := a.RPC(ctx, wire.MethodSecureStatus, ask, &status); err != nil {
		a.log.Debug("could not ask how far lictor secure is", "error", err)
		return nil
	}
	var out []wire.SecureSummary
	for i := range status.Datacenters {
		if p := &status.Datacenters[i]; p.Plan.Decides() {
			out = append(out, p.Summary())
		}
	}
	return out
}

// encryptionRows collects the rows of this server's datacenter.
func (a *Agent) encryptionRows(ctx context.Context) ([]wire.EncryptionRow, error) {
	ctx, cancel := context.WithTimeout(ctx, encryptionTimeout)
	defer cancel()
	return a.gatherer.Rows(ctx)
}
