package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/members/areas"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/gossip"
	"lictor/internal/limit"
	"lictor/internal/sleep"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file creates and changes network areas. An area is a gossip pool that links the servers of two datacenters. Package areas
// runs their gossip on every server.

func (e *admin) areaMethods() []call.Method {
	return []call.Method{
		call.Permitted(
			call.Routed(e.calls, wire.MethodOperatorAreaApply, call.To(acl.Operator, acl.Write), e.checkArea, e.applyArea),
			e.mayChangeArea),
		call.Read(e.calls, wire.MethodOperatorAreaList, call.To(acl.Operator, acl.Read), nil,
			func(s *state.Store, ws state.WatchSet, _ *wire.DCSpecificRequest, reply *wire.IndexedAreas) (idx uint64, err error) {
				idx, reply.Areas = s.Areas(ws)
				return idx, nil
			}),
		call.Routed(e.calls, wire.MethodOperatorAreaMembers, call.To(acl.Operator, acl.Read), nil, e.areaMembers),
		call.Routed(e.calls, wire.MethodOperatorAreaJoin, call.To(acl.Operator, acl.Write), e.checkAreaJoin, e.joinArea),
		call.Unary(e.calls, wire.MethodOperatorAreaTryTLS, call.Free, e.tryAreaTLS), // only for servers
	}
}

// mayChangeArea returns an error if the peer wants to delete an area or turn off its TLS, and may not. Without access control,
// the certificate of one client agent would otherwise be enough to cut off other datacenters.
func (e *admin) mayChangeArea(_ context.Context, peer rpcserver.Peer, req *wire.AreaRequest) error {
	old := e.areaByID(req.Area.ID)
	usesTLS := old != nil && old.UseTLS
	turnsOffTLS := req.Op == wire.AreaUpdate && usesTLS && !req.Area.UseTLS
	if req.Op != wire.AreaDelete && !turnsOffTLS {
		return nil
	}
	fromServerOrCLI := peer.Classes()&(wire.AllowServer|wire.AllowCLI) != 0
	// The servers of another datacenter decide about their own areas. With access control, the token decides.
	if !e.calls.Here(req.Datacenter) || e.cfg.Access.Enabled() || fromServerOrCLI {
		return nil
	}
	return fmt.Errorf("%w: without access control, only a server of datacenter %s can delete a network area or turn off its TLS: run the command there",
		wire.ErrPermissionDenied, e.cfg.Datacenter)
}

// maxJoinAddrs limits the addresses of an area.
const maxJoinAddrs = 64

func (e *admin) checkArea(req *wire.AreaRequest) error {
	a := &req.Area
	a.PeerDatacenter = wire.Fold(a.PeerDatacenter)
	switch {
	case req.Op == wire.AreaDelete:
		return nil
	case req.Op != wire.AreaCreate && req.Op != wire.AreaUpdate:
		return badArea("unknown operation %.32q", req.Op)
	case req.Op == wire.AreaCreate && a.ID != "":
		return badArea("a new one must not have an ID, because it gets one")
	case a.PeerDatacenter == "":
		return badArea("PeerDatacenter is missing, which names the other datacenter")
	case !tlsutil.IsDatacenterName(a.PeerDatacenter):
		return badArea("PeerDatacenter %.64q is not a name that a datacenter can have: letters, digits, - and _", a.PeerDatacenter)
	case e.calls.Here(a.PeerDatacenter):
		return badArea("PeerDatacenter is %s, which is this datacenter, and not another one", a.PeerDatacenter)
	}
	return e.checkJoinAddrs(a.RetryJoin)
}

func badArea(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{wire.ErrBadArea}, args...)...)
}

// checkJoinAddrs returns an error if an address cannot be that of a server in the other datacenter: a host, with or
// without a port.
func (e *admin) checkJoinAddrs(list []string) error {
	if len(list) > maxJoinAddrs {
		return limit.AreaAddresses.Mark(badArea("%d addresses to join are too many, at most %d are allowed: those of a few servers are enough",
			len(list), maxJoinAddrs))
	}
	for _, addr := range list {
		host, port, err := net.SplitHostPort(addr)
		if err != nil {
			host, port = addr, "8300"
		}
		number, err := strconv.ParseUint(port, 10, 16)
		validPort := err == nil && number != 0
		validHost := host != "" && !strings.ContainsAny(host, " /")
		if !validPort || !validHost {
			return badArea("%.128q is not the address of a server: use HOST or HOST:PORT, with the port of RPC (8300)", addr)
		}
		for _, m := range members.Servers(e.cfg.ServerMembers()) {
			if m.RPCAddr.String() == net.JoinHostPort(host, port) {
				return badArea("%s is the address of %s, which is in this datacenter: name a server of the other one", addr, m.Name)
			}
		}
	}
	return nil
}

func (e *admin) checkAreaJoin(req *wire.AreaSpecificRequest) error {
	if len(req.Addresses) == 0 {
		return badArea("no addresses to join: name one or more servers of the other datacenter")
	}
	return e.checkJoinAddrs(req.Addresses)
}

// applyArea creates, updates or deletes an area, and replies with its ID. It turns on TLS only if all servers of this
// datacenter can use it.
func (e *admin) applyArea(ctx context.Context, original *wire.AreaRequest, id *string) error {
	req := *original
	_, existing := e.cfg.State().Areas(nil)
	samePeerIndex := slices.IndexFunc(existing, func(a *wire.Area) bool { return a.PeerDatacenter == req.Area.PeerDatacenter })
	old := e.areaByID(req.Area.ID)
	switch {
	case req.Op == wire.AreaCreate && samePeerIndex >= 0:
		return badArea("there is one with datacenter %s already: %s", req.Area.PeerDatacenter, existing[samePeerIndex].ID)
	case req.Op == wire.AreaCreate:
		req.Area.ID = call.NewID()
	case old == nil:
		return fmt.Errorf("%w: %.64s", wire.ErrNoArea, req.Area.ID)
	case req.Op == wire.AreaUpdate && req.Area.PeerDatacenter != old.PeerDatacenter:
		return badArea("it links datacenter %s, and that cannot change: create another one for %s",
			old.PeerDatacenter, req.Area.PeerDatacenter)
	}
	usesTLS := old != nil && old.UseTLS
	turnsOnTLS := req.Op != wire.AreaDelete && !usesTLS && req.Area.UseTLS
	if turnsOnTLS {
		if err := e.readyForAreaTLS(ctx, old); err != nil {
			return err
		}
	}
	// With the index, the write fails if somebody else has changed the area since the checks above.
	if req.Op == wire.AreaUpdate && req.Area.ModifyIndex == 0 {
		req.Area.ModifyIndex = old.ModifyIndex
	}
	if _, err := e.calls.WriteAs(ctx, fsm.Area, &req, req.Op+" a network area"); err != nil {
		return err
	}
	*id = req.Area.ID
	if req.Op == wire.AreaCreate && e.cfg.Areas != nil {
		if _, err := e.awaitLink(ctx, *id); err != nil { // wait for the pool, so that the operator can join it at once
			e.log.Warn("a new network area is not open yet", "id", *id, "reason", err)
		}
	}
	e.log.Info("changed a network area",
		"operation", req.Op, "id", req.Area.ID, "peer_datacenter", req.Area.PeerDatacenter, "use_tls", req.Area.UseTLS)
	return nil
}

// areaByID returns an area, or nil if there is none with this ID.
func (e *admin) areaByID(id string) *wire.Area {
	_, list := e.cfg.State().Areas(nil)
	if i := slices.IndexFunc(list, func(a *wire.Area) bool { return a.ID == id }); i >= 0 {
		return list[i]
	}
	return nil
}

// readyForAreaTLS returns an error if a server of this datacenter could not use TLS in an area. That server's gossip
// would break, and the other members would mark it as failed. area is nil if it does not exist yet.
func (e *admin) readyForAreaTLS(ctx context.Context, area *wire.Area) error {
	var withoutTLS []string
	ownTLS := e.cfg.TLS.RPC()
	hasCAAndCert := ownTLS.HasCA && ownTLS.HasCert
	servers := members.Servers(e.cfg.ServerMembers())
	for _, m := range servers {
		announcesNoTLS := m.Alive() && !m.TLS
		isSelfWithoutTLS := m.ID == e.cfg.NodeID && !hasCAAndCert
		if announcesNoTLS || isSelfWithoutTLS {
			withoutTLS = append(withoutTLS, m.Name)
		}
	}
	if len(withoutTLS) > 0 {
		return fmt.Errorf("these servers have no certificate or no CA, so they cannot use TLS in a network area: %s. "+
			"Set ca_file, cert_file and key_file there, or run lictor secure",
			strings.Join(withoutTLS, ", "))
	}
	if area == nil {
		return nil
	}
	// The area exists, so each live server can try a TLS connection to the other servers in it.
	var tests sync.WaitGroup
	errs := make([]error, len(servers))
	for i, m := range servers {
		if !m.Alive() {
			continue
		}
		tests.Go(func() {
			req := &wire.AreaSpecificRequest{ID: area.ID}
			if m.ID == e.cfg.NodeID {
				errs[i] = e.tryAreaTLS(ctx, req, &wire.Empty{})
			} else {
				errs[i] = e.cfg.Router.CallServer(ctx, e.cfg.Datacenter, m.RPCAddr.String(), wire.MethodOperatorAreaTryTLS, req, nil)
			}
			if errs[i] != nil {
				errs[i] = fmt.Errorf("from %s: %w", m.Name, errs[i])
			}
		})
	}
	tests.Wait()
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("this network area cannot use TLS yet, and stays as it is: %w", err)
	}
	return nil
}

// tryAreaTLS tests TLS from this server to all other servers in an area.
func (e *admin) tryAreaTLS(ctx context.Context, req *wire.AreaSpecificRequest, _ *wire.Empty) error {
	l, err := e.awaitLink(ctx, req.ID)
	if err != nil {
		return err
	}
	return l.TryTLS(ctx)
}

// areaWait is how long a request waits until this server has opened the pool of a new area.
const areaWait = 5 * time.Second

// awaitLink returns this server's side of an area. A server opens the pool of a new area in the background, so awaitLink waits
// for up to areaWait. It fails at once if the leader does not know the area.
func (e *admin) awaitLink(ctx context.Context, id string) (*areas.Link, error) {
	ctx, cancel := context.WithTimeout(ctx, areaWait)
	defer cancel()
	exists := false
	for {
		for _, l := range e.cfg.Areas.Links() {
			if l.Area().ID == id {
				return l, nil
			}
		}
		if !exists { // ask the leader, because this server may be behind
			var all wire.IndexedAreas
			if err := e.calls.Call(call.ByServer(ctx), wire.MethodOperatorAreaList, &wire.DCSpecificRequest{}, &all); err != nil {
				return nil, err
			}
			exists = slices.ContainsFunc(all.Areas, func(a *wire.Area) bool { return a.ID == id })
			if !exists {
				return nil, fmt.Errorf("%w: %.64s", wire.ErrNoArea, id)
			}
		}
		if !sleep.For(ctx, 20*time.Millisecond) {
			return nil, errors.New("this server has not opened the network area yet: its log says why")
		}
	}
}

func (e *admin) areaMembers(ctx context.Context, req *wire.AreaSpecificRequest, reply *wire.AreaMembersReply) error {
	l, err := e.awaitLink(ctx, req.ID)
	if err != nil {
		return err
	}
	ownCoordinate, _ := l.Pool.Coordinate(l.Pool.LocalMember().Name)
	reply.Members = []wire.AreaMember{}
	for _, m := range members.Servers(l.Pool.ServerMembers()) {
		out := wire.AreaMember{
			ID: m.ID, Name: m.Name, Datacenter: m.Datacenter, Addr: m.RPCAddr.Addr().String(), Port: m.RPCAddr.Port(),
			Build: m.Release(), Protocol: m.Protocol, Status: m.Status.String(), RTT: -1,
		}
		if c, ok := l.Pool.Coordinate(m.Name); ok && ownCoordinate != nil {
			out.RTT = ownCoordinate.DistanceTo(c)
		}
		if m.Name == l.Pool.LocalMember().Name {
			out.RTT = 0
		}
		reply.Members = append(reply.Members, out)
	}
	return nil
}

func (e *admin) joinArea(ctx context.Context, req *wire.AreaSpecificRequest, reply *wire.AreaJoinReply) error {
	l, err := e.awaitLink(ctx, req.ID)
	if err != nil {
		return err
	}
	_, failed := l.Pool.Join(ctx, req.Addresses)
	for _, addr := range req.Addresses {
		out := wire.AreaJoined{Address: addr, Joined: true}
		if i := slices.IndexFunc(failed, func(f gossip.AddrError) bool { return f.Addr == addr }); i >= 0 {
			out.Joined, out.Error = false, failed[i].Err.Error()
		}
		reply.Joined = append(reply.Joined, out)
	}
	return nil
}
