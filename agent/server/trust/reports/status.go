package reports

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/server/call"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the RPC methods that report and verify how the agents encrypt. A self-report is a client agent's report about its own
// encryption, which it sends over RPC. Unlike an answer over gossip, a self-report comes with the sender's certificate.

// methods returns the methods of this file, each with the ACL right that it requires. call.Free means that a method needs
// no ACL token. Only agents may call the two methods with call.Free: the table wire.Methods says so.
func (p *Poller) methods() []call.Method {
	return []call.Method{
		call.Unary(p.calls, wire.MethodOperatorEncryptionStatus, call.Needs(mayReadEncryption), p.encryptionStatus),
		// An agent that verifies the cluster asks for the self-reports. The reply has only what the client agents have told their servers.
		call.Unary(p.calls, wire.MethodOperatorSelfReports, call.Free, p.selfReports),
		call.Routed(p.calls, wire.MethodOperatorVerifyEncryption, call.To(acl.Operator, acl.Write), nil, p.verifyEncryption),
		call.Raw(wire.MethodInternalSelfReport, call.Free, call.WithPeer(p.receiveSelfReport)),
	}
}

// encryptionTimeout limits the wait for another datacenter's reply. The second is for the round trip.
const encryptionTimeout = encryption.RowsTimeout + time.Second

// mayReadEncryption requires operator:read. A question about this server alone needs no token, because other agents ask it when they
// verify the cluster's encryption.
func mayReadEncryption(a *call.Asker, req *wire.EncryptionRequest) error {
	if req.Self {
		return nil
	}
	return a.Require(acl.Operator, "", acl.Read)
}

// encryptionStatus reports how agents encrypt: those of the requested datacenter, or
// those of all datacenters if the request names none. If a datacenter does not answer,
// its rows say so.
func (p *Poller) encryptionStatus(ctx context.Context, req *wire.EncryptionRequest, reply *wire.EncryptionStatus) error {
	if !p.calls.Here(req.Datacenter) {
		forwarded := wire.EncryptionRequest{Datacenter: req.Datacenter, LocalOnly: true, Self: req.Self, WriteRequest: req.WriteRequest}
		if rpcserver.FromRemote(ctx) {
			return call.ErrSecondHop
		}
		options := rpcroute.CallOptions{Datacenter: wire.Fold(req.Datacenter), FailFast: true}
		return call.Hop(p.cfg.Access.CallRemote(ctx, wire.MethodOperatorEncryptionStatus, &forwarded, reply, options))
	}
	if p.cfg.Encryption == nil { // only in tests
		return nil
	}
	if req.Self {
		reply.Rows, reply.AutoEncrypt = []wire.EncryptionRow{p.cfg.LocalEncryption()}, p.cfg.AutoEncrypt
		reply.PermitsByDefault = !p.cfg.Access.DeniesByDefault()
		return nil
	}
	var otherDatacenters []string
	if !req.LocalOnly && req.Datacenter == "" {
		otherDatacenters = p.cfg.Plan.Datacenters()
	}
	remoteRows := make([][]wire.EncryptionRow, len(otherDatacenters))
	var asked sync.WaitGroup
	for i, dc := range otherDatacenters {
		asked.Go(func() { remoteRows[i] = p.remoteEncryption(ctx, dc, req.Token) })
	}
	rows, err := p.Ask(ctx)
	asked.Wait()
	if err != nil {
		return err
	}
	reply.Rows = append(rows, slices.Concat(remoteRows...)...)
	return nil
}

func (p *Poller) remoteEncryption(ctx context.Context, dc, token string) []wire.EncryptionRow {
	ctx, cancel := context.WithTimeout(ctx, encryptionTimeout)
	defer cancel()
	req := &wire.EncryptionRequest{Datacenter: dc, LocalOnly: true, WriteRequest: wire.WriteRequest{Token: token}}
	var reply wire.EncryptionStatus
	options := rpcroute.CallOptions{Datacenter: dc, FailFast: true}
	if err := p.cfg.Access.CallRemote(ctx, wire.MethodOperatorEncryptionStatus, req, &reply, options); err != nil {
		return encryption.Unreachable(dc, p.cfg.Plan.RemoteMembers(), err)
	}
	// Ignore rows about any datacenter but the one that answered.
	return slices.DeleteFunc(reply.Rows, func(r wire.EncryptionRow) bool { return r.Datacenter != dc })
}

// selfReports asks the client agents of this datacenter to send their self-reports, and returns those.
func (p *Poller) selfReports(ctx context.Context, _ *wire.EncryptionRequest, reply *wire.SelfReports) (err error) {
	if p.cfg.LAN == nil { // only in tests
		return nil
	}
	reply.Reports, err = p.collector.Collect(ctx)
	return err
}

// verifyEncryption tests the ports of all agents of this datacenter, for an operator in another datacenter.
func (p *Poller) verifyEncryption(ctx context.Context, _ *wire.VerifyEncryptionRequest, reply *wire.VerifyEncryptionReply) (err error) {
	if p.cfg.VerifyEncryption != nil {
		reply.Report, err = p.cfg.VerifyEncryption(ctx)
	}
	return err
}

// receiveSelfReport receives the self-report of a client agent, from that agent or from a server that forwards it. The agent may call
// any server. s.Server is the ID of the server that has asked for the self-report, and collects it.
//
// s.Certificate is the serial number of the certificate that the client agent has shown. The first server sets the field from the TLS
// connection, so that a client agent cannot claim a certificate.
func (p *Poller) receiveSelfReport(ctx context.Context, peer rpcserver.Peer, s *wire.SelfReport) (*wire.Empty, error) {
	switch peer.Identity.Role {
	case tlsutil.RoleServer: // the forwarding server has set s.Certificate
	case tlsutil.RoleClient:
		s.Certificate = peer.Identity.Serial
	default:
		s.Certificate = ""
	}
	if s.Server == p.cfg.NodeID {
		// Take stores the self-report, or discards it, for example if the collection is over. The sender gets no error in either case.
		p.collector.Take(*s)
		return &wire.Empty{}, nil
	}
	// Another server has asked for the self-report. It is forwarded only once, so that it cannot loop.
	wasForwarded := s.Passed
	if !wasForwarded && p.cfg.LAN != nil {
		s.Passed = true
		for _, server := range members.Servers(p.cfg.LAN.ServerMembers()) {
			if server.ID == s.Server && server.Alive() {
				err := p.cfg.Router.CallServer(ctx, p.cfg.Datacenter, server.RPCAddr.String(), wire.MethodInternalSelfReport, s, nil)
				if err != nil {
					return nil, call.Hop(err)
				}
				return &wire.Empty{}, nil
			}
		}
	}
	return nil, errors.New("the server that asked for this self-report is not known here")
}
