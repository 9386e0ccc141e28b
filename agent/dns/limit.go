package dns

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"

	"lictor/rpc/wire/redact"
)

// Limits that are not settings.
const (
	maxQuery = 4096 // size of a question in bytes

	lookupTimeout = 4 * time.Second // for the answer of the servers
	ownersTimeout = 2 * time.Second // the same for a reverse lookup with recursors, which need the rest of the client's five seconds
	chaseTimeout  = time.Second     // for the addresses of SRV targets; an answer without them is still valid

	idleTimeout  = 8 * time.Second // until the next question has arrived completely
	writeTimeout = 4 * time.Second // until the client has accepted an answer

	// An attacker who forges the address of a victim can make this server send the victim answers that are larger than
	// the questions (an amplification attack). A network may receive freeFactor times the bytes that it sent. The bytes
	// beyond that are the excess. One network may receive excessRate bytes of excess a second, and all networks
	// together allExcessRate.
	freeFactor     = 3
	excessRate     = 64 << 10
	excessBurst    = 256 << 10
	allExcessRate  = 1 << 20
	allExcessBurst = 4 << 20

	bucketCount = 1 << 14
	logEvery    = 10 * time.Second
)

// buckets is a table of token buckets for addresses. Its size is fixed, so two addresses may share a bucket. A client
// with very many addresses can slow down other clients, but cannot fill memory. The hash seed is random, so an attacker
// cannot pick an address that shares a victim's bucket.
type buckets struct {
	rate, burst float64
	seed        maphash.Seed
	start       time.Time
	table       func() *[bucketCount]bucket // allocates on first use, because most agents get no queries from public addresses
}

type bucket struct {
	mu      sync.Mutex    // guards the fields below
	updated time.Duration // since start
	used    float64       // tokens taken from the bucket, so that the zero value is a full bucket
}

func newBuckets(rate, burst float64) *buckets {
	table := sync.OnceValue(func() *[bucketCount]bucket { return new([bucketCount]bucket) })
	return &buckets{rate: rate, burst: burst, seed: maphash.MakeSeed(), start: time.Now(), table: table}
}

// takeTokens removes n tokens from the bucket of addr. If there are fewer, it removes
// none and returns false.
func (b *buckets) takeTokens(addr netip.Addr, n float64) bool {
	now := time.Since(b.start)
	bucket := &b.table()[maphash.Comparable(b.seed, addr)%bucketCount]
	bucket.mu.Lock()
	defer bucket.mu.Unlock()
	if d := now - bucket.updated; d > 0 {
		bucket.used, bucket.updated = max(0, bucket.used-b.rate*d.Seconds()), now
	}
	if bucket.used+n > b.burst {
		return false
	}
	bucket.used += n
	return true
}

// limits enforces the budgets against amplification.
type limits struct {
	excess    *buckets      // excess bytes of answers, by network: see freeFactor
	allExcess *rate.Limiter // excess bytes of all networks together
}

func newLimits() *limits {
	return &limits{excess: newBuckets(excessRate, excessBurst), allExcess: rate.NewLimiter(allExcessRate, allExcessBurst)}
}

// allowExcess counts the excess bytes of an answer to an address that may be forged, and reports whether the answer may be sent.
func (l *limits) allowExcess(addr netip.Addr, excess int) bool {
	return l.excess.takeTokens(victimNetwork(addr), float64(excess)) && l.allExcess.AllowN(time.Now(), excess)
}

// victimNetwork returns the network whose addresses share a budget for answers: the /24 of an IPv4 address, or the /56
// of an IPv6 address. The budget is shared because traffic to all addresses of a network loads the same link.
func victimNetwork(addr netip.Addr) netip.Addr {
	bits := 56
	if addr.Is4() {
		bits = 24
	}
	return netip.PrefixFrom(addr.WithZone(""), bits).Masked().Addr()
}

// limitedLog rate-limits the warnings that clients can cause. It logs each message at most once in logEvery, with the
// number of suppressed repeats. Messages must be constants.
type limitedLog struct {
	hclog.Logger

	mu   sync.Mutex // guards last
	last map[string]logged
}

type logged struct {
	at      time.Time
	omitted int
}

func newLimitedLog(log hclog.Logger) *limitedLog {
	return &limitedLog{Logger: log, last: map[string]logged{}}
}

// warnLimited logs a warning, unless the same message was logged a short time ago.
func (l *limitedLog) warnLimited(msg string, args ...any) {
	l.mu.Lock()
	last := l.last[msg]
	if time.Since(last.at) < logEvery {
		l.last[msg] = logged{last.at, last.omitted + 1}
		l.mu.Unlock()
		return
	}
	l.last[msg] = logged{at: time.Now()}
	l.mu.Unlock()
	for i, arg := range args { // a name may have the ID of a prepared query, which is a secret
		switch arg := arg.(type) {
		case string:
			args[i] = redact.Text(arg)
		case error:
			args[i] = redact.Text(arg.Error())
		}
	}
	if last.omitted > 0 {
		args = append(args, "more_like_this", last.omitted)
	}
	l.Warn(msg, args...)
}
