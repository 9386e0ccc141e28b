package call

import (
	"fmt"
	"math"
	"net/netip"

	"github.com/hashicorp/go-metrics"
	"golang.org/x/time/rate"

	"lictor/rpc/wire"
)

// RequestLimits is limits.request_limits: how many requests per second this server answers.
type RequestLimits struct {
	ReadRate, WriteRate float64 // 0 or less means no limit
	// Enforce means that requests above a rate are refused. Otherwise they are only counted and logged.
	Enforce bool
}

// requestLimiter applies RequestLimits.
type requestLimiter struct {
	limits RequestLimits
	rates  [wire.Uncounted]*rate.Limiter // indexed by wire.Reads and wire.Writes, which precede wire.Uncounted; nil means no limit
}

// burstSeconds is the size of the burst that a limiter permits, in seconds of its rate.
const burstSeconds = 10

// SetLimits replaces the limits for requests.
func (ms *Methods) SetLimits(l RequestLimits) {
	if old := ms.limiter.Load(); old != nil && old.limits == l {
		return // new limiters would permit a new burst
	}
	var next *requestLimiter
	for requestKind, perSecond := range [...]float64{wire.Reads: l.ReadRate, wire.Writes: l.WriteRate} {
		if perSecond <= 0 {
			continue
		}
		if next == nil {
			next = &requestLimiter{limits: l}
		}
		burst := min(max(burstSeconds*perSecond, 1), math.MaxInt32)
		next.rates[requestKind] = rate.NewLimiter(rate.Limit(perSecond), int(burst))
	}
	ms.limiter.Store(next)
}

// Admit returns an error if a request exceeds the limits and must not be answered. sender is the address
// of the agent that sent it, or the zero Addr for a request from within this process.
func (ms *Methods) Admit(method string, sender netip.Addr) error {
	l := ms.limiter.Load()
	if l == nil {
		return nil
	}
	m := wire.Methods[method]
	if m.Counted == wire.Uncounted || l.rates[m.Counted] == nil || l.rates[m.Counted].Allow() {
		return nil
	}
	ms.reportExceeded(l, method, sender)
	if !l.limits.Enforce {
		return nil
	}
	if ms.cfg.OnRequestLimit != nil {
		ms.cfg.OnRequestLimit(method)
	}
	kind, noun := wire.ErrBusy, "reads"
	if m.Counted == wire.Writes {
		noun = "writes"
		if ms.cfg.Consensus.IsLeader() {
			kind = wire.ErrLeaderBusy
		}
	}
	return fmt.Errorf("%w: this server answers %g %s per second (limits.request_limits)", kind, l.rates[m.Counted].Limit(), noun)
}

// reportExceeded counts and logs a request that exceeds the limits. The log line and the metrics have Consul's wording,
// because operators search for it.
func (ms *Methods) reportExceeded(l *requestLimiter, method string, sender netip.Addr) {
	limit, mode, source := "global/read", "permissive", "this agent"
	if wire.Methods[method].Counted == wire.Writes {
		limit = "global/write"
	}
	if l.limits.Enforce {
		mode = "enforcing"
	}
	if sender.IsValid() {
		source = sender.String()
	}
	labels := []metrics.Label{{Name: "limit_type", Value: limit}, {Name: "op", Value: method}, {Name: "mode", Value: mode}}
	metrics.IncrCounterWithLabels([]string{"rpc", "rate_limit", "exceeded"}, 1, labels)
	if !ms.logLimit.Allow(limit, source) {
		metrics.IncrCounter([]string{"rpc", "rate_limit", "log_dropped"}, 1)
		return
	}
	ms.cfg.Log.Warn("RPC exceeded allowed rate limit",
		"rpc", method, "source_addr", source, "limit_type", limit, "limit_enforced", l.limits.Enforce,
		"fix", "find out which programs there send so many requests, or raise limits.request_limits")
}
