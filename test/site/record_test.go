//go:build linux && site

package site

import (
	"slices"
	"sync"
	"time"
)

// subject is something that can fail: a kind of request, a program's list of instances, or a lock.
type subject string

const (
	webRequests subject = "requests through HAProxy"
	lookups     subject = "lookups through unbound"
	frontPage   subject = "front page through nginx"
	servicePage subject = "Services page through nginx"
	writes      subject = "writes through nginx"
	reads       subject = "reads through nginx"
	staleReads  subject = "stale reads through nginx"
	watches     subject = "blocking queries through nginx"
	discovery   subject = "service discovery of Prometheus"
	scrapes     subject = "scrapes of agents"
	scripts     subject = "calls with curl"
	alerts      subject = "alerts of Prometheus"

	haproxyStatus       subject = "status requests to HAProxy"
	prometheusStatus    subject = "status requests to Prometheus"
	haproxyInstances    subject = "instances in HAProxy"
	reachedInstances    subject = "instances reached through HAProxy"
	resolverInstances   subject = "instances in the answers of unbound"
	prometheusInstances subject = "instances in Prometheus"
	apiInstances        subject = "instances in the API"
	healthReport        subject = "lictor health"

	commandLock   subject = "holder of the lock command"
	commandWaiter subject = "waiter of the lock command"
	libraryLock   subject = "holder of the library's lock"
	libraryWaiter subject = "waiter for the library's lock"
	exclusion     subject = "mutual exclusion"
)

// period is a length of time. Its end is zero while it lasts.
type period struct{ begin, end time.Time }

func (p period) overlaps(other period) bool {
	endsBefore := func(a, b period) bool { return !a.end.IsZero() && a.end.Before(b.begin) }
	return !endsBefore(p, other) && !endsBefore(other, p)
}

// failure is something that a program has noticed.
type failure struct {
	subject subject
	via     *host // has the only agent that the program could call, or is nil
	period        // of the request
	err     error
}

// outage is a period in which the test has taken an agent or the quorum away.
type outage struct {
	host *host // nil for the quorum
	period
}

// record collects the failures and outages of the running step. It is safe for concurrent use.
type record struct {
	mu       sync.Mutex // guards the fields below
	failures []failure
	outages  []outage
}

// fail adds the failure of a request that has just ended.
func (r *record) fail(what subject, via *host, begin time.Time, err error) {
	r.add(failure{subject: what, via: via, period: period{begin, time.Now()}, err: err})
}

func (r *record) add(f failure) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failures = append(r.failures, f)
}

// failNow adds a failure that is an event.
func (r *record) failNow(what subject, via *host, err error) { r.fail(what, via, time.Now(), err) }

// beginOutage notes that the agent of h is about to stop or, if h is nil, that the quorum is about to be lost.
func (r *record) beginOutage(h *host) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.outages = append(r.outages, outage{h, period{begin: time.Now()}})
}

func (r *record) endOutage(h *host) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.outages[r.openOutageLocked(h)].end = time.Now()
}

func (r *record) inOutage(h *host) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.openOutageLocked(h) >= 0
}

func (r *record) openOutageLocked(h *host) int {
	return slices.IndexFunc(r.outages, func(o outage) bool { return o.host == h && o.end.IsZero() })
}

// take returns the record of a step, and begins that of the next. An outage that has not ended is in both.
func (r *record) take() ([]failure, []outage) {
	r.mu.Lock()
	defer r.mu.Unlock()
	failures, outages := r.failures, r.outages
	r.failures = nil
	r.outages = slices.DeleteFunc(slices.Clone(outages), func(o outage) bool { return !o.end.IsZero() })
	return failures, outages
}
