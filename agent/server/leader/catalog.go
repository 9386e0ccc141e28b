package leader

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/version"
)

// This file writes one gossip member into the catalog: as alive, as failed or as gone. members.go decides when, and claims.go whether.

// Texts of the check serfHealth. Existing tools match them.
const (
	serfAlive  = "Agent alive and reachable"
	serfFailed = "Agent not live or unreachable"
	serfName   = "Serf Health Status"
)

// markFailed writes the time of a member's failure into the field Notes of its check serfHealth. If the member has its own
// reconnect timeout, that timeout follows:
//
//	since 2026-01-02T15:04:05Z, is forgotten after 1h0m0s
//
// The text is in the catalog, so a later leader can read it, even if gossip has forgotten the member.
const (
	failedSincePrefix = "since "
	timeoutSeparator  = ", is forgotten after "
)

// missingNotes are the Notes for a node whose failure gossip has never reported. They have no time, so the node is deleted after Times.Forget.
const missingNotes = "not in the member list"

// failureNotes returns the Notes for a member that fails now. A timeout of 0 stands for the cluster's reconnect timeout.
func failureNotes(timeout time.Duration) string {
	notes := failedSincePrefix + time.Now().UTC().Format(time.RFC3339)
	if timeout > 0 {
		notes += timeoutSeparator + timeout.String()
	}
	return notes
}

// splitFailureNotes returns the time and the reconnect timeout in the Notes of a failed member's check, both as text. timeout
// is "" if the member has no timeout of its own. If the Notes have another text, failedAt is not a valid time.
func splitFailureNotes(notes string) (failedAt, timeout string) {
	failedAt, timeout, _ = strings.Cut(strings.TrimPrefix(notes, failedSincePrefix), timeoutSeparator)
	return failedAt, timeout
}

// versionMeta is the key in a node's metadata that has the version of its agent.
const versionMeta = "consul-version"

// catalogEntry is a node in the catalog with its check serfHealth and its service "consul".
// Each of them may be nil.
type catalogEntry struct {
	node    *wire.Node
	health  *wire.HealthCheck
	service *wire.NodeService
}

// catalogEntryOf returns what the catalog has about the node with this name.
func (m *memberSync) catalogEntryOf(name string) (e catalogEntry) {
	s := m.state()
	_, e.node = s.Node(nil, name)
	if e.node == nil {
		return e
	}
	if found := s.ChecksWithID(name, wire.SerfHealth); len(found) > 0 {
		e.health = found[0]
	}
	if found := s.ServicesWithID(name, wire.ConsulService); len(found) > 0 {
		e.service = found[0]
	}
	return e
}

// belongsTo reports whether the catalog's node, which has the member's name, is the same machine as the member. If not,
// another machine has taken over the name, or somebody has registered the node by hand.
func (e catalogEntry) belongsTo(member members.Member) bool {
	isMemberWithoutID := e.node.ID == "" && e.health != nil // only the node of a gossip member has the check serfHealth
	return wire.SameName(e.node.ID, member.ID) || isMemberWithoutID
}

// A machine keeps its node ID when it is renamed. Gossip then has both names: the old one is alive for some seconds,
// and then failed for days. The catalog has one node for each ID, so registering the old name would delete the node
// with the new name, and its services.

// renamed returns the name that the catalog has for the member's node ID, if that name differs from the member's.
func (m *memberSync) renamed(member members.Member) (name string, isRenamed bool) {
	n := m.state().NodeByID(nil, member.ID)
	if n == nil || wire.SameName(n.Node, member.Name) {
		return "", false
	}
	return n.Node, true
}

// errAmbiguousNode means that two members claim one node, and gossip does not show yet which is right. The check is repeated
// soon.
var errAmbiguousNode = errors.New("gossip has two members for one node")

// isAlive reports whether a member with this name and ID is alive.
func (m *memberSync) isAlive(name, id string) bool {
	return slices.ContainsFunc(m.cfg.LAN.MembersNamed(name), func(other serf.Member) bool {
		return other.Status == serf.StatusAlive && wire.SameName(other.Tags["id"], id)
	})
}

// registration returns the request that registers a member with its check serfHealth. An
// existing node keeps the metadata and addresses that its agent has registered.
func (m *memberSync) registration(member members.Member, e catalogEntry, status, output string) *wire.RegisterRequest {
	addr := memberAddr(member.Member)
	req := &wire.RegisterRequest{
		Datacenter: m.cfg.Datacenter,
		ID:         member.ID,
		Node:       member.Name,
		Address:    addr,
		Check: &wire.HealthCheck{
			Node: member.Name, CheckID: wire.SerfHealth, Name: serfName, Status: status, Output: output,
		},
	}
	if e.node != nil {
		req.NodeMeta = maps.Clone(e.node.Meta)
		req.TaggedAddresses = maps.Clone(e.node.TaggedAddresses)
		req.Locality = e.node.Locality
	}
	if req.NodeMeta == nil {
		req.NodeMeta = map[string]string{}
	}
	// Old releases of Consul do not write the version, so it is not added while the cluster may roll back.
	if _, hasVersion := req.NodeMeta[versionMeta]; hasVersion || !m.state().MayRollBack() {
		req.NodeMeta[versionMeta] = member.Release()
	}
	if e.node == nil || e.node.Address != addr {
		if req.TaggedAddresses == nil {
			req.TaggedAddresses = map[string]string{}
		}
		maps.Copy(req.TaggedAddresses, m.taggedAddresses(member))
	}
	// An existing node is updated only if it is out of date. A new node is created, but not updated: its agent may register it
	// at the same time with more details, which this request must not overwrite.
	req.SkipNodeUpdate = e.node == nil || m.isNodeUpToDate(member, e.node)
	return req
}

// isNodeUpToDate reports whether the catalog's node is up to date with the member. It compares the version only if the node
// has one. Some of Consul's agents register their node without a version, and would remove it each time that the leader adds it.
func (m *memberSync) isNodeUpToDate(member members.Member, n *wire.Node) bool {
	registered, hasVersion := n.Meta[versionMeta]
	if !wire.SameName(n.ID, member.ID) || n.Address != memberAddr(member.Member) {
		return false
	}
	return !hasVersion || version.Release(registered) == member.Release()
}

func sameCheck(c *wire.HealthCheck, status, output string) bool {
	return c != nil && c.Status == status && c.Output == output && c.Name == serfName
}

// hasService reports whether the entry has the service svc, with the same port and metadata. It is true if svc is nil.
func (e catalogEntry) hasService(svc *wire.NodeService) bool {
	if svc == nil {
		return true
	}
	return e.service != nil && e.service.Port == svc.Port && maps.Equal(e.service.Meta, svc.Meta)
}

func memberAddr(member serf.Member) string {
	addr, ok := netip.AddrFromSlice(member.Addr)
	if !ok {
		return ""
	}
	return addr.Unmap().String()
}

// taggedAddresses returns the tagged addresses that the leader knows from gossip. The node's agent may add more.
func (m *memberSync) taggedAddresses(member members.Member) map[string]string {
	lan := memberAddr(member.Member)
	wan := lan
	if member.Role == members.RoleServer {
		for _, pool := range m.cfg.Remote() {
			name := member.Name + "." + m.cfg.Datacenter
			for _, w := range pool.MembersNamed(name) {
				if w.Name == name {
					wan = memberAddr(w)
				}
			}
		}
	}
	out := map[string]string{"lan": lan, "wan": wan}
	for tag, addr := range map[string]string{"lan": lan, "wan": wan} {
		suffix := "_ipv4"
		if strings.Contains(addr, ":") {
			suffix = "_ipv6"
		}
		out[tag+suffix] = addr
	}
	return out
}

// consulService returns the service "consul" of a server.
func consulService(s members.Member) *wire.NodeService {
	return &wire.NodeService{
		ID: wire.ConsulService, Service: wire.ConsulService, Port: int(s.RPCPort),
		Weights: &wire.Weights{Passing: 1, Warning: 1},
		Meta: map[string]string{
			"non_voter":             "false",
			state.ReadReplicaMeta:   "false",
			state.RaftVersionMeta:   s.RaftProtocol,
			"serf_protocol_current": strconv.Itoa(int(s.ProtocolCur)),
			"serf_protocol_min":     strconv.Itoa(int(s.ProtocolMin)),
			"serf_protocol_max":     strconv.Itoa(int(s.ProtocolMax)),
			"version":               s.Release(),
		},
	}
}

// serviceOf returns the service "consul" to register for a server.
//
// While the cluster may roll back to Consul, the metadata of the service stays as Consul has written it. The metadata records
// which release of Consul ran here, and after a rollback a leader of that release would not correct it. So a Lictor server gets
// the metadata of the server with the oldest release. A Consul server keeps its own metadata if it has any, and only its
// version is updated.
func (m *memberSync) serviceOf(server members.Member, e catalogEntry) *wire.NodeService {
	svc, s := consulService(server), m.state()
	metaSource := s.OldestServer()
	if metaSource == nil || !s.MayRollBack() {
		return svc
	}
	if !server.IsLictor() && e.service != nil {
		metaSource = e.service
	}
	svc.Meta = maps.Clone(metaSource.Meta)
	if !server.IsLictor() && svc.Meta != nil {
		svc.Meta["version"] = server.Release()
	} else if release := version.Release(svc.Meta["version"]); release != "" {
		svc.Meta["version"] = release // earlier builds have stored suffixes such as "dev"
	}
	return svc
}

// errNotItsNode means that gossip may not change the node that a member claims. The check is repeated, because the member's agent may
// register the node itself.
var errNotItsNode = errors.New("the catalog has its name or its ID for another machine")

// registerAlive registers a member that is alive, unless the catalog is up to date, or the node is not the member's: see claims.go.
func (m *memberSync) registerAlive(ctx context.Context, member members.Member) error {
	e := m.catalogEntryOf(member.Name)
	c := m.claimOf(member, e)
	verdict := c.decide()
	if verdict == refuse || verdict == markDown {
		return m.refuseClaim(ctx, c, verdict)
	}
	m.refusedClaims.Delete(member.Name)
	// Any member can claim in gossip that it is a server. Register the service only for
	// servers in the Raft configuration. Those have answered over RPC, with a verified certificate
	// if the settings require one.
	var svc *wire.NodeService
	if c.isInRaft {
		svc = m.serviceOf(member, e)
	}
	if verdict == follow {
		if err := m.removeService(ctx, member, e); err != nil {
			return err
		}
		isUpToDate := e.node != nil && m.isNodeUpToDate(member, e.node) && sameCheck(e.health, wire.HealthPassing, serfAlive) && e.hasService(svc)
		if isUpToDate {
			return nil
		}
	}
	// An agent registers its new name itself, and that may reach the leader before gossip has the name.
	if old := c.sameID.node; old != nil && (m.isAlive(old.Node, member.ID) || !m.recordLeft(old.Node)) {
		return errAmbiguousNode
	}
	if verdict == replaceNode {
		if err := m.deleteIfUnchanged(ctx, e.node); err != nil {
			return err
		}
		if e = m.catalogEntryOf(member.Name); e.node != nil { // an agent has just registered it
			return errAmbiguousNode
		}
	}
	if err := m.markReplacedNodeFailed(ctx, member, e); err != nil {
		return err
	}
	m.log.Info("member joined, marking health alive", "member", member.Name)
	req := m.registration(member, e, wire.HealthPassing, serfAlive)
	req.Service = svc
	return m.apply(ctx, fsm.Register, req)
}

// refuseClaim logs once that a live member does not get a node, and marks that node as failed if the verdict says so.
func (m *memberSync) refuseClaim(ctx context.Context, c claim, v verdict) error {
	if _, isLogged := m.refusedClaims.LoadOrStore(c.member.Name, true); !isLogged {
		node := cmp.Or(c.sameID.node, c.named.node)
		m.log.Warn("a member has the name or the ID of a node that was registered for another machine. "+
			"The node stays as it is, unless the member's agent is permitted to register it",
			"member", c.member.Name, "member_id", c.member.ID, "member_addr", memberAddr(c.member.Member),
			"node", node.Node, "node_id", node.ID, "node_addr", node.Address)
	}
	if v == markDown && c.named.health.Status != wire.HealthCritical {
		return cmp.Or(m.markMissing(ctx, c.named.health), errNotItsNode)
	}
	return errNotItsNode
}

// removeService removes the service "consul" from the node of a client agent that used to be a server. The agent does
// not do that itself, because only the leader manages this service.
func (m *memberSync) removeService(ctx context.Context, member members.Member, e catalogEntry) error {
	if member.Role != members.RoleClient || e.service == nil || e.service.Meta[state.RaftVersionMeta] == "" {
		return nil
	}
	if _, inRaftConfig := m.cfg.Raft.Server(e.node.ID); inRaftConfig {
		return nil
	}
	return m.apply(ctx, fsm.Deregister, &wire.DeregisterRequest{Datacenter: m.cfg.Datacenter, Node: e.node.Node, ServiceID: e.service.ID})
}

// deleteIfUnchanged deletes a node, unless an agent has registered it in the meantime.
func (m *memberSync) deleteIfUnchanged(ctx context.Context, n *wire.Node) error {
	m.log.Info("deregistering a node", "node", n.Node, "reason", "another machine has its name")
	op := &wire.TxnNodeOp{Verb: wire.VerbDeleteCAS, Node: wire.Node{Node: n.Node, RaftIndex: n.RaftIndex}}
	return m.apply(ctx, fsm.Txn, &wire.TxnRequest{Datacenter: m.cfg.Datacenter, Ops: []*wire.TxnOp{{Node: op}}})
}

// markReplacedNodeFailed marks the node with the member's name as critical, if it belongs to another member that is not alive in gossip.
// The catalog has such a node after a reinstallation, or a restore from a backup. Only then does the state store let the member's machine
// take the name.
func (m *memberSync) markReplacedNodeFailed(ctx context.Context, member members.Member, e catalogEntry) error {
	isReplaced := e.health != nil && member.ID != "" && !e.belongsTo(member) && !m.isAlive(e.node.Node, e.node.ID)
	if !isReplaced || e.health.Status == wire.HealthCritical {
		return nil
	}
	m.log.Info("another machine has the name of a node, marking health critical", "member", member.Name, "was", e.node.ID, "is", member.ID)
	return m.markMissing(ctx, e.health)
}

// inClusterAtGossipAddr reports whether a server is in the Raft configuration with the address that gossip has.
func (m *memberSync) inClusterAtGossipAddr(s members.Member) bool {
	peer, inRaftConfig := m.cfg.Raft.Server(s.ID)
	return inRaftConfig && string(peer.Address) == s.RPCAddr.String()
}

// markFailed marks a member that cannot be reached as critical. Its node and its services stay. If the member's machine has
// been renamed, markFailed instead removes the node with the old name.
//
// It writes nothing while this server's own gossip may be broken (see reach.go), or while the failure is still being tested (see
// failuretests.go). In both cases the member is checked again later.
func (m *memberSync) markFailed(ctx context.Context, member members.Member) error {
	e := m.catalogEntryOf(member.Name)
	if m.claimOf(member, e).decide() != follow {
		return nil
	}
	if e.node != nil && !e.belongsTo(member) {
		return m.markReplacedNodeFailed(ctx, member, e)
	}
	if name, isRenamed := m.renamed(member); isRenamed { // the name that has failed is the machine's old name
		if e.node == nil {
			return nil
		}
		return m.deregister(ctx, member.Name, "its name is now "+name)
	}
	if e.node != nil && sameCheck(e.health, wire.HealthCritical, serfFailed) {
		return nil
	}
	if err := m.checkOwnGossip(); err != nil {
		return err
	}
	if e.node != nil && !m.failureTests.confirmOrStart(ctx, member.Member) {
		return nil
	}
	m.log.Info("member failed, marking health critical", "member", member.Name)
	req := m.registration(member, e, wire.HealthCritical, serfFailed)
	// The machine may register under a new name at this moment. If this request had the node ID, it would undo that renaming.
	req.ID = ""
	req.Check.Notes = failureNotes(member.ReconnectTimeout)
	req.SkipNodeUpdate = e.node != nil
	return m.apply(ctx, fsm.Register, req)
}

// removeLeft removes a member with the status left from the Raft configuration and from the
// catalog, with its services and checks.
func (m *memberSync) removeLeft(ctx context.Context, member members.Member) error {
	if member.Name == m.cfg.Node {
		m.log.Warn("this server is said to have left; the leader does not deregister itself", "member", member.Name)
		return nil
	}
	if err := m.removeServer(ctx, member); err != nil {
		return err
	}
	e := m.catalogEntryOf(member.Name)
	if m.claimOf(member, e).decide() != follow {
		return nil
	}
	nodeBelongsToMember := e.node != nil && e.belongsTo(member)
	if !nodeBelongsToMember {
		if e.health == nil {
			return nil // there is no such node, or it was never a member
		}
		if leftLongAgo := m.recordLeft(member.Name); !leftLongAgo {
			return errAmbiguousNode // perhaps a new machine with this name is about to join gossip
		}
	}
	return m.deregister(ctx, member.Name, "member left")
}

// deregisterForeign undoes registerAlive for a member that announces another cluster. The leader cannot ask a client agent, which
// has no RPC port, so it may have registered the member before gossip brought that tag. A node with services, sessions or checks
// of its own stays, because the member may return to this cluster.
func (m *memberSync) deregisterForeign(ctx context.Context, member members.Member) error {
	s, e := m.state(), m.catalogEntryOf(member.Name)
	if e.health == nil || !e.belongsTo(member) {
		return nil
	}
	if from := s.Identity(nil).From; from == member.Cluster.ID || from == wire.FromUnknown {
		return nil // this cluster has restored a snapshot, and the member may be about to follow
	}
	if !s.HasOnlySerfHealth(member.Name) {
		return nil
	}
	return m.deregister(ctx, member.Name, "it belongs to another cluster")
}

func (l *Leader) deregister(ctx context.Context, node, reason string) error {
	if _, n := l.state().Node(nil, node); n == nil {
		return nil
	}
	l.log.Info("deregistering a node", "node", node, "reason", reason)
	return l.apply(ctx, fsm.Deregister, &wire.DeregisterRequest{Datacenter: l.cfg.Datacenter, Node: node})
}

// markMissing sets the check serfHealth to critical, for a node whose machine is not in gossip.
// If Consul has marked it as failed already, it is a crashed member, and gets the time from which its reconnect timeout counts. Any other
// node may never have been a member, for example if it is from the snapshot of another cluster.
func (m *memberSync) markMissing(ctx context.Context, c *wire.HealthCheck) error {
	_, n := m.state().Node(nil, c.Node)
	if n == nil {
		return nil
	}
	check := *c
	check.Status, check.Output, check.Notes = wire.HealthCritical, serfFailed, missingNotes
	if sameCheck(c, wire.HealthCritical, serfFailed) {
		check.Notes = cmp.Or(c.Notes, failureNotes(0))
	}
	// The request has no ID. If the machine has just been renamed, a request with its ID would delete the node with the
	// new name.
	return m.apply(ctx, fsm.Register, &wire.RegisterRequest{
		Datacenter: m.cfg.Datacenter, Node: n.Node, Address: n.Address, Check: &check, SkipNodeUpdate: true,
	})
}
