package trust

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
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the RPC methods that report and verify how the agents encrypt. A self-report is a client agent's report about its own
// encryption, which it sends over RPC. Unlike an answer over gossip, a self-report comes with the sender's certificate.

// encryptionMethods returns the methods of this file, each with the ACL right that it requires. call.Free means that a method needs
// no ACL token. Only agents may call the two methods with call.Free: the table wire.Methods says so.
func (e *Enforcer) encryptionMethods() []call.Method {
	return []call.Method{
		call.Unary(e.calls, wire.MethodOperatorEncryptionStatus, call.Needs(mayReadEncryption), e.encryptionStatus),
		// An agent that verifies the cluster asks for the self-reports. The reply has only what the client agents have told their servers.
		call.Unary(e.calls, wire.MethodOperatorSelfReports, call.Free, e.selfReports),
		call.Routed(e.calls, wire.MethodOperatorVerifyEncryption, call.To(acl.Operator, acl.Write), nil, e.verifyEncryption),
		call.Raw(wire.MethodInternalSelfReport, call.Free, call.WithPeer(e.receiveSelfReport)),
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
func (e *Enforcer) encryptionStatus(ctx context.Context, req *wire.EncryptionRequest, reply *wire.EncryptionStatus) error {
	if !e.calls.Here(req.Datacenter) {
		forwarded := wire.EncryptionRequest{Datacenter: req.Datacenter, LocalOnly: true, Self: req.Self, WriteRequest: req.WriteRequest}
		if rpc.FromRemote(ctx) {
			return call.ErrSecondHop
		}
		options := rpc.CallOptions{Datacenter: wire.Fold(req.Datacenter), FailFast: true}
		return call.Hop(e.cfg.Access.CallRemote(ctx, wire.MethodOperatorEncryptionStatus, &forwarded, reply, options))
	}
	if e.cfg.Encryption == nil { // only in tests
		return nil
	}
	if req.Self {
		reply.Rows, reply.AutoEncrypt = []wire.EncryptionRow{e.cfg.LocalEncryption()}, e.cfg.AutoEncrypt
		reply.PermitsByDefault = !e.cfg.Access.DeniesByDefault()
		return nil
	}
	var otherDatacenters []string
	if !req.LocalOnly && req.Datacenter == "" {
		otherDatacenters = e.Plan.Datacenters()
	}
	remoteRows := make([][]wire.EncryptionRow, len(otherDatacenters))
	var asked sync.WaitGroup
	for i, dc := range otherDatacenters {
		asked.Go(func() { remoteRows[i] = e.remoteEncryption(ctx, dc, req.Token) })
	}
	rows, err := e.cfg.Encryption(ctx)
	asked.Wait()
	if err != nil {
		return err
	}
	reply.Rows = append(rows, slices.Concat(remoteRows...)...)
	return nil
}

func (e *Enforcer) remoteEncryption(ctx context.Context, dc, token string) []wire.EncryptionRow {
	ctx, cancel := context.WithTimeout(ctx, encryptionTimeout)
	defer cancel()
	req := &wire.EncryptionRequest{Datacenter: dc, LocalOnly: true, WriteRequest: wire.WriteRequest{Token: token}}
	var reply wire.EncryptionStatus
	options := rpc.CallOptions{Datacenter: dc, FailFast: true}
	if err := e.cfg.Access.CallRemote(ctx, wire.MethodOperatorEncryptionStatus, req, &reply, options); err != nil {
		return encryption.Unreachable(dc, e.Plan.RemoteMembers(), err)
	}
	// Ignore rows about any datacenter but the one that answered.
	return slices.DeleteFunc(reply.Rows, func(r wire.EncryptionRow) bool { return r.Datacenter != dc })
}

// selfReports asks the client agents of this datacenter to send their self-reports, and returns those.
func (e *Enforcer) selfReports(ctx context.Context, _ *wire.EncryptionRequest, reply *wire.SelfReports) (err error) {
	if e.cfg.LAN == nil { // only in tests
		return nil
	}
	reply.Reports, err = e.collector.Collect(ctx)
	return err
}

// verifyEncryption tests the ports of all agents of this datacenter, for an operator in another datacenter.
func (e *Enforcer) verifyEncryption(ctx context.Context, _ *wire.VerifyEncryptionRequest, reply *wire.VerifyEncryptionReply) (err error) {
	if e.cfg.VerifyEncryption != nil {
		reply.Report, err = e.cfg.VerifyEncryption(ctx)
	}
	return err
}

// receiveSelfReport receives the self-report of a client agent, from that agent or from a server that forwards it. The agent may call
// any server. s.Server is the ID of the server that has asked for the self-report, and collects it.
//
// s.Certificate is the serial number of the certificate that the client agent has shown. The first server sets the field from the TLS
// connection, so that a client agent cannot claim a certificate.
func (e *Enforcer) receiveSelfReport(ctx context.Context, peer rpc.Peer, s *wire.SelfReport) (*wire.Empty, error) {
	switch peer.Identity.Role {
	case tlsutil.RoleServer: // the forwarding server has set s.Certificate
	case tlsutil.RoleClient:
		s.Certificate = peer.Identity.Serial
	default:
		s.Certificate = ""
	}
	if s.Server == e.cfg.NodeID {
		// Take stores the self-report, or discards it, for example if the collection is over. The sender gets no error in either case.
		e.collector.Take(*s)
		return &wire.Empty{}, nil
	}
	// Another server has asked for the self-report. It is forwarded only once, so that it cannot loop.
	wasForwarded := s.Passed
	if !wasForwarded && e.cfg.LAN != nil {
		s.Passed = true
		for _, server := range members.Servers(e.cfg.LAN.ServerMembers()) {
			if server.ID == s.Server && server.Alive() {
				err := e.cfg.Router.CallServer(ctx, e.cfg.Datacenter, server.RPCAddr.String(), wire.MethodInternalSelfReport, s, nil)
				if err != nil {
					return nil, call.Hop(err)
				}
				return &wire.Empty{}, nil
			}
		}
	}
	return nil, errors.New("the server that asked for this self-report is not known here")
}
