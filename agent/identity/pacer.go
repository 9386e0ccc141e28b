package identity

import "time"

// minPause and maxPause limit the time between two attempts that a pacer allows.
const minPause, maxPause = 10 * time.Second, 5 * time.Minute

// pacer is an exponential backoff with jitter, for work that other machines can trigger. Each pause is about twice as long as the
// previous one. The backoff is reset after maxPause without a request.
type pacer struct {
	next  time.Time
	pause time.Duration
}

// allow reports whether it is time for another attempt. The caller must then make it.
func (p *pacer) allow(now time.Time) bool {
	if now.Before(p.next) {
		return false
	}
	if p.pause == 0 || now.Sub(p.next) > maxPause {
		p.pause = minPause
	}
	p.next = now.Add(jitter(p.pause))
	p.pause = min(2*p.pause, maxPause)
	return true
}
