package agent

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"

	"lictor/agent/dns"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
)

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
	for _, addr := range members.Revoked(r.a.identity.WasRevoked).ServerAddrs(r.a.router, dc) {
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
	return fmt.Errorf("%w: only servers keep the private key of the CA. Run the command on a server", wire.ErrPermissionDenied)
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
