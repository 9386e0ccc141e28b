package enroll

import (
	"context"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"lictor/agent/identity/roster"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Survey asks the servers of a datacenter for their trust statements. Members use it for their own datacenter, and leaders for the others.
// It presents no certificate, and listens to every server, because statements prove themselves.
type Survey struct {
	From  netip.Addr // source address; the zero address means any
	Addrs []string   // the RPC addresses to ask
	// Target describes the servers, except for their CAs. CAs are those that the caller trusts so far.
	Target tlsutil.JoinTarget
	CAs    []*x509.Certificate
	// Stragglers is how long the survey waits for further answers after the first.
	Stragglers time.Duration
}

// Findings are the result of a Survey.
type Findings struct {
	Trust     roster.Trust
	WasMisled bool     // see roster.Trust.Follow
	Answers   []Answer // in the order of their arrival
}

// Answer is what one server has said.
type Answer struct {
	Addr string
	tlsutil.Answerer
	wire.StatementsReply
	Err error
}

// Unreached returns the addresses to which no connection was made.
func (f Findings) Unreached() (addrs []string) {
	for _, a := range f.Answers {
		if op, ok := errors.AsType[*net.OpError](a.Err); ok && op.Op == "dial" {
			addrs = append(addrs, a.Addr)
		}
	}
	return addrs
}

// Witnesses returns the answers of the servers that are at the current statement. If the statement names keys of servers, a
// witness has one of them. A certificate would not be enough, because the thief of a server can repeat the cluster's statements.
func (f Findings) Witnesses() []Answer {
	current := f.Trust.Current
	return slices.DeleteFunc(slices.Clone(f.Answers), func(a Answer) bool {
		if a.Err != nil || a.Revoked || a.Outdated || current == nil || a.Newest != current.Ref() {
			return true
		}
		if len(current.Servers) == 0 {
			return !a.IsTarget
		}
		return !current.HasServer(a.KeyID)
	})
}

// countWitnesses counts each witness once, even if it has answered at several addresses.
func (f Findings) countWitnesses() int {
	keys := map[string]bool{}
	for _, a := range f.Witnesses() {
		keys[a.KeyID] = true
	}
	return len(keys)
}

// isConclusive reports whether a majority of the servers say that there is nothing newer than a proven statement.
func (f Findings) isConclusive() bool {
	witnesses := f.countWitnesses()
	return witnesses > 0 && witnesses >= f.Trust.Current.Majority() && len(f.Trust.Forks) == 0
}

// MayBeOlderThan reports whether the cluster may have changed to the gossip key with this fingerprint after the current statement.
//
// Agents can remove the old key before the next statement is published, and a server that has missed the change is still a witness. So a
// key that the statement does not name is known to be wrong only if the servers that are not witnesses are too few for a majority.
func (f Findings) MayBeOlderThan(gossipKey string) bool {
	current := f.Trust.Current
	if current == nil || current.GossipKey == "" || gossipKey == "" || current.NamesGossipKey(gossipKey) {
		return false
	}
	return len(current.Servers)-f.countWitnesses() >= current.Majority()
}

// TargetFor returns the servers that a caller who follows a statement accepts. The statement may be nil.
func (s Survey) TargetFor(statement *roster.Statement) tlsutil.JoinTarget {
	cas := slices.Clone(s.CAs)
	if statement != nil {
		stated, _ := tlsutil.ParseCertificates([]byte(statement.CAs)) // a statement without CAs adds none
		cas = append(cas, stated...)
	}
	return s.Target.WithCAs(withoutRetired(cas, statement))
}

// TargetAt is like TargetFor, and accepts only the server that has given an answer.
func (s Survey) TargetAt(statement *roster.Statement, a Answer) tlsutil.JoinTarget {
	target := s.TargetFor(statement)
	target.Key = a.KeyID
	return target
}

// Run asks until the servers have nothing more to offer, or ctx ends. It also asks at the addresses that new statements name.
func (s Survey) Run(ctx context.Context, trust roster.Trust) Findings {
	found := Findings{Trust: trust}
	for {
		before := found.Trust
		found.Answers = s.askServers(ctx, before)
		var offers []roster.Offer
		for _, a := range found.Answers {
			if a.Err == nil {
				offers = append(offers, roster.Offer{Statements: a.Statements, FromServer: a.IsTarget})
			}
		}
		next, wasMisled := before.Follow(offers...)
		if found.isConclusive() && len(next.Forks) > 0 && next.Forks[0].At == before.Current { // one server against a majority
			return found
		}
		found.Trust, found.WasMisled = next, found.WasMisled || wasMisled
		if next.Equal(before) || found.isConclusive() || ctx.Err() != nil {
			return found
		}
		s.Addrs = slices.Concat(s.Addrs, next.Addrs())
	}
}

// askServers is askAll with the right CAs. The caller's own ones may be from a thief. So they count only if the statement names no servers,
// or if none of those answers, and another server offers statements.
func (s Survey) askServers(ctx context.Context, trust roster.Trust) []Answer {
	if trust.Current == nil || len(trust.Current.Servers) == 0 {
		return s.askAll(ctx, trust)
	}
	byStatement := s
	byStatement.CAs = nil
	answers := byStatement.askAll(ctx, trust)
	isStated := func(a Answer) bool { return a.Err == nil && !a.Revoked && trust.Current.HasServer(a.KeyID) }
	offersInVain := func(a Answer) bool { return a.Err == nil && !a.IsTarget && len(a.Statements) > 0 }
	if slices.ContainsFunc(answers, isStated) || !slices.ContainsFunc(answers, offersInVain) || ctx.Err() != nil {
		return answers
	}
	return s.askAll(ctx, trust)
}

// askAll asks all servers at the same time.
func (s Survey) askAll(ctx context.Context, trust roster.Trust) (answers []Answer) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	addrs := slices.Compact(slices.Sorted(slices.Values(s.Addrs)))
	target, known, arrivals := s.TargetFor(trust.Current), trust.Known(), make(chan Answer, len(addrs))
	for _, addr := range addrs {
		go func() {
			a := Answer{Addr: addr}
			a.Err = rpc.CallJoining(ctx, s.From, addr, target.ConfigForAnyServer(&a.Answerer), wire.MethodRosterStatements, &known, &a.StatementsReply)
			arrivals <- a
		}()
	}
	var tooLate <-chan time.Time
	for len(answers) < len(addrs) {
		select {
		case <-tooLate:
			cancel()
		case a := <-arrivals:
			answers = append(answers, a)
			if a.Err == nil && tooLate == nil {
				tooLate = time.After(s.Stragglers)
			}
		}
	}
	return answers
}
