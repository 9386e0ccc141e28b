package health

import (
	"maps"
	"math"
	"slices"
	"sync"
	"time"
)

const (
	// Round is how often an agent examines itself.
	Round = 2 * time.Second
	// settleTime is how long a state must last to be a symptom. An agent that starts, or whose server restarts, stays below it.
	settleTime = 5 * time.Second
	// eventTime is how long a refused request counts as a symptom.
	eventTime = 15 * time.Second
)

// Symptoms collects the symptoms of an agent. The zero value is ready to use, from any goroutine.
type Symptoms struct {
	mu      sync.Mutex
	present map[Symptom]sighting
}

// sighting is an observation that counts from one time until another. If until is zero, it counts until it is cleared.
type sighting struct {
	Observation
	from, until time.Time
}

func (s sighting) isOver(now time.Time) bool { return !s.until.IsZero() && now.After(s.until) }

// Set records a state, which lasts until Set is called with a nil error. since is ignored if the state is known already.
func (s *Symptoms) Set(symptom Symptom, since time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		delete(s.present, symptom)
		return
	}
	s.putLocked(sighting{Observation: Observation{symptom, since, err}, from: since.Add(settleTime)})
}

// Occurred records an event, such as a refused request. err may be nil.
func (s *Symptoms) Occurred(symptom Symptom, now time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.putLocked(sighting{Observation: Observation{symptom, now, err}, from: now, until: now.Add(eventTime)})
}

func (s *Symptoms) putLocked(next sighting) {
	if old, known := s.present[next.Symptom]; known && !old.isOver(next.Since) {
		next.Since, next.from = old.Since, old.from
	}
	if s.present == nil {
		s.present = map[Symptom]sighting{}
	}
	s.present[next.Symptom] = next
}

// At returns the symptoms that count at a time, sorted.
func (s *Symptoms) At(now time.Time) (list []Observation) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, symptom := range slices.Sorted(maps.Keys(s.present)) {
		if seen := s.present[symptom]; !now.Before(seen.from) && !seen.isOver(now) {
			list = append(list, seen.Observation)
		}
	}
	return list
}

const (
	// enoughAnnouncers is one more than a list shows, so that the list can say that there are more.
	enoughAnnouncers = maxPerKind + 1
	// chanceGrowth is the factor by which the chance to announce grows in each Round.
	chanceGrowth = 3
)

// Announcement decides which symptoms a client agent has in its gossip tag. The zero value is ready to use, by one goroutine.
//
// Gossip carries only a few tag updates a second, and all agents may get a symptom at once. So an agent stays quiet while enough others
// announce its symptom. It also gives them the time to do so: its chance to announce begins low in a large pool, and grows in each
// round. A single agent among 5,000 announces within 12 seconds.
type Announcement struct {
	announced []Symptom
	waited    map[Symptom]int // rounds
}

// Next returns the symptoms to announce in this round. announcers has the agents that announce anything. random is in [0, 1).
func (a *Announcement) Next(own []Observation, announcers []Agent, poolSize int, random float64) []Symptom {
	next := Announcement{waited: map[Symptom]int{}}
	for _, o := range own {
		chance := enoughAnnouncers * math.Pow(chanceGrowth, float64(a.waited[o.Symptom])) / float64(poolSize)
		switch isNeeded := countWith(announcers, o.Symptom) < enoughAnnouncers; {
		case !o.Symptom.isAnnounced():
		case slices.Contains(a.announced, o.Symptom), isNeeded && random < chance:
			next.announced = append(next.announced, o.Symptom)
		case isNeeded:
			next.waited[o.Symptom] = a.waited[o.Symptom] + 1
		}
	}
	*a = next
	return a.announced
}

func countWith(agents []Agent, symptom Symptom) (n int) {
	for _, a := range agents {
		if slices.ContainsFunc(a.Symptoms, func(o Observation) bool { return o.Symptom == symptom }) {
			n++
		}
	}
	return n
}
