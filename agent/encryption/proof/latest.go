package proof

import (
	"sync"
	"time"
)

// Outcome is what a verification has found, without the results of each member.
type Outcome struct {
	Node    string // the agent that ran the verification
	At      time.Time
	Strict  bool
	Verdict []string
}

// Latest keeps the outcome of the last verification of each datacenter, in memory. The zero value is ready, and safe for
// concurrent use. A nil pointer keeps nothing.
type Latest struct{ byDatacenter sync.Map }

// Keep stores the outcome of a verification that has just ended.
func (l *Latest) Keep(datacenter string, r *Report) {
	if l != nil {
		l.byDatacenter.Store(datacenter, &Outcome{Node: r.Node, At: time.Now().UTC(), Strict: r.Strict, Verdict: r.Verdict})
	}
}

// Of returns the last outcome in a datacenter, or nil.
func (l *Latest) Of(datacenter string) *Outcome {
	if l == nil {
		return nil
	}
	stored, _ := l.byDatacenter.Load(datacenter)
	outcome, _ := stored.(*Outcome)
	return outcome
}
