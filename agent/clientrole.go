package agent

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl/guard"
	"lictor/agent/dns"
	"lictor/agent/encryption"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/telemetry/health"
	"lictor/gossip"
	"lictor/rpc"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// clientRole is the role of a client agent.
type clientRole struct{ a *Agent }

func (r clientRole) run() {
	r.a.lifecycle.Every(guard.SendUsesEvery, nil, func() { r.a.access.SendUses(r.a.lifecycle.ctx, r.a.servers.Call) })
	r.a.lifecycle.Go("answers of the servers", r.a.examiner.WatchServers)
	homeChanged := func() {
		r.a.announcer.Soon()
		r.a.registry.SyncSoon()
		r.a.trust.ClusterChanged()
	}
	recordHome := r.a.directory.HomeRecorder(r.a.lifecycle.ctx, homeFile(r.a.cfg.Load()), homeChanged, r.a.log)
	r.a.lifecycle.Every(time.Minute, r.a.directory.Changed(), recordHome)
}

// selfReportTimeout limits the time for sending an encryption report.
const selfReportTimeout = 5 * time.Second

// Notice sends this agent's encryption report to a server, if ev is a gossip query that asks for it. Only client agents need
// this, because a server is asked for its report over RPC.
func (r clientRole) Notice(ev serf.Event) {
	query, ok := ev.(*serf.Query)
	if !ok {
		return
	}
	selfReport, ok := r.a.gatherer.SelfReport(query.Name, query.Payload)
	if !ok {
		return
	}
	r.a.lifecycle.tasks.Go(func() {
		err := r.a.gatherer.Deliver(r.a.lifecycle.ctx, selfReport.Round, func() error {
			ctx, cancel := context.WithTimeout(r.a.lifecycle.ctx, selfReportTimeout)
			defer cancel()
			selfReport.Report.Inventory = r.a.inventory()
			return r.a.router.Call(ctx, wire.MethodInternalSelfReport, &selfReport, nil, rpcroute.CallOptions{})
		})
		if err != nil {
			r.a.log.Debug("could not send this agent's encryption report to a server", "error", err)
		}
	})
}

// MayRemoveFromWAN has nothing to refuse, because a client agent is not in the WAN pool.
func (clientRole) MayRemoveFromWAN(context.Context, string, string) error { return nil }

// A client agent has no RPC port and no Raft, so the methods below have nothing to do.

func (clientRole) Reload(server.Reloadable) error                        { return nil }
func (clientRole) WouldRefuse(*tlsutil.Configurator) (_, _ []netip.Addr) { return nil, nil }
func (clientRole) AllowLowerSecurity()                                   {}
func (clientRole) Recheck()                                              {}
func (clientRole) RenewConns()                                           {}
func (clientRole) MayLeave(context.Context) error                        { return nil }
func (clientRole) HandOver(context.Context)                              {}
func (clientRole) Leave(context.Context)                                 {}
func (clientRole) Drain(context.Context) error                           { return nil }
func (clientRole) Finish(context.Context)                                {}
func (clientRole) Stop()                                                 {}

// clientReports implements roleReports for a client agent.
type clientReports struct{ a *Agent }

func (r clientReports) AddStats(stats map[string]map[string]string) {
	stats["consul"] = map[string]string{"known_servers": strconv.Itoa(len(members.Servers(r.a.lan.ServerMembers()))), "server": "false"}
}

func (r clientReports) KnownProblems() wire.Problems {
	return health.Merge(r.a.checkup.Problems(), health.Announced(members.WithSymptoms(r.a.lan.FlaggedMembers())))
}

func (r clientReports) WasRevoked(node string) bool { return r.a.trust.WasRevoked(node) }

func (clientReports) AddTags(*members.Tags)                  {}
func (clientReports) AddEncryption(*encryption.Parts)        {}
func (clientReports) AddInventory(*wire.EncryptionInventory) {}

// remoteServers are the servers of a client agent's datacenter. They forward requests for other datacenters.
type remoteServers struct{ a *Agent }

// Call calls a method of a server.
func (r remoteServers) Call(ctx context.Context, method string, args, reply any) error {
	err := r.a.writer.Call(ctx, method, args, reply)
	r.a.checkup.NoteAnswer(err)
	return members.ExplainUnknown(method, r.a.directory.ExplainNoServers(err), r.a.lan.ServerMembers)
}

func (r remoteServers) Snapshot(ctx context.Context, req *wire.SnapshotRequest,
	archive io.Reader) (*wire.SnapshotResponse, io.ReadCloser, error) {
	dc := r.a.cfg.Load().Node.Datacenter
	named := *req
	named.Datacenter = cmp.Or(req.Datacenter, dc) // servers of Consul need the name
	err := error(wire.ErrNoServers)
	for _, addr := range members.Revoked(r.a.trust.WasRevoked).ServerAddrs(r.a.router, dc) {
		var conn net.Conn
		if conn, err = r.a.router.Dial(ctx, dc, addr, rpc.ByteSnapshot); err != nil {
			continue
		}
		resp, savedArchive, callErr := server.SnapshotOver(ctx, conn, &named, archive)
		isRestore := archive != nil
		if isRestore || !rpc.Lost(callErr) { // retry only a save, and only if the connection was lost
			return resp, savedArchive, callErr
		}
		err = callErr
	}
	return nil, nil, fmt.Errorf("no server can be reached for a snapshot: %w", err)
}

// ImportCA refuses: a client agent does not send the private key of a CA to a server.
func (remoteServers) ImportCA(context.Context, []byte, wire.WriteRequest) error {
	return fmt.Errorf("%w: only servers keep the CA's private key. Run the command on a server", wire.ErrPermissionDenied)
}

// stateFor returns nil, because a client agent has no state.
func (remoteServers) stateFor(string) dns.State { return nil }

func (r remoteServers) proveGossipKey(claim string) []byte { return r.a.lan.Prove(claim) }

func (r remoteServers) noneKnown() bool {
	return len(r.a.router.Servers(r.a.cfg.Load().Node.Datacenter)) == 0
}

func (r remoteServers) resolveFingerprints(reply *wire.KeyringResponses, requestedKey string) {
	reply.RenameKeys(gossip.KeyFinder(requestedKey, r.a.lan))
}
