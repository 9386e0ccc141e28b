package orders

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
)

// This file searches the states of a scenario. It knows nothing about the rules.

// event changes a world. An event that is not possible leaves the world as it is.
type event struct {
	name  string
	apply func(*world)
}

// visit is a state, and the way by which the search has first reached it.
type visit struct {
	world
	from *visit
	by   *event

	next   []*visit // the states that follow without a disturbance; none for a final state
	canEnd bool     // such steps lead to a final state
}

// violation is a history that breaks a promise.
type violation struct {
	breach breach
	at     *visit
}

func (v *violation) String() string {
	var lines []string
	for at := v.at; at.from != nil; at = at.from {
		lines = append(lines, at.by.name+describeChange(&at.from.world, &at.world))
	}
	slices.Reverse(lines)
	return fmt.Sprintf("%s\n  %s\nIn the end:\n%s", v.breach, strings.Join(lines, "\n  "), &v.at.world)
}

// search is a breadth-first search: all states without a disturbance, then those with one, and so on.
type search struct {
	// A state is known by a hash of 64 bits. Among a million states, one run in 30 million has a collision.
	seed  maphash.Seed
	seen  map[uint64]*visit
	level []*visit // the states that need the present number of disturbances
}

// maxStates limits the memory of a search to about 1 GB.
const maxStates = 1_000_000

const tooManyStates breach = "the search has too many states"

// explore returns the number of states, and a violation with the fewest disturbances, or nil. Unless only is "", it ignores all other breaches.
func explore(sc scenario, without rules, bound int, only breach) (states int, _ *violation) {
	s := search{seed: maphash.MakeSeed(), seen: map[uint64]*visit{}}
	s.add(new(newWorld(sc, without)), nil, nil)
	progress := list(promptEvents(), progressIn(sc), patientIn(sc))
	counts := func(b breach) bool { return only == "" || b == only }
	for disturbances := 0; ; disturbances++ {
		for i := 0; i < len(s.level); i++ {
			at := s.level[i]
			for _, events := range progress {
				if at.next = s.expand(at, events); at.next != nil {
					break
				}
			}
			for b := range at.breaches(at.next == nil) {
				if counts(b) {
					return len(s.seen), &violation{b, at}
				}
			}
			if len(s.seen) > maxStates {
				return len(s.seen), &violation{tooManyStates, at}
			}
		}
		if at := s.findLoop(); at != nil && counts(goesInCircles) {
			return len(s.seen), &violation{goesInCircles, at}
		}
		if disturbances == bound {
			return len(s.seen), nil
		}
		lastLevel := s.level
		s.level = nil
		for _, at := range lastLevel {
			s.expand(at, sc.disturbances)
		}
	}
}

// expand returns the states that follow from by one of the events.
func (s *search) expand(from *visit, events []event) (next []*visit) {
	if from.isEndless() {
		return nil
	}
	w := new(from.world)
	for i := range events {
		if events[i].apply(w); *w == from.world {
			continue
		}
		if w.react(); *w != from.world {
			next = append(next, s.add(w, from, &events[i]))
			*w = from.world
		}
	}
	return next
}

func (s *search) add(w *world, from *visit, by *event) *visit {
	hash := maphash.Comparable(s.seed, *w)
	if s.seen[hash] == nil {
		s.seen[hash] = &visit{world: *w, from: from, by: by}
		s.level = append(s.level, s.seen[hash])
	}
	return s.seen[hash]
}

// findLoop returns a state of the present level from which no final state can be reached, or nil.
func (s *search) findLoop() *visit {
	canEnd := func(at *visit) bool { return at.canEnd }
	for hasChanged := true; hasChanged; {
		hasChanged = false
		for _, at := range slices.Backward(s.level) {
			if !at.canEnd && (at.next == nil || slices.ContainsFunc(at.next, canEnd)) {
				at.canEnd, hasChanged = true, true
			}
		}
	}
	for _, at := range s.level {
		if !at.canEnd {
			return at
		}
	}
	return nil
}
