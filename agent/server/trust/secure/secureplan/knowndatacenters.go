package secureplan

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/internal/atomicfile"
)

// After a restart, a server's gossip knows only the members that answer. If all servers of another datacenter are down then, gossip
// does not know that datacenter. A change of the gossip key or of the CA must still wait for the datacenter, or its servers could never
// come back. So each server saves the datacenters that it has seen to a file. It remembers them for as long as gossip would keep a
// failed server.

// knownDatacenters tracks which other datacenters exist. It is safe for concurrent use.
type knownDatacenters struct {
	local       string        // this datacenter
	path        string        // path of the file; if it is "", nothing is saved
	forgetAfter time.Duration // how long gossip keeps servers that have failed

	mu    sync.Mutex // guards the fields below
	wan   lastAlive  // the WAN pool, whose datacenters have the same gossip keys
	areas lastAlive  // network areas

	saved []byte // what save has written last
}

// lastAlive records when each datacenter last had a live server, by name.
type lastAlive struct {
	inGossip map[string]time.Time // datacenters that gossip knows, and that have not left
	fromFile map[string]time.Time // datacenters from the file, which gossip has not known since this server started
}

// all returns the entries of both maps.
func (s *lastAlive) all() map[string]time.Time {
	all := map[string]time.Time{}
	maps.Copy(all, s.fromFile)
	maps.Copy(all, s.inGossip)
	return all
}

// seenFile is the content of the file.
type seenFile struct{ WAN, Areas map[string]time.Time }

// open reads the file. After an error, no datacenter is remembered. hasWAN is false if federation is off: no other datacenter
// shares the gossip key then.
func (s *knownDatacenters) open(hasWAN bool) error {
	var f seenFile
	b, err := os.ReadFile(s.path)
	switch {
	case s.path == "" || errors.Is(err, fs.ErrNotExist):
		err = nil
	case err == nil:
		err = json.Unmarshal(b, &f)
	}
	if err != nil {
		f = seenFile{}
		err = fmt.Errorf("%s: %w", s.path, err)
	}
	if !hasWAN {
		f.WAN = nil
	}
	s.wan, s.areas = lastAlive{fromFile: f.WAN}, lastAlive{fromFile: f.Areas}
	return err
}

// refresh updates the known datacenters from gossip, and returns their names, sorted. pools returns the members of the WAN pool and of
// the network areas. excepted reports whether the operator has named a datacenter in -except, because it is gone for good. Such a
// datacenter is listed only while gossip knows it.
func (s *knownDatacenters) refresh(
	pools func() (wan, areas []serf.Member), excepted func(dc string) bool, now time.Time,
) (inWAN, all []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wan, areas := pools() // under the lock, so that an older list cannot overwrite a newer list
	s.refreshLocked(&s.wan, wan, now)
	s.refreshLocked(&s.areas, areas, now)
	for _, fromFile := range []map[string]time.Time{s.wan.fromFile, s.areas.fromFile} {
		maps.DeleteFunc(fromFile, func(dc string, last time.Time) bool { return now.Sub(last) > s.forgetAfter || excepted(dc) })
	}
	known := s.wan.all()
	inWAN = slices.Sorted(maps.Keys(known))
	maps.Copy(known, s.areas.all())
	return inWAN, slices.Sorted(maps.Keys(known))
}

// refreshLocked replaces times.inGossip with the other datacenters that have servers among poolMembers. The time of a datacenter
// advances while one of its servers is alive. The caller holds s.mu.
func (s *knownDatacenters) refreshLocked(times *lastAlive, poolMembers []serf.Member, now time.Time) {
	inGossip := map[string]time.Time{}
	for _, m := range members.Servers(poolMembers) {
		dc := m.Datacenter
		if dc == s.local {
			continue
		}
		last, known := times.inGossip[dc]
		if m.Alive() || !known {
			last = now
		}
		if m.Status != serf.StatusLeft && last.After(inGossip[dc]) {
			inGossip[dc] = last
		}
		delete(times.fromFile, dc)
	}
	times.inGossip = inGossip
}

// lastSeen returns when another datacenter had a live server for the last time.
func (s *knownDatacenters) lastSeen(dc string) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.MaxFunc([]time.Time{s.wan.all()[dc], s.areas.all()[dc]}, time.Time.Compare)
}

// save writes the file if its content has changed. The times are truncated to hours, so that writes are rare. Only one
// goroutine may call save.
func (s *knownDatacenters) save() error {
	hours := func(known *lastAlive) map[string]time.Time {
		list := known.all()
		for dc, last := range list {
			list[dc] = last.UTC().Truncate(time.Hour)
		}
		return list
	}
	s.mu.Lock()
	f := seenFile{WAN: hours(&s.wan), Areas: hours(&s.areas)}
	s.mu.Unlock()
	b, err := json.Marshal(f)
	if err != nil || s.path == "" || bytes.Equal(b, s.saved) {
		return err
	}
	if err := atomicfile.Write(s.path, b, 0o600); err != nil {
		return err
	}
	s.saved = b
	return nil
}
