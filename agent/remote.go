package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/config"
	"lictor/agent/dns"
	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// remoteServers are the servers of a client agent's datacenter. They forward requests for other datacenters.
type remoteServers struct{ a *Agent }

func (r remoteServers) Call(ctx context.Context, method string, args, reply any) error {
	err := r.a.router.Call(ctx, method, args, reply, rpc.CallOptions{})
	for errors.Is(err, wire.ErrUnknownCaller) && r.a.announcer.callsFrom.Load().introducing(ctx) {
		err = r.a.router.Call(ctx, method, args, reply, rpc.CallOptions{})
	}
	return members.ExplainUnknown(method, err, r.a.lan.Members)
}

func (r remoteServers) Snapshot(ctx context.Context, req *wire.SnapshotRequest, in io.Reader) (*wire.SnapshotResponse, io.ReadCloser, error) {
	dc := r.a.cfg.Load().Node.Datacenter
	named := *req
	named.Datacenter = cmp.Or(req.Datacenter, dc) // servers of Consul need the name
	err := error(wire.ErrNoServers)
	for _, addr := range members.Revoked(r.WasRevoked).ServerAddrs(r.a.router, dc) {
		var conn net.Conn
		if conn, err = r.a.router.Dial(ctx, dc, addr, rpc.ByteSnapshot); err == nil {
			return server.SnapshotOver(ctx, conn, &named, in)
		}
	}
	return nil, nil, fmt.Errorf("no server can be reached for a snapshot: %w", err)
}

// ImportCA refuses: a client agent does not send the private key of a CA to a server.
func (remoteServers) ImportCA(context.Context, []byte, wire.WriteRequest) error {
	return fmt.Errorf("%w: only servers keep the private key of the CA. Run the command on a server", wire.ErrPermissionDenied)
}

func (r remoteServers) Authorize(ctx context.Context, secret string) (*acl.Caller, error) {
	access := &r.a.access
	caller, err := access.resolver.Resolve(ctx, secret)
	if errors.Is(err, wire.ErrACLNotFound) && access.report.Observer() != nil {
		if caller, err = access.resolver.Resolve(ctx, ""); err == nil {
			caller = caller.AsUnknown()
		}
	}
	if err != nil {
		return nil, err
	}
	return access.report.Watch(caller), nil
}

func (r remoteServers) Known(secret string) *acl.Caller { return r.a.access.resolver.Known(secret) }
func (r remoteServers) WasRevoked(node string) bool     { return r.a.membership.WasRevoked(node) }
func (r remoteServers) prove(claim string) []byte       { return r.a.lan.Prove(claim) }

func (r remoteServers) absent() bool {
	return len(r.a.router.Servers(r.a.cfg.Load().Node.Datacenter)) == 0
}

func (r remoteServers) nameKeys(reply *wire.KeyringResponses, asked string) {
	reply.RenameKeys(gossip.KeyFinder(asked, r.a.lan))
}

func (r remoteServers) askCallerAddr(ctx context.Context, addr *string) error {
	return r.a.router.Call(ctx, wire.MethodStatusCallerAddress, &wire.Empty{}, addr, rpc.CallOptions{FailFast: true})
}

// serversTimeout limits the wait for the servers' answer about encryption.
const serversTimeout = 15 * time.Second

// askEncryption asks the agents of this datacenter itself if no server answers.
func (r remoteServers) askEncryption(ctx context.Context, req *wire.EncryptionRequest, reply *wire.EncryptionStatus) error {
	call, cancel := context.WithTimeout(ctx, serversTimeout)
	err := r.a.router.Call(call, wire.MethodOperatorEncryptionStatus, req, reply, rpc.CallOptions{FailFast: true})
	cancel()
	if err == nil || req.Datacenter != "" && req.Datacenter != r.a.cfg.Load().Node.Datacenter {
		return err
	}
	if denied := r.maySeeEncryption(ctx, req.Token); denied != nil {
		return denied
	}
	rows, lan := r.a.gatherer.Rows(ctx)
	if lan != nil {
		return errors.Join(err, lan)
	}
	reply.Rows = rows
	if !req.LocalOnly && req.Datacenter == "" {
		reply.Rows = append(reply.Rows, encryption.Unreachable("", nil, fmt.Errorf("no server answered: %w", err))...)
	}
	return nil
}

// maySeeEncryption returns an error if the holder of a token may not see how all agents encrypt. The
// servers decide this if they answer. If they do not, whoever may operate this agent may see it, too.
func (r remoteServers) maySeeEncryption(ctx context.Context, secret string) error {
	c, err := r.a.Authorize(ctx, secret)
	if err != nil || c.Rules().Allow(acl.Agent, r.a.cfg.Load().Node.Name, acl.Write) {
		return err
	}
	return c.Require(acl.Operator, "", acl.Read)
}

func (r remoteServers) AddStats(stats map[string]map[string]string) {
	stats["consul"] = map[string]string{"known_servers": strconv.Itoa(len(members.Servers(r.a.lan.Members()))), "server": "false"}
}

const (
	// sendUsesEvery is how often a client agent in report mode tells the servers what it has seen.
	sendUsesEvery = 10 * time.Second
	maxUsesSent   = 1024 // in one request
)

func (r remoteServers) run() { r.a.life.Every(sendUsesEvery, nil, r.sendUses) }

// sendUses tells the servers what this agent would have refused, and what it has permitted.
func (r remoteServers) sendUses() {
	all := r.a.access.report.Take()
	for len(all) > 0 {
		some := all[:min(len(all), maxUsesSent)]
		if err := r.Call(r.a.life.run, wire.MethodACLObserved, &wire.ACLObservedRequest{Uses: some}, &wire.Empty{}); err != nil {
			r.a.log.Debug("could not send the report about tokens to the servers, will retry", "error", err)
			r.a.access.report.Add(all...)
			return
		}
		all = all[len(some):]
	}
}

// statementTimeout limits the time for sending an encryption report.
const statementTimeout = 5 * time.Second

// Notice sends this agent's encryption report to a server, if a gossip query asks for it. Servers are asked over RPC.
func (r remoteServers) Notice(ev serf.Event) {
	query, ok := ev.(*serf.Query)
	if !ok {
		return
	}
	statement, ok := r.a.gatherer.Statement(query.Name, query.Payload)
	if !ok {
		return
	}
	r.a.life.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(r.a.life.run, statementTimeout)
		defer cancel()
		statement.Report.Inventory = r.a.inventory()
		if err := r.a.router.Call(ctx, wire.MethodInternalStateEncryption, &statement, nil, rpc.CallOptions{}); err != nil {
			r.a.log.Debug("could not send this agent's encryption report to a server", "error", err)
		}
	})
}

// A client agent has no state, no RPC port and no Raft, so the other methods have nothing to do.

func (remoteServers) stateFor(string) dns.State                             { return nil }
func (remoteServers) AddTags(*members.Tags)                                 {}
func (remoteServers) AddEncryption(*encryption.Parts)                       {}
func (remoteServers) AddInventory(*wire.EncryptionInventory)                {}
func (remoteServers) Reload(*config.Config) error                           { return nil }
func (remoteServers) WouldRefuse(*tlsutil.Configurator) (_, _ []netip.Addr) { return nil, nil }
func (remoteServers) Recheck()                                              {}
func (remoteServers) RenewConns()                                           {}
func (remoteServers) HandOver(context.Context)                              {}
func (remoteServers) Leave(context.Context)                                 {}
func (remoteServers) Drain(context.Context) error                           { return nil }
func (remoteServers) Finish(context.Context)                                {}
func (remoteServers) Stop()                                                 {}
