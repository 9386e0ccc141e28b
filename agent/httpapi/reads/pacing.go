package reads

import (
	"context"
	"sync"
	"time"
)

// This file paces blocking queries. If many callers watch something that changes all the time, each caller sends its next query as
// soon as it has an answer, and that query returns at once. However cheap an answer is, these queries take all processors and
// delay writes.
//
// So the queries for one path form a group. If the group is large, new queries wait for the end of a pause, and then continue together.
// They get the latest state, and can share one answer. Queries that are already waiting for a change are answered at once.

const (
	SmallGroup     = 32                     // a group of up to this many callers is never paused
	PausePerCaller = 500 * time.Microsecond // several times the cost of a small answer
	MaxPause       = time.Second
	// A round is a series of answers to one group, with less than roundGap between them. If answers are large or the machine is busy,
	// rounds are slow, and the pause is extended. With a restFactor of 4, a round of 50 ms extends it until 200 ms after the round began.
	restFactor = 4
	roundGap   = 100 * time.Millisecond
)

// Pacer has the group of blocking queries for each path. The zero value is ready to use, and is safe for concurrent use.
type Pacer struct {
	// AfterFunc starts the timer of a pause. If it is nil, time.AfterFunc does. Tests set it to choose when a pause ends.
	AfterFunc func(time.Duration, func())

	mu     sync.Mutex // guards byPath, and the fields of its values
	byPath map[string]*queryGroup
}

// queryGroup counts the blocking queries for one path.
type queryGroup struct {
	callers int
	peak    int           // most callers at one time since the last pause
	pause   chan struct{} // closed at the end of the pause; nil if there is none
	// roundStart and roundEnd are when the latest round of answers began and ended. The end of a pause resets them.
	roundStart, roundEnd time.Time
}

// PacingSlot is the membership of one request in a group. The methods of a nil slot do nothing.
type PacingSlot struct {
	pacer   *Pacer
	path    string
	resumed <-chan struct{} // closed when the request may go on; nil if the group was not paused
}

// Enter adds a caller to the group of a path. The caller must call Leave on the result.
func (pc *Pacer) Enter(path string) *PacingSlot {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	group := pc.byPath[path]
	if group == nil {
		if pc.byPath == nil {
			pc.byPath = map[string]*queryGroup{}
		}
		group = &queryGroup{}
		pc.byPath[path] = group
	}
	group.callers++
	group.peak = max(group.peak, group.callers)
	pc.pauseOrRemoveLocked(path, group)
	return &PacingSlot{pc, path, group.pause}
}

// Callers returns the size of the group of a path, and whether the Pacer has such a group.
func (pc *Pacer) Callers(path string) (n int, ok bool) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	if group := pc.byPath[path]; group != nil {
		return group.callers, true
	}
	return 0, false
}

func (pc *Pacer) afterFunc(d time.Duration, f func()) {
	if pc.AfterFunc != nil {
		pc.AfterFunc(d, f)
		return
	}
	time.AfterFunc(d, f)
}

// pauseOrRemoveLocked begins a pause if the group is large and is not paused. It removes a small group whose callers have all left.
func (pc *Pacer) pauseOrRemoveLocked(path string, group *queryGroup) {
	switch {
	case group.pause != nil: // the group is paused already
	case group.peak > SmallGroup:
		group.pause = make(chan struct{})
		latestEnd := time.Now().Add(MaxPause)
		pc.afterFunc(min(time.Duration(group.peak)*PausePerCaller, MaxPause), func() { pc.endPause(path, group, latestEnd) })
	case group.callers == 0:
		delete(pc.byPath, path)
	}
}

// endPause ends the pause of a group. If the last round of answers was slow, it postpones the end, but not beyond latestEnd.
func (pc *Pacer) endPause(path string, group *queryGroup, latestEnd time.Time) {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	earliestEnd := group.roundStart.Add(restFactor * group.roundEnd.Sub(group.roundStart))
	if rest := min(time.Until(earliestEnd), time.Until(latestEnd)); rest > 0 {
		pc.afterFunc(rest, func() { pc.endPause(path, group, latestEnd) })
		return
	}
	close(group.pause)
	*group = queryGroup{callers: group.callers, peak: group.callers}
	if group.callers == 0 {
		delete(pc.byPath, path)
	}
}

// Leave removes the request from its group, and counts it as an answer of the current round.
func (p *PacingSlot) Leave() {
	if p == nil {
		return
	}
	p.pacer.mu.Lock()
	defer p.pacer.mu.Unlock()
	group, now := p.pacer.byPath[p.path], time.Now()
	if now.Sub(group.roundEnd) >= roundGap {
		group.roundStart = now
	}
	group.roundEnd = now
	group.callers--
	if group.callers == 0 {
		p.pacer.pauseOrRemoveLocked(p.path, group) // a large group stays for one more pause, because its callers may be back in a moment
	}
}

// IsPaced reports whether the request arrived during a pause of its group.
func (p *PacingSlot) IsPaced() bool { return p != nil && p.resumed != nil }

// AwaitResume returns when the request may go on, or when ctx ends.
func (p *PacingSlot) AwaitResume(ctx context.Context) {
	if !p.IsPaced() {
		return
	}
	select {
	case <-p.resumed:
	case <-ctx.Done():
	}
}
