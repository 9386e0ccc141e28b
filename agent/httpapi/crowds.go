package httpapi

import (
	"context"
	"sync"
	"time"

	"lictor/rpc/wire"
)

// If many callers wait for something that changes all the time, each asks again as soon as it has an answer, and gets the
// next one at once. However cheap an answer is, they take all processors, and writes wait for them. So a crowd is paced:
// those who ask again are held for a pause, and then go on together. They get the latest state then, and can share it.
// Callers that are waiting already hear of a change at once.

const (
	smallCrowd     = 32                     // up to so many callers of one path are never held
	pausePerCaller = 500 * time.Microsecond // several times the cost of a small answer
	maxPause       = time.Second
	// If answers are large or the machine is busy, a pause is longer: restFactor times as long as the last round of
	// answers took. Answers belong to one round unless there is a gap of roundGap between them.
	restFactor = 4
	roundGap   = 100 * time.Millisecond
)

// crowds counts the blocking queries for each path. The zero value is ready to use, and is safe for concurrent use.
type crowds struct {
	mu     sync.Mutex // guards byPath, and the fields of its values
	byPath map[string]*crowd
}

type crowd struct {
	callers int
	peak    int           // most callers at one time since the last pause
	pause   chan struct{} // closed at the end of the pause; nil if there is none
	// first and last are when the latest round of answers began and ended. A pause forgets them at its end.
	first, last time.Time
}

// place is that of one request in a crowd. The methods of a nil place do nothing.
type place struct {
	crowds *crowds
	path   string
	turn   <-chan struct{} // closed when the request may go on; nil if it is not held
}

// enter adds a caller to the crowd of a path. The caller must leave the place.
func (cs *crowds) enter(path string) *place {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	c := cs.byPath[path]
	if c == nil {
		if cs.byPath == nil {
			cs.byPath = map[string]*crowd{}
		}
		c = &crowd{}
		cs.byPath[path] = c
	}
	c.callers++
	c.peak = max(c.peak, c.callers)
	cs.pauseLocked(path, c)
	return &place{cs, path, c.pause}
}

// pauseLocked begins a pause if the crowd is large and has none. It forgets a small crowd whose callers have all left.
func (cs *crowds) pauseLocked(path string, c *crowd) {
	switch {
	case c.pause != nil:
	case c.peak > smallCrowd:
		c.pause = make(chan struct{})
		limit := time.Now().Add(maxPause)
		time.AfterFunc(min(time.Duration(c.peak)*pausePerCaller, maxPause), func() { cs.endPause(path, c, limit) })
	case c.callers == 0:
		delete(cs.byPath, path)
	}
}

// endPause ends the pause of a crowd. If the last round of answers was slow, it does so later, but not after limit.
func (cs *crowds) endPause(path string, c *crowd, limit time.Time) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	rested := c.first.Add(restFactor * c.last.Sub(c.first))
	if rest := min(time.Until(rested), time.Until(limit)); rest > 0 {
		time.AfterFunc(rest, func() { cs.endPause(path, c, limit) })
		return
	}
	close(c.pause)
	if *c = (crowd{callers: c.callers, peak: c.callers}); c.callers == 0 {
		delete(cs.byPath, path)
	}
}

// leave gives up the place.
func (p *place) leave() {
	if p == nil {
		return
	}
	p.crowds.mu.Lock()
	defer p.crowds.mu.Unlock()
	c, now := p.crowds.byPath[p.path], time.Now()
	if now.Sub(c.last) >= roundGap {
		c.first = now
	}
	c.last = now
	if c.callers--; c.callers == 0 {
		p.crowds.pauseLocked(p.path, c) // they may be back in a moment
	}
}

// crowded reports whether the request is one of many.
func (p *place) crowded() bool { return p != nil && p.turn != nil }

// awaitTurn returns when the request may go on, or when ctx ends.
func (p *place) awaitTurn(ctx context.Context) {
	if !p.crowded() {
		return
	}
	select {
	case <-p.turn:
	case <-ctx.Done():
	}
}

// takePlace sets r.place for a blocking query, unless a pause could outlast its wait.
func (a *API) takePlace(r *request, o *wire.QueryOptions) {
	if r.place == nil && o.MinQueryIndex > 0 && o.MaxQueryTime > maxPause {
		r.place = a.crowds.enter(r.URL.Path)
	}
}

// pace returns when it is the turn of a read. That time is part of its wait.
func (a *API) pace(r *request, o *wire.QueryOptions) {
	if a.takePlace(r, o); r.place.crowded() && o.MinQueryIndex > 0 {
		end := time.Now().Add(o.MaxQueryTime)
		r.place.awaitTurn(r.Context())
		waitUntil(o, end)
	}
}
