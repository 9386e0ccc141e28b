// Package status answers "lictor encryption status": it gets the reports of the agents from the servers, or from gossip if no server
// answers, and adds the verdict and the progress of "lictor secure".
package status

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/encryption"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// Reader reads the encryption status for the callers of one agent. All fields are required, except OwnServer.
type Reader struct {
	Node, Datacenter string
	Gatherer         *encryption.Gatherer
	Router           *rpcroute.Router
	Call             Call // calls a server, with the usual retries
	OwnServer        Call // calls the server of this agent; nil on a client agent
	Authorize        func(ctx context.Context, secret string) (*acl.Caller, error)
	Log              hclog.Logger
}

// Call calls an RPC method.
type Call func(ctx context.Context, method string, args, reply any) error

// secureGrace limits the wait for the progress of "lictor secure" once the reports are collected, because there may be no leader to
// report it.
const secureGrace = time.Second

// Read returns how agents encrypt their traffic, and a verdict on the cluster. req selects one datacenter or all
// reachable datacenters. If no server answers, a client agent queries the agents of its own datacenter directly, and marks the other
// datacenters as unreachable. Read returns an error only if no query was possible.
func (r *Reader) Read(ctx context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error) {
	reply := &wire.EncryptionStatus{}
	// Ask for the progress of "lictor secure" in the background, while the reports are collected.
	progressCtx, cancelProgress := context.WithCancel(ctx)
	defer cancelProgress()
	progress := make(chan []wire.SecureSummary, 1)
	go func() { progress <- r.SecureProgress(progressCtx, &req) }()
	if err := r.askServers(ctx, &req, reply); err != nil {
		return nil, err
	}
	defer time.AfterFunc(secureGrace, cancelProgress).Stop() // wait at most secureGrace for the progress
	reply.Secure = <-progress
	reply.Verdict = encryption.JudgeSecured(reply.Rows, reply.Secure, time.Now())
	return reply, nil
}

// Own is like Read, and covers only this agent.
func (r *Reader) Own() *wire.EncryptionStatus {
	rows := []wire.EncryptionRow{r.Gatherer.Self()}
	return &wire.EncryptionStatus{Rows: rows, Verdict: encryption.Judge(rows, time.Now())}
}

// SecureProgress asks the leader for the progress of "lictor secure". It returns nil if the command was never run, or
// if the leader does not answer.
func (r *Reader) SecureProgress(ctx context.Context, req *wire.EncryptionRequest) []wire.SecureSummary {
	var status wire.SecureStatus
	statusReq := &wire.SecureStatusRequest{Datacenter: req.Datacenter, LocalOnly: req.LocalOnly || req.Datacenter != ""}
	statusReq.SetToken(req.Token)
	if err := r.Call(ctx, wire.MethodSecureStatus, statusReq, &status); err != nil {
		r.Log.Debug("could not ask how far lictor secure is", "error", err)
		return nil
	}
	var out []wire.SecureSummary
	for i := range status.Datacenters {
		if p := &status.Datacenters[i]; p.Plan.HasStep() {
			// "lictor secure" has run in this datacenter.
			out = append(out, p.Summary())
		}
	}
	return out
}

// serversTimeout limits the wait for the servers' answer about encryption. It is longer than a server waits for another datacenter.
const serversTimeout = encryption.RowsTimeout + 5*time.Second

// askServers asks the servers for the encryption status of the agents. If that call fails, a client agent queries the agents of this
// datacenter through gossip, unless the request is for another datacenter.
func (r *Reader) askServers(ctx context.Context, req *wire.EncryptionRequest, reply *wire.EncryptionStatus) error {
	if r.OwnServer != nil {
		return r.OwnServer(ctx, wire.MethodOperatorEncryptionStatus, req, reply)
	}
	callCtx, cancel := context.WithTimeout(ctx, serversTimeout)
	serversErr := r.Router.Call(callCtx, wire.MethodOperatorEncryptionStatus, req, reply, rpcroute.CallOptions{FailFast: true})
	cancel()
	forOtherDatacenter := req.Datacenter != "" && req.Datacenter != r.Datacenter
	if serversErr == nil || forOtherDatacenter {
		return serversErr
	}
	if denied := r.authorizeWithoutServers(ctx, req.Token); denied != nil {
		return denied
	}
	rows, gatherErr := r.Gatherer.Rows(ctx)
	if gatherErr != nil {
		return errors.Join(serversErr, gatherErr)
	}
	reply.Rows = rows
	// The request is also for the other datacenters, which only a server can ask.
	if !req.LocalOnly && req.Datacenter == "" {
		reply.Rows = append(reply.Rows, encryption.Unreachable("", nil, fmt.Errorf("no server responded: %w", serversErr))...)
	}
	return nil
}

// authorizeWithoutServers returns an error if the token may not read the encryption status of all agents. It is used only after
// the call to the servers has failed. The token needs either agent:write on this agent, or operator:read.
func (r *Reader) authorizeWithoutServers(ctx context.Context, secret string) error {
	c, err := r.Authorize(ctx, secret)
	if err != nil || c.Rules().Allow(acl.Agent, r.Node, acl.Write) {
		return err
	}
	return c.Require(acl.Operator, "", acl.Read)
}
