package members

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc"
	"lictor/tlsutil"
)

// Pool lists the members of a gossip pool. *gossip.Pool implements it.
type Pool interface{ Members() []serf.Member }

// DirectoryConfig configures a Directory.
type DirectoryConfig struct {
	Datacenter, NodeID string // of this agent
	LAN                Pool
	// LeftAt returns when this agent heard that a member of LAN has left, or the zero time.
	LeftAt func(name string) time.Time
	// Remote returns the members of the pools that also have servers of other datacenters. It may be nil.
	Remote func() []serf.Member
	Router *rpc.Router
	Conns  *rpc.Pool
}

// Directory tells the router which servers there are in gossip, and finds members by
// address. Its methods may be called from any goroutine.
type Directory struct {
	cfg        DirectoryConfig
	refreshing sync.Mutex // so that an old list never replaces a newer one
	byAddr     atomic.Pointer[map[netip.Addr]entry]
	unreadable atomic.Bool // see StreamsReadable
}

// entry is the member at an address.
type entry struct {
	name string
	role tlsutil.Role // RoleNone if the member cannot be called
	// until is when the role ends, of a client agent that has left. It is zero otherwise.
	until time.Time
}

// farewell is how long a client agent may go on calling after it has left: until then, it answers the
// requests that programs have sent to it.
const farewell = 10 * time.Second

// roleOf returns the role of an agent of this datacenter that announces the tag role.
func roleOf(tag string) tlsutil.Role {
	switch tag {
	case RoleServer:
		return tlsutil.RoleServer
	case RoleClient:
		return tlsutil.RoleClient
	}
	return tlsutil.RoleNone
}

// NewDirectory returns an empty directory. Refresh fills it.
func NewDirectory(cfg DirectoryConfig) *Directory {
	d := &Directory{cfg: cfg}
	d.byAddr.Store(&map[netip.Addr]entry{})
	return d
}

// Role returns the role of the member at addr, or RoleNone if there is none that is
// alive. If verify_incoming is off, callers need no certificate, and the RPC server knows
// them only by their address.
func (d *Directory) Role(addr netip.Addr) tlsutil.Role {
	at := (*d.byAddr.Load())[addr.Unmap()]
	if !at.until.IsZero() && time.Now().After(at.until) {
		return tlsutil.RoleNone
	}
	return at.role
}

// Name returns the name of the member at addr, even if it has failed or left, or "" if
// there is none.
func (d *Directory) Name(addr netip.Addr) string { return (*d.byAddr.Load())[addr.Unmap()].name }

// StreamsReadable reports whether Member.StreamsAll is true of all live servers of this datacenter.
func (d *Directory) StreamsReadable() bool { return !d.unreadable.Load() }

// Refresh reads the members of all pools. It must be called after each change.
func (d *Directory) Refresh() {
	d.refreshing.Lock()
	defer d.refreshing.Unlock()
	lan := d.cfg.LAN.Members()
	local := Servers(lan)
	d.unreadable.Store(slices.ContainsFunc(local, func(s Member) bool { return s.Alive() && !s.StreamsAll() }))
	var remote []Member
	if d.cfg.Remote != nil {
		// A server is in one datacenter only. A member that claims to be in another one is
		// lying, and requests for that datacenter would come back to this one.
		remote = slices.DeleteFunc(Servers(d.cfg.Remote()), func(s Member) bool {
			return s.Datacenter == d.cfg.Datacenter || slices.ContainsFunc(local, func(l Member) bool { return l.RPCAddr == s.RPCAddr && l.Answers() })
		})
	}
	targets := map[string][]rpc.Target{d.cfg.Datacenter: nil}
	byAddr := map[netip.Addr]entry{}
	for _, s := range remote {
		list, at := targets[s.Datacenter], byAddr[s.RPCAddr.Addr()]
		if at.name = s.Name; s.Answers() {
			at.role = tlsutil.RoleRemoteServer
			list = append(list, s.Target())
		}
		byAddr[s.RPCAddr.Addr()] = at
		targets[s.Datacenter] = list // a datacenter stays known if none of its servers answers
	}
	for _, m := range lan { // the addresses that agents advertise count more, so they come last
		from, err := netip.ParseAddr(m.Tags[callsFromTag])
		if err != nil || !answers(m.Status) || byAddr[from.Unmap()].role == tlsutil.RoleServer {
			continue
		}
		byAddr[from.Unmap()] = entry{name: m.Name, role: roleOf(m.Tags["role"])}
	}
	for _, m := range lan {
		addr, ok := netip.AddrFromSlice(m.Addr)
		if !ok {
			continue
		}
		at := byAddr[addr.Unmap()]
		if at.name = m.Name; m.Tags["role"] == RoleClient {
			switch {
			case answers(m.Status):
				at.role, at.until = tlsutil.RoleClient, time.Time{}
			case m.Status == serf.StatusLeft && at.role == tlsutil.RoleNone && d.cfg.LeftAt != nil:
				at.role, at.until = tlsutil.RoleClient, d.cfg.LeftAt(m.Name).Add(farewell)
			}
		}
		byAddr[addr.Unmap()] = at
	}
	for _, s := range local {
		if !s.Answers() {
			continue
		}
		byAddr[s.RPCAddr.Addr()] = entry{name: byAddr[s.RPCAddr.Addr()].name, role: tlsutil.RoleServer}
		if s.ID != d.cfg.NodeID {
			targets[s.Datacenter] = append(targets[s.Datacenter], s.Target())
		}
	}
	d.byAddr.Store(&byAddr)

	tlsOnly := map[string]bool{}
	for _, s := range slices.Concat(remote, local) {
		if s.Encryption.RefusesRPC || s.Encryption.RPC == tlsutil.Strict {
			tlsOnly[s.RPCAddr.String()] = true
		}
	}
	d.cfg.Conns.SetTLSOnly(tlsOnly)
	for _, dc := range d.cfg.Router.Datacenters() {
		if _, known := targets[dc]; !known {
			d.cfg.Router.Forget(dc)
		}
	}
	for dc, list := range targets {
		d.cfg.Router.SetServers(dc, list)
	}
}
