package members

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/internal/sleep"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file turns the gossip member lists into two things that RPC needs: the servers that this agent may call, and the roles of
// the callers at an address. A member "answers" if gossip has it as alive or leaving.

// DirectoryConfig configures a Directory.
type DirectoryConfig struct {
	Datacenter, NodeID string // of this agent
	LAN                Lookup
	// NeedsACLs is set on a client agent with access control. If any server has access control, the agent calls only such servers.
	NeedsACLs bool
	// LeftAt returns when this agent heard that a member of LAN has left, or the zero time.
	LeftAt func(name string) time.Time
	// Remote returns the members of the pools that also have servers of other datacenters. It may be nil.
	Remote func() []serf.Member
	// Home is set on a client agent, and Cluster on a server. They restrict the calls to servers of the agent's own cluster. If
	// both are nil, all servers are called.
	Home    *Home
	Cluster func() wire.ClusterIdentity
	Router  *rpcroute.Router
	Conns   *rpcclient.Pool
}

// Directory gives the router the servers that gossip knows, and finds members by address. It stores nothing about client agents,
// but looks them up in the LAN pool. Its methods may be called from any goroutine.
type Directory struct {
	cfg               DirectoryConfig
	refreshing        sync.Mutex       // held during Refresh, so that an old list never replaces a newer one
	remoteHomes       map[string]*Home // by datacenter; guarded by refreshing
	changed           chan struct{}    // see Changed
	foreign           atomic.Value     // a foreignServers
	servers           atomic.Pointer[serverAddrs]
	streamsUnreadable atomic.Bool // see StreamsReadable
	haveACLs          atomic.Bool // see ServersHaveACLs
}

// serverAddrs has the addresses of the servers at the last Refresh.
type serverAddrs struct {
	local  map[netip.Addr]bool  // the servers of this datacenter that answer
	remote map[netip.Addr]entry // the servers of other datacenters
}

// entry describes the members that use an address.
type entry struct {
	name           string        // of one of them
	roles          tlsutil.Roles // of all that may call
	isRemoteConsul bool          // one of them is a server of another datacenter, and runs Consul
}

// leaveGrace is how long a client agent may still call the servers after it has left. It needs that time to finish the requests
// that it has accepted.
const leaveGrace = 10 * time.Second

// NewDirectory returns a directory without servers. Refresh adds them.
func NewDirectory(cfg DirectoryConfig) *Directory {
	d := &Directory{cfg: cfg, changed: make(chan struct{}, 1)}
	d.servers.Store(&serverAddrs{})
	return d
}

// Roles returns the roles of all members that use addr. Several members can use one address: a gateway that runs an agent may also lend its
// address to the servers of another datacenter. The RPC server needs Roles if verify_incoming is off: callers then need no certificate, and
// are known only by their address.
//
// A server has its role only while it answers. That role needs no ACL token, so it must not pass to the next owner of a dead server's
// address. For client agents, see isClient.
func (d *Directory) Roles(addr netip.Addr) tlsutil.Roles { return d.entryAt(addr).roles }

// Name returns the name of the member at addr, even if it has failed or left, or "" if
// there is none.
func (d *Directory) Name(addr netip.Addr) string { return d.entryAt(addr).name }

// MayRunConsul reports whether a member that uses addr runs Consul. It is also true if no member is known there, because Consul does not
// announce the addresses from which it calls.
func (d *Directory) MayRunConsul(addr netip.Addr) bool {
	found := d.entryAt(addr)
	isConsul := func(m serf.Member) bool { return m.Status != serf.StatusLeft && !Parse(m).IsLictor() }
	return found.name == "" || found.isRemoteConsul || slices.ContainsFunc(d.cfg.LAN.MembersAt(addr), isConsul)
}

// entryAt looks for the members at addr in three places. The name of a later match overrides that of an earlier one.
func (d *Directory) entryAt(addr netip.Addr) entry {
	if !addr.IsValid() {
		return entry{}
	}
	// First, the servers of other datacenters.
	servers := d.servers.Load()
	found := servers.remote[addr.Unmap()]
	// Second, the members of this datacenter that say they call from addr, besides the address that they advertise (see
	// CallerAddrs). Among those, the name of a server takes precedence.
	for _, m := range d.cfg.LAN.MembersCallingFrom(addr) {
		var role tlsutil.Role
		switch {
		case m.Tags["role"] == RoleServer && answers(m.Status):
			role = tlsutil.RoleServer
		case d.isClient(m):
			role = tlsutil.RoleClient
		default:
			continue
		}
		if !found.roles.Has(tlsutil.RoleServer) {
			found.name = m.Name
		}
		found.roles |= tlsutil.RolesOf(role)
	}
	// Third, the members that advertise addr. A server among them gets its role from the last Refresh.
	for _, m := range d.cfg.LAN.MembersAt(addr) {
		found.name = m.Name
		if d.isClient(m) {
			found.roles |= tlsutil.RolesOf(tlsutil.RoleClient)
		}
	}
	if servers.local[addr.Unmap()] {
		found.roles |= tlsutil.RolesOf(tlsutil.RoleServer)
	}
	return found
}

// isClient reports whether a member may call as a client agent, which it may until leaveGrace after it has left. That includes a failed
// member, because gossip also marks an agent as failed that is only short of processor time, or loses packets.
func (d *Directory) isClient(m serf.Member) bool {
	if m.Tags["role"] != RoleClient {
		return false
	}
	return m.Status != serf.StatusLeft || d.cfg.LeftAt != nil && time.Since(d.cfg.LeftAt(m.Name)) <= leaveGrace
}

// addrsOf indexes the servers of this datacenter (local) and of other datacenters (remote) by address. The advertised address of
// a remote server that does not answer gets a name, but no role.
func addrsOf(local, remote []Member) *serverAddrs {
	addrs := &serverAddrs{local: map[netip.Addr]bool{}, remote: map[netip.Addr]entry{}}
	for _, s := range filterMembers(local, Member.Answers) {
		addrs.local[s.RPCAddr.Addr()] = true
	}
	for _, s := range filterMembers(remote, Member.Answers) {
		for _, callerAddr := range CallerAddrs(s.Member.Tags) {
			addrs.remote[callerAddr] = entry{name: s.Name, roles: tlsutil.RolesOf(tlsutil.RoleRemoteServer)}
		}
	}
	for _, s := range remote { // advertised addresses take precedence, so they come last
		found := addrs.remote[s.RPCAddr.Addr()]
		found.name = s.Name
		found.isRemoteConsul = found.isRemoteConsul || (s.Status != serf.StatusLeft && !s.IsLictor())
		if s.Answers() {
			found.roles = tlsutil.RolesOf(tlsutil.RoleRemoteServer)
		}
		addrs.remote[s.RPCAddr.Addr()] = found
	}
	return addrs
}

// StreamsReadable reports whether Lictor can decode the gRPC streams of service health from all live servers of this datacenter:
// see Member.StreamsAll.
func (d *Directory) StreamsReadable() bool { return !d.streamsUnreadable.Load() }

// ServersHaveACLs reports whether a server of this datacenter announces access control. It includes failed servers.
func (d *Directory) ServersHaveACLs() bool { return d.haveACLs.Load() }

// Changed returns a channel that receives a value after each Refresh. It supports only one receiver.
func (d *Directory) Changed() <-chan struct{} { return d.changed }

// OtherServers lists the live servers of this datacenter that a client agent does not call because they are of another cluster.
func (d *Directory) OtherServers() string { return d.foreignServers().names }

// foreignServers describes the result of OtherServers.
type foreignServers struct {
	names       string
	areRestored bool // all of them may have the data of this agent's cluster: see HomeMemory.isSuccessor
}

func (d *Directory) foreignServers() foreignServers {
	servers, _ := d.foreign.Load().(foreignServers)
	return servers
}

// chooseOwnServers returns the servers of this datacenter that answer and are of this agent's cluster. On a client agent, Home chooses
// that cluster, and chooseOwnServers also updates the result of OtherServers.
func (d *Directory) chooseOwnServers(local []Member) []Member {
	if d.cfg.Home == nil {
		isForeign := func(s Member) bool { return d.cfg.Cluster != nil && d.cfg.Cluster().Excludes(s.Cluster) }
		return filterMembers(local, func(s Member) bool { return s.Answers() && !isForeign(s) })
	}
	own := d.cfg.Home.Choose(local)
	home := d.cfg.Home.Memory()
	names := otherServers(local, wire.ClusterIdentity{ID: home.Cluster})
	isUnrelated := func(s Member) bool { return slices.Contains(names, s.Name) && !home.isSuccessor(s) }
	d.foreign.Store(foreignServers{names: strings.Join(names, ", "), areRestored: !slices.ContainsFunc(local, isUnrelated)})
	return own
}

// chooseRemoteServers returns the servers of other datacenters that answer. If a datacenter has servers of several clusters, a Home for
// that datacenter chooses one cluster. chooseRemoteServers drops the Homes of datacenters that have no server in remote.
func (d *Directory) chooseRemoteServers(remote []Member) (list []Member) {
	byDatacenter := map[string][]Member{}
	for _, s := range remote {
		byDatacenter[s.Datacenter] = append(byDatacenter[s.Datacenter], s)
	}
	homes := map[string]*Home{}
	for dc, servers := range byDatacenter {
		homes[dc] = cmp.Or(d.remoteHomes[dc], &Home{remote: true})
		list = append(list, homes[dc].Choose(servers)...)
	}
	d.remoteHomes = homes
	return list
}

// Refresh reads the servers of all pools, and updates the directory, the router and the connection pool. It must be called after
// each change of a server.
func (d *Directory) Refresh() {
	d.refreshing.Lock()
	defer d.refreshing.Unlock()
	local := Servers(d.cfg.LAN.ServerMembers()) // of any status and any cluster
	own := d.chooseOwnServers(local)            // those that answer and are of this agent's cluster
	d.streamsUnreadable.Store(slices.ContainsFunc(local, func(s Member) bool { return s.Alive() && !s.StreamsAll() }))
	d.haveACLs.Store(slices.ContainsFunc(local, func(s Member) bool { return s.ACLs && s.Status != serf.StatusLeft }))
	remote := d.remoteServers(local)
	targets := d.chooseTargets(own, remote)
	d.servers.Store(addrsOf(local, remote))

	// Tell the connection pool which servers refuse plaintext, before the router offers them as targets.
	tlsOnly := map[string]bool{}
	for _, s := range slices.Concat(remote, local) {
		if s.Encryption.RefusesRPC || s.Encryption.RPC == tlsutil.Strict {
			tlsOnly[s.RPCAddr.String()] = true
		}
	}
	d.cfg.Conns.SetTLSOnly(tlsOnly)

	for _, dc := range d.cfg.Router.KnownDatacenters() {
		if _, known := targets[dc]; !known {
			d.cfg.Router.Forget(dc)
		}
	}
	for dc, list := range targets {
		d.cfg.Router.SetServers(dc, list)
	}
	sleep.Wake(d.changed)
}

// remoteServers returns the servers of other datacenters. local has the servers of this datacenter.
//
// It leaves out a member that claims to be in another datacenter, but has the address of a local server that answers. Requests for
// the other datacenter would otherwise come back to this datacenter.
func (d *Directory) remoteServers(local []Member) []Member {
	if d.cfg.Remote == nil {
		return nil
	}
	return slices.DeleteFunc(Servers(d.cfg.Remote()), func(s Member) bool {
		hasSameAddr := func(l Member) bool { return l.RPCAddr == s.RPCAddr && l.Answers() }
		return s.Datacenter == d.cfg.Datacenter || slices.ContainsFunc(local, hasSameAddr)
	})
}

// chooseTargets returns the servers that this agent may call, by datacenter. A server does not call itself.
func (d *Directory) chooseTargets(own, remote []Member) map[string][]rpcclient.Target {
	onlyWithACLs := d.cfg.NeedsACLs && slices.ContainsFunc(own, func(s Member) bool { return s.ACLs })
	targets := map[string][]rpcclient.Target{d.cfg.Datacenter: nil}
	for _, s := range remote {
		if s.Status != serf.StatusLeft {
			targets[s.Datacenter] = nil // a datacenter stays known if none of its servers answers
		}
	}
	for _, s := range d.chooseRemoteServers(remote) {
		targets[s.Datacenter] = append(targets[s.Datacenter], s.Target())
	}
	for _, s := range own {
		lacksACLs := onlyWithACLs && !s.ACLs
		if s.ID != d.cfg.NodeID && !lacksACLs {
			targets[s.Datacenter] = append(targets[s.Datacenter], s.Target())
		}
	}
	return targets
}
