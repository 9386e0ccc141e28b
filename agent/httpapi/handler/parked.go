package handler

import (
	"context"
	"fmt"
	"net/http"
	"runtime/debug"
	"time"

	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/reads"
	"lictor/rpc"
)

// This file parks a blocking query while the servers hold its call: see listener/parked.go. The call runs in a goroutine of its own, and
// the second pass of the handler writes its answer.

// parkedCall is the call of a parked request. It is the listener.Change for which the request waits.
type parkedCall struct {
	env         *Env
	read        reads.Read
	isShared    bool
	waitEnd     time.Time
	rightsStamp uint64 // of the first pass

	ctx    context.Context
	cancel context.CancelFunc
	done   chan struct{} // closed when the fields below are set

	answer   *reads.Answer
	isHeld   bool // the answer is large, and has reserved its memory
	err      error
	panicked string
}

// park parks a blocking query, and makes its call in the background. It returns false if the handler must make the call itself.
func (s *Servers) park(w http.ResponseWriter, r *Request, read reads.Read) bool {
	o := read.Req.Options()
	if o.MinQueryIndex == 0 || o.UseCache || !listener.WorthParking(r.Request) {
		return false
	}
	parked, ok := r.CanPark()
	if !ok || !parked.Hijack(w, time.Time{}, 0) { // without a deadline, because the call has one
		return false
	}
	s.JoinPacing(r, o)
	call := &parkedCall{
		env: r.env, read: read, isShared: s.worthSharing(r, read), waitEnd: time.Now().Add(o.MaxQueryTime), rightsStamp: r.rightsStamp,
		done: make(chan struct{}),
	}
	call.ctx, call.cancel = context.WithCancel(s.Stopping)
	r.Park(parked, call)
	return true
}

// Notify makes the call, and then calls wake.
func (c *parkedCall) Notify(wake func()) { go c.run(wake) }

func (c *parkedCall) run(wake func()) {
	defer close(c.done)
	defer wake()
	defer func() {
		if p := recover(); p != nil {
			c.panicked = fmt.Sprintf("%v\n%s", p, debug.Stack())
		}
	}()
	reads.WaitUntil(c.read.Req.Options(), c.waitEnd) // the pause of the pacing group counts as part of the wait time
	if c.isShared {
		c.answer, c.err = c.env.Servers.Sharer.Fetch(c.ctx, c.read)
	} else {
		c.answer, c.err = c.read.Fetch(c.ctx, c.read.Req)
	}
	if wasCancelled := c.err != nil && c.ctx.Err() != nil; wasCancelled || c.err == nil && !c.holdAnswer() {
		c.answer, c.err = nil, nil // the second pass reads again
	}
}

// holdAnswer reserves the memory of a large answer until Close, because thousands of requests may be waiting for their second pass. It
// returns false if there is no room.
func (c *parkedCall) holdAnswer() bool {
	size := c.answer.Size()
	if size < reads.LargeAnswer {
		return true
	}
	c.isHeld = c.answer.Hold(func(shared *rpc.Reservation) error {
		*shared = c.env.reservation(rpc.ForAnswer)
		return shared.Cover(int64(shared.Budget.ResponseShare(size)))
	}) == nil
	return c.isHeld
}

// Leave cancels the call if it is still running, and waits for its end.
func (c *parkedCall) Leave() (answerNow bool) {
	c.cancel()
	<-c.done
	return false
}

// Close releases the memory of the answer.
func (c *parkedCall) Close() error {
	if c.isHeld {
		c.answer.Release()
	}
	return nil
}

// resume returns the result of the call for which a request was parked. It returns neither an answer nor an error if the handler must
// make a call. It has then removed the time that has passed from the wait time of read.
func (r *Request) resume(read reads.Read) (*reads.Answer, error) {
	call, ok := r.Resumed.Change.(*parkedCall)
	if !ok {
		return nil, nil
	}
	r.Resumed.Change = nil // a handler that runs once more, with new rights or for lack of memory, must read again
	if call.panicked != "" {
		panic(call.panicked)
	}
	o := read.Req.Options()
	hasSameRights := !r.Resumed.AnswerNow && o.Token == call.read.Req.Options().Token
	switch {
	case hasSameRights && (call.answer != nil || call.err != nil):
		r.rightsStamp = call.rightsStamp
		return call.answer, call.err
	case hasSameRights && r.Resumed.DoNotPark: // the client's next request has ended the first pass
		reads.WaitUntil(o, call.waitEnd)
	default:
		o.MinQueryIndex, o.MaxQueryTime = 0, 0
	}
	return nil, nil
}
