package agent

import (
	"context"
	"net/netip"
	"path/filepath"
	"strconv"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl/guard"
	"lictor/agent/config"
	"lictor/agent/encryption"
	"lictor/agent/identity"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/telemetry/health"
	"lictor/rpc"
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
	r.a.router.ExpectBusyServers() // the other client agents have got the query too
	r.a.lifecycle.tasks.Go(func() {
		err := r.a.gatherer.Deliver(r.a.lifecycle.ctx, selfReport.Round, func() error {
			ctx, cancel := context.WithTimeout(r.a.lifecycle.ctx, selfReportTimeout)
			defer cancel()
			selfReport.Report.Inventory = r.a.inventory()
			return r.a.router.Call(ctx, wire.MethodInternalSelfReport, &selfReport, nil, rpc.CallOptions{})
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

func (r clientReports) WasRevoked(node string) bool { return r.a.identity.WasRevoked(node) }

func (clientReports) AddTags(*members.Tags)                  {}
func (clientReports) AddEncryption(*encryption.Parts)        {}
func (clientReports) AddInventory(*wire.EncryptionInventory) {}

// homeFile returns the file that has the agent's members.HomeMemory, or "" if it has no data_dir.
func homeFile(cfg *config.Config) string {
	if cfg.Node.StateDir() == "" {
		return ""
	}
	return filepath.Join(cfg.Node.StateDir(), "serf", identity.HomeFile)
}
