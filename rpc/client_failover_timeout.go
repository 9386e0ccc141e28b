package rpc

import (
	"slices"
	"sync"
	"time"
)

// This file decides how long a write that was sent may wait on a silent connection (see client_failover.go). A short timeout would
// fail writes on a lossy network, and a long one would keep callers waiting for a dead server. So the timeout follows the delays of
// recent pings.

const (
	// minAbandonTimeout applies while all pings are answered in time.
	minAbandonTimeout = 2250 * time.Millisecond
	// maxAbandonTimeout is the time within which TCP sends a packet seven times.
	maxAbandonTimeout = 15 * time.Second
	// Each late ping extends the timeout by timeoutPerDelay times its delay. The extension expires after delayRetention.
	timeoutPerDelay = 3
	delayRetention  = time.Minute
	// latePing is how much slower than the fastest ping a ping must be to count as late. TCP resends a lost packet after 200 ms.
	latePing = 150 * time.Millisecond
)

// adaptiveTimeout says how long a ping may go unanswered, while another connection works, before the router abandons the
// writes on the silent connection. The timeout grows if many pings are late: the network then loses packets or the servers are
// busy, and long silences are normal. The zero value is ready to use.
type adaptiveTimeout struct {
	mu     sync.Mutex // guards delays
	delays []pingDelay
}

// pingDelay is a ping that was answered late.
type pingDelay struct {
	answeredAt time.Time
	lateBy     time.Duration
}

// notePing records a ping. rtt is its round trip time, and minRTT the shortest round trip time of its connection. Only a
// late ping extends the timeout. A ping that took minAbandonTimeout or longer shows an outage, and is ignored.
func (p *adaptiveTimeout) notePing(rtt, minRTT time.Duration) {
	delay := rtt - minRTT
	wasOutage := rtt >= minAbandonTimeout
	if delay <= latePing || wasOutage {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expireLocked()
	p.delays = append(p.delays, pingDelay{answeredAt: time.Now(), lateBy: delay})
}

// limit returns the current timeout.
func (p *adaptiveTimeout) limit() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.expireLocked()
	limit := minAbandonTimeout
	for _, d := range p.delays {
		limit += timeoutPerDelay * d.lateBy
	}
	return min(limit, maxAbandonTimeout)
}

func (p *adaptiveTimeout) expireLocked() {
	p.delays = slices.DeleteFunc(p.delays, func(d pingDelay) bool { return time.Since(d.answeredAt) >= delayRetention })
}
