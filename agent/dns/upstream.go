package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
)

// resolver is a recursor, with the state of its recent answers.
type resolver struct {
	addr netip.AddrPort
	send func(ctx context.Context, timeout time.Duration, m *dns.Msg, network string, to netip.AddrPort) (*dns.Msg, error)

	silentSince  atomic.Int64 // when the first question after the last answer was sent, in Unix nanoseconds; 0 if there is none
	demotedUntil atomic.Int64 // until then the recursor is asked last, in Unix nanoseconds; 0 while it answers
	unanswered   atomic.Int64 // questions without an answer since silentSince
}

// A recursor that did not answer demoteAfter questions in a row is asked after all others
// for demoteFor. One unanswered question is not enough, because a single name may be
// slow.
const (
	demoteAfter = 3
	demoteFor   = 10 * time.Second
)

// orderedRecursors returns the recursors in the order in which to ask them. Demoted recursors come last. Once in demoteFor, one
// question tries a demoted recursor in its usual position, to find out whether it has recovered.
func (g *generation) orderedRecursors() []*resolver {
	order := slices.Clone(g.recursors)
	if g.RandomRecursor {
		rand.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	}
	now := time.Now()
	var demoted []*resolver
	order = slices.DeleteFunc(order, func(r *resolver) bool {
		until := r.demotedUntil.Load()
		if until == 0 {
			return false
		}
		// After the demotion has expired, the first question renews it for all others, and alone tries the recursor in its usual position.
		if now.UnixNano() >= until && r.demotedUntil.CompareAndSwap(until, now.Add(demoteFor).UnixNano()) {
			return false
		}
		demoted = append(demoted, r)
		return true
	})
	return append(order, demoted...)
}

// allQuestions is the address under which the sockets to recursors are counted. At the limit, the address with the most idle connections
// loses its oldest one. So with one address for all, the oldest question yields first, whichever client has asked it.
var allQuestions = netip.IPv4Unspecified()

// askRecursors sends m to the recursors, one after the other, until one of them answers. The
// answer is shared and must not be changed. It returns errWouldBlock if q may not wait, and an error of limit.Connections if the
// question got no slot or lost it.
func (s *Server) askRecursors(ctx context.Context, q *query, m *dns.Msg, network string) (*dns.Msg, error) {
	if err := q.waitFor(destination{kind: toRecursors}); err != nil {
		return nil, err
	}
	// Resolvers may change the case of letters in a name. A question that returns through
	// them is still the same question.
	canonical := *m
	canonical.Question = slices.Clone(m.Question)
	canonical.Question[0].Name = lower(canonical.Question[0].Name)
	packed, err := canonical.Pack()
	if err != nil {
		return nil, fmt.Errorf("dns: forward a question: %w", err)
	}
	k := network + string(packed[2:]) // the key of the question, without the message ID
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		k += "brief" // a query without a deadline must not share a call that gives up early
	}
	return s.recursions.Do(ctx, k, func() (*dns.Msg, error) {
		// The question has one socket at a time, and keeps its slot from one recursor to the next. The slot stays idle, so that a new
		// connection or question can take it.
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		socketClosed := make(chan struct{})
		slot, err := s.cfg.Conns.Admit(allQuestions, func() {
			cancel(s.cfg.Conns.ErrFull())
			<-socketClosed // a moment, as in net.Conn.Close; otherwise a flood would open files faster than they are closed
		})
		if err != nil {
			s.cfg.Limits.Failed(err)
			return nil, err
		}
		defer slot.Release()
		defer close(socketClosed)
		var errs []error
		for _, r := range q.settings.orderedRecursors() {
			answer, err := r.exchange(ctx, q.settings.RecursorTimeout, m, network)
			if err == nil {
				return answer, nil
			}
			if ctx.Err() != nil {
				return nil, fmt.Errorf("stopped waiting for the recursor %s: %w", r.addr, context.Cause(ctx))
			}
			errs = append(errs, fmt.Errorf("%s: %w", r.addr, err))
		}
		return nil, fmt.Errorf("no recursor gave an answer: %w", errors.Join(errs...))
	})
}

// exchange sends a question to one recursor, and demotes the recursor if it has stopped answering. It returns an error unless the
// answer matches the question, and has the code NOERROR or NXDOMAIN.
func (r *resolver) exchange(ctx context.Context, timeout time.Duration, m *dns.Msg, network string) (*dns.Msg, error) {
	begun := time.Now()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// Use a new message ID. The client knows the ID of its own question, and could forge an answer with it.
	question := new(*m)
	question.Id = dns.Id()
	r.silentSince.CompareAndSwap(0, begun.UnixNano())
	answer, err := r.send(ctx, timeout, question, network, r.addr)
	now := time.Now()
	// A failure counts against the recursor only if the question had time to be answered, and no other answer came meanwhile.
	// ctx may end before timeout: a lookup of SRV targets gives up after chaseTimeout.
	if ctx.Err() == context.Canceled {
		// A question that yields says nothing about the recursor, but under load all may yield before they time out. So it counts if
		// the recursor has been silent for a whole timeout.
		begun = now.Add(-timeout)
	}
	waitedLong := now.Sub(begun) >= min(timeout, chaseTimeout)/2
	if err == nil {
		r.silentSince.Store(0)
		r.unanswered.Store(0)
		r.demotedUntil.Store(0)
	} else if since := r.silentSince.Load(); waitedLong && since != 0 && since <= begun.UnixNano() {
		if r.unanswered.Add(1) >= demoteAfter {
			r.demotedUntil.Store(now.Add(demoteFor).UnixNano())
		}
	}
	switch {
	case err != nil:
		return nil, err
	case !isAnswerTo(answer, m.Question[0]):
		return nil, errors.New("the answer is to another question")
	case answer.Rcode != dns.RcodeSuccess && answer.Rcode != dns.RcodeNameError:
		return nil, fmt.Errorf("answered %s", dns.RcodeToString[answer.Rcode])
	}
	answer.Question = m.Question // the recursor may have left it out
	return answer, nil
}

// isAnswerTo reports whether answer agrees with the question that was asked. Some recursors do not repeat the question, and a truncated
// answer may end within it, so only the parts that are present are compared.
func isAnswerTo(answer *dns.Msg, asked dns.Question) bool {
	if len(answer.Question) == 0 {
		hasAskedName := func(rr dns.RR) bool { return strings.EqualFold(rr.Header().Name, asked.Name) }
		return len(answer.Answer) == 0 || slices.ContainsFunc(answer.Answer, hasAskedName)
	}
	got := answer.Question[0] // a missing type or class is zero
	return len(answer.Question) == 1 && strings.EqualFold(got.Name, asked.Name) &&
		cmp.Or(got.Qtype, asked.Qtype) == asked.Qtype && cmp.Or(got.Qclass, asked.Qclass) == asked.Qclass
}

// exchangeWith sends m to a recursor through a new socket, and returns the answer with the same message ID. The socket is half of the
// cost of a forwarded question, but its random port is half of the defence against forged answers (RFC 5452).
func exchangeWith(ctx context.Context, timeout time.Duration, m *dns.Msg, network string, to netip.AddrPort) (*dns.Msg, error) {
	socket, err := dialRecursor(ctx, network, to)
	if err != nil {
		return nil, err
	}
	c, conn := dns.Client{Timeout: timeout}, &dns.Conn{Conn: socket}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() }) // the dns library watches the deadline only
	defer stop()
	answer, _, err := c.ExchangeWithConnContext(ctx, m, conn)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	// A truncated answer may end at any byte (RFC 1035, section 4.2.1). The dns library then returns an error along with the sections
	// that are complete, and does not check the ID.
	if answer != nil && answer.Truncated && answer.Id == m.Id {
		return answer, nil
	}
	return answer, err
}

func dialRecursor(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	if network == "udp" { // does not wait, so it needs neither a Dialer nor ctx
		return net.DialUDP(network, nil, net.UDPAddrFromAddrPort(to))
	}
	return new(net.Dialer).DialContext(ctx, network, to.String())
}
