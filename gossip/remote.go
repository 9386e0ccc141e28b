package gossip

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/internal/atomicfile"
	"lictor/internal/sleep"
)

// This file keeps a datacenter known while it is down. Serf has failed members only in memory, and tells no other member about them. So a
// server that restarts, or is new, would take such a datacenter for one that does not exist.
//
// A pool saves the servers of other datacenters next to Serf's snapshot. At its start, it puts them into Serf's list as failed. A pool
// without that file gets the failed ones from the members that it joins. From then on they are ordinary failed members: Serf reconnects
// to them, a forced leave removes them, and so does Config.ReconnectTimeout.

// remoteServer is a server of another datacenter that has not left, as it is saved and sent.
type remoteServer struct {
	Name     string
	Addr     netip.AddrPort
	Tags     map[string]string
	FailedAt time.Time `json:",omitzero"` // zero if it is alive
}

// remoteServers is what a pool knows about the servers of other datacenters, beyond Serf's list.
type remoteServers struct {
	isNew   bool          // the pool has started without a saved list, so it takes failed servers from other members
	changed chan struct{} // wakes keepRemoteServers

	adding    sync.Mutex             // held while a member is added to Serf's list, so that addFailed never hits a live one
	addingNow atomic.Pointer[string] // the name that addFailed is adding

	mu sync.Mutex // guards failedAt
	// failedAt has each remote server that the pool has listed since its start. The time is zero unless the server is listed as failed.
	failedAt map[string]time.Time

	saving sync.Mutex // held while the file is written; guards saved
	saved  []byte     // the content of the file
}

func remoteServersPath(snapshotPath string) string {
	return strings.TrimSuffix(snapshotPath, ".snapshot") + ".servers"
}

// RemoveSnapshot deletes the files in which a stopped pool remembers its members. path is its Config.SnapshotPath.
func RemoveSnapshot(path string) (err error) {
	for _, file := range []string{path, remoteServersPath(path)} {
		if removeErr := os.Remove(file); !errors.Is(removeErr, fs.ErrNotExist) {
			err = errors.Join(err, removeErr)
		}
	}
	return err
}

// isRemoteServer reports whether m is a server of another datacenter.
func (p *Pool) isRemoteServer(m Member) bool {
	return p.cfg.Kind != LAN && isServer(m) && !strings.EqualFold(m.Tags["dc"], p.cfg.Datacenter)
}

// loadRemoteServers returns the saved list, which may be empty, or nil if there is none. It must be called before Serf's snapshot is
// created: the list counts only as long as the snapshot does, so not after that was deleted, or after this node has left.
func (p *Pool) loadRemoteServers() (servers []remoteServer) {
	if p.cfg.Kind == LAN || p.cfg.SnapshotPath == "" {
		return nil
	}
	path := remoteServersPath(p.cfg.SnapshotPath)
	if _, err := os.Lstat(p.cfg.SnapshotPath); errors.Is(err, fs.ErrNotExist) || p.hadLeft {
		_ = os.Remove(path) // usually there is no such file
		return nil
	}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	p.remote.saved = b
	if err := cmp.Or(err, json.Unmarshal(b, &servers)); err != nil {
		p.log.Warn("cannot read the saved servers of other datacenters, so those that are down may be unknown", "file", path, "error", err)
		return nil
	}
	return servers
}

// addFailed lists a server as failed, unless the pool has listed it before, would refuse it, or would have forgotten it by now.
func (p *Pool) addFailed(s remoteServer) {
	if now := time.Now(); s.FailedAt.IsZero() || s.FailedAt.After(now) {
		s.FailedAt = now
	}
	node := &memberlist.Node{Name: s.Name, Addr: s.Addr.Addr().AsSlice(), Port: s.Addr.Port(), Meta: encodeTags(s.Tags)}
	isOverdue := time.Since(s.FailedAt) > p.serfSettings.ReconnectTimeout
	if isOverdue || !p.isRemoteServer(Member{Tags: s.Tags}) || !p.link.permits(s.Addr.Addr()) || p.accepted.NotifyAlive(node) != nil {
		return
	}
	r := &p.remote
	r.adding.Lock()
	defer r.adding.Unlock()
	if len(p.MembersNamed(s.Name)) > 0 || !r.noteFirst(s) {
		return
	}
	// Serf lets only a live member fail. The rest of the agent must not see that join: see observeRemote.
	r.addingNow.Store(&s.Name)
	defer r.addingNow.Store(nil)
	p.serfEvents.NotifyJoin(node)
	p.serfEvents.NotifyLeave(node)
	p.awaitIndex()
}

// noteFirst records when s has failed. It returns false, and records nothing, if the pool has listed s before.
func (r *remoteServers) noteFirst(s remoteServer) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, wasListed := r.failedAt[s.Name]
	if !wasListed {
		r.failedAt[s.Name] = s.FailedAt
	}
	return !wasListed
}

// observeRemote records a member event of Serf. It returns false for the join that addFailed causes, which must be dropped.
func (p *Pool) observeRemote(e serf.MemberEvent) (isReal bool) {
	r := &p.remote
	for _, m := range e.Members { // Serf's own events have one member
		if name := r.addingNow.Load(); e.Type == serf.EventMemberJoin && name != nil && *name == m.Name {
			return false
		}
		if !p.isRemoteServer(m) {
			continue
		}
		r.mu.Lock()
		if e.Type != serf.EventMemberFailed {
			r.failedAt[m.Name] = time.Time{}
		} else if r.failedAt[m.Name].IsZero() {
			r.failedAt[m.Name] = time.Now()
		}
		r.mu.Unlock()
	}
	return true
}

// failedSince returns when a server of another datacenter has failed, which may be before the pool's start, or the zero time.
func (r *remoteServers) failedSince(name string) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failedAt[name]
}

// listRemoteServers returns the servers of other datacenters that have not left, sorted by name.
func (p *Pool) listRemoteServers() []remoteServer {
	servers := []remoteServer{}
	for _, m := range p.ServerMembers() {
		if p.isRemoteServer(m) && m.Status != serf.StatusLeft {
			servers = append(servers, remoteServer{m.Name, addrPort(&m), m.Tags, p.remote.failedSince(m.Name).UTC()})
		}
	}
	slices.SortFunc(servers, func(a, b remoteServer) int { return strings.Compare(a.Name, b.Name) })
	return servers
}

// saveRetry is the time until keepRemoteServers repeats a write that has failed.
const saveRetry = time.Minute

// keepRemoteServers saves the servers after each change, until the pool stops.
func (p *Pool) keepRemoteServers() {
	for {
		var retry <-chan time.Time
		if !p.saveRemoteServers() {
			retry = time.After(saveRetry)
		}
		select {
		case <-p.remote.changed:
		case <-retry:
		case <-p.stop:
			p.saveRemoteServers()
			return
		}
	}
}

// noteRemoteChange makes keepRemoteServers save the servers.
func (p *Pool) noteRemoteChange() {
	if p.cfg.Kind != LAN {
		sleep.Wake(p.remote.changed)
	}
}

// saveRemoteServers writes the file if its content has changed, and reports whether the file is up to date.
func (p *Pool) saveRemoteServers() bool {
	if p.cfg.Kind == LAN || p.cfg.SnapshotPath == "" {
		return true
	}
	r := &p.remote
	r.saving.Lock()
	defer r.saving.Unlock()
	servers := p.listRemoteServers()
	b, err := json.Marshal(servers)
	if needsNoFile := len(servers) == 0 && r.saved == nil; needsNoFile || bytes.Equal(b, r.saved) {
		return true
	}
	if err == nil {
		err = atomicfile.Write(remoteServersPath(p.cfg.SnapshotPath), b, 0o600)
	}
	if err != nil {
		p.warn("remote", "cannot save the servers of other datacenters, so a restart may forget those that are down; will retry", "error", err)
		return false
	}
	r.saved = b
	return true
}

// failedServersField extends Serf's part of a push/pull. Serf ignores fields that it does not know.
type failedServersField struct {
	FailedServers []byte // a list of remoteServer, in JSON
}

// withFailedServers adds the failed servers of other datacenters to state, which is Serf's part of a push/pull.
func (p *Pool) withFailedServers(state []byte) []byte {
	const emptyMap, fullMap = 0x80, 0x8f // the first byte of a small msgpack map counts its fields
	if p.cfg.Kind == LAN || len(state) < 2 || state[1] < emptyMap || state[1] >= fullMap {
		return state
	}
	failed := slices.DeleteFunc(p.listRemoteServers(), func(s remoteServer) bool { return s.FailedAt.IsZero() })
	b, err := json.Marshal(failed)
	if len(failed) == 0 || err != nil {
		return state
	}
	field := message(state[0], failedServersField{b})[2:]
	return slices.Concat([]byte{state[0], state[1] + 1}, state[2:], field)
}

// These limit what a pool reads from the list in one push/pull. Without a gossip key, anyone can send such a list.
const (
	maxFailedServers      = 1000
	maxFailedServersBytes = 1 << 20
)

// learnFailedServers is the other end of withFailedServers. A pool with a saved list learns nothing: the sender may have missed a forced
// leave.
func (p *Pool) learnFailedServers(state []byte) {
	var field failedServersField
	if !p.remote.isNew || len(state) == 0 || len(state) > maxFailedServersBytes || decode(state[1:], &field) != nil {
		return
	}
	list := json.NewDecoder(bytes.NewReader(field.FailedServers))
	if first, _ := list.Token(); first != json.Delim('[') {
		return
	}
	for range maxFailedServers {
		var s remoteServer
		if !list.More() || list.Decode(&s) != nil {
			return
		}
		p.addFailed(s)
	}
}
