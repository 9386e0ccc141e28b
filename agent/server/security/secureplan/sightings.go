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
	"lictor/atomicfile"
)

// A server that starts knows only members that answer it. If all servers of another datacenter are off at that time, gossip
// does not know it any more. A change of the gossip key or of the CA must still wait for it, or its servers could never come
// back. So each server notes on its disk which datacenters it has seen, and they count for as long as gossip keeps servers
// that have failed.

// sightings knows which other datacenters there are. It is safe for concurrent use.
type sightings struct {
	local  string        // this datacenter
	path   string        // of the file; "" remembers nothing
	forget time.Duration // how long gossip keeps servers that have failed

	mu    sync.Mutex // guards the fields below
	wan   sighted    // the WAN pool, whose datacenters have the same gossip keys
	areas sighted    // network areas

	saved []byte // what save has written last
}

// sighted says when datacenters had a live server for the last time, by name.
type sighted struct {
	present map[string]time.Time // gossip knows them, and they have not left
	before  map[string]time.Time // gossip has not known them since this server started
}

// all returns everything that is known.
func (s *sighted) all() map[string]time.Time {
	all := map[string]time.Time{}
	maps.Copy(all, s.before)
	maps.Copy(all, s.present)
	return all
}

// seenFile is the content of the file.
type seenFile struct{ WAN, Areas map[string]time.Time }

// open reads the file. If it returns an error, nothing is remembered from before. hasWAN is false if federation is off: others
// share no gossip key with this datacenter then.
func (s *sightings) open(hasWAN bool) error {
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
	s.wan, s.areas = sighted{before: f.WAN}, sighted{before: f.Areas}
	return err
}

// look returns the names of the other datacenters, sorted. pools returns the members of the WAN pool and of network areas. An
// operator excepts datacenters that are gone for good: they count only if gossip knows them.
func (s *sightings) look(pools func() (wan, areas []serf.Member), excepted func(dc string) bool, now time.Time) (inWAN, all []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wan, areas := pools() // an older list must not come later
	s.lookLocked(&s.wan, wan, now)
	s.lookLocked(&s.areas, areas, now)
	for _, before := range []map[string]time.Time{s.wan.before, s.areas.before} {
		maps.DeleteFunc(before, func(dc string, last time.Time) bool { return now.Sub(last) > s.forget || excepted(dc) })
	}
	known := s.wan.all()
	inWAN = slices.Sorted(maps.Keys(known))
	maps.Copy(known, s.areas.all())
	return inWAN, slices.Sorted(maps.Keys(known))
}

func (s *sightings) lookLocked(in *sighted, list []serf.Member, now time.Time) {
	present := map[string]time.Time{}
	for _, m := range members.Servers(list) {
		dc := m.Datacenter
		if dc == s.local {
			continue
		}
		last, known := in.present[dc]
		if m.Alive() || !known {
			last = now
		}
		if m.Status != serf.StatusLeft && last.After(present[dc]) {
			present[dc] = last
		}
		delete(in.before, dc)
	}
	in.present = present
}

// lastSeen returns when another datacenter had a live server for the last time.
func (s *sightings) lastSeen(dc string) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.MaxFunc([]time.Time{s.wan.all()[dc], s.areas.all()[dc]}, time.Time.Compare)
}

// save writes the file if it would say anything new. Its times are full hours, so that it is rarely written. Only one goroutine
// may call save.
func (s *sightings) save() error {
	hours := func(known *sighted) map[string]time.Time {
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
