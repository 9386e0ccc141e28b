package enroll

import (
	"context"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"lictor/agent/trust/roster"
	"lictor/internal/sleep"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Survey asks the servers of a datacenter for their trust statements. Members use it for their own datacenter, and leaders for the others.
// It presents no certificate, and listens to every server, because statements prove themselves.
type Survey struct {
	From  netip.Addr // source address; the zero address means any
	Addrs []string   // the RPC addresses to ask
	// Target describes the servers. CAs are those that the caller trusts so far, besides the one of a join token in Target.
	Target tlsutil.JoinTarget
	CAs    []*x509.Certificate
	// Timeout limits each round of questions, and Stragglers the wait for further answers after the first.
	Timeout, Stragglers time.Duration
	// IsPatient lets the survey wait for roster.Patience if a decision needs that. Otherwise it leaves the decision to a later survey.
	IsPatient    bool
	IsDatacenter bool // see roster.Asker
	// OnRound gets the findings of each round of questions. It may be nil.
	OnRound func(Findings)
}

// Findings are the result of a Survey.
type Findings struct {
	Statement *roster.Statement // the one to follow, or nil
	Answers   []Answer          // in the order of their arrival
	Undecided bool              // a statement without a proof needs a patient survey
	// Unproven are the statements that the caller may come to follow instead: see roster.Unproven.
	Unproven []*roster.Statement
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
	current := f.Statement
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

// HasWorkingWitness reports whether one of the Witnesses has a leader.
func (f Findings) HasWorkingWitness() bool {
	return slices.ContainsFunc(f.Witnesses(), func(a Answer) bool { return a.HasLeader })
}

// StillUnproven returns f.Unproven, or that of an earlier survey if this one has neither repeated nor refuted it. A thief could be blocking
// the server that has offered those statements.
func (f Findings) StillUnproven(earlier []*roster.Statement) []*roster.Statement {
	if len(f.Unproven) > 0 || f.HasWorkingWitness() {
		return f.Unproven
	}
	return earlier
}

// HasOwnServers reports whether a server has answered that is at the caller's statement, or is about to apply its log up to there.
func (f Findings) HasOwnServers() bool {
	isStarting := func(a Answer) bool { return a.Err == nil && !a.HasLeader && f.Statement.HasServer(a.KeyID) }
	return len(f.Witnesses()) > 0 || slices.ContainsFunc(f.Answers, isStarting)
}

// Dissenters returns the answers of working servers that are at another statement than the one to follow.
func (f Findings) Dissenters() []Answer {
	if f.Statement == nil || f.Undecided {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(f.Answers), func(a Answer) bool {
		return a.Err != nil || a.Revoked || !a.HasLeader || a.Newest.Number == 0 || a.Newest == f.Statement.Ref()
	})
}

// Diverged returns the Dissenters whose statements the caller cannot follow. They belong to a thief, or else the caller needs a join token.
// A server in the caller's statement that merely lags behind the others is not among them.
func (f Findings) Diverged() []Answer {
	current := f.Statement
	isConfirmed := slices.ContainsFunc(f.Answers, func(a Answer) bool { return a.Err == nil && a.Newest == current.Ref() })
	return slices.DeleteFunc(f.Dissenters(), func(a Answer) bool {
		return isConfirmed && a.Newest.Number < current.Number && (current.HasServer(a.KeyID) || len(current.Servers) == 0)
	})
}

func (a Answer) hasAnswered() bool { return a.Err == nil }

// offers returns the answers for roster.Decide.
func (f Findings) offers() (offers []roster.Offer) {
	for _, a := range f.Answers {
		if a.hasAnswered() {
			offers = append(offers, roster.Offer{
				Statements: a.Statements, Newest: a.Newest, HasLeader: a.HasLeader, Key: a.KeyID, FromServer: a.IsTarget,
			})
		}
	}
	return offers
}

// TargetFor returns the servers that a caller who follows a statement accepts. The statement may be nil.
func (s Survey) TargetFor(statement *roster.Statement) tlsutil.JoinTarget {
	cas := slices.Clone(s.CAs)
	if statement != nil {
		stated, _ := tlsutil.ParseCertificates([]byte(statement.CAs)) // a statement without CAs adds none
		cas = append(cas, stated...)
	}
	target := s.Target.WithCAs(withoutRetired(cas, statement))
	target.CAHash = s.Target.CAHash
	if isRevoked := target.IsRevoked; isRevoked != nil {
		// The statement is signed, and the stored revocations are not: a thief could have added the other servers to them.
		target.IsRevoked = func(cert *x509.Certificate) bool {
			return !statement.HasServer(tlsutil.KeyIDOf(cert)) && isRevoked(cert)
		}
	}
	return target
}

// TargetAt is like TargetFor, and accepts only the server that has given an answer.
func (s Survey) TargetAt(statement *roster.Statement, a Answer) tlsutil.JoinTarget {
	target := s.TargetFor(statement)
	target.Key = a.KeyID
	return target
}

// Run asks until the servers have nothing more to offer, or ctx ends. current, which may be nil, is the caller's statement. Once a server
// has answered, the survey also asks those in the statements.
func (s Survey) Run(ctx context.Context, current *roster.Statement) Findings {
	ctx, cancel := context.WithTimeout(ctx, maxSurvey)
	defer cancel()
	found := Findings{Statement: current}
	var waitEnds time.Time // zero until a decision has to wait
	for ctx.Err() == nil {
		asker := roster.Asker{HasWaited: !waitEnds.IsZero() && !time.Now().Before(waitEnds), IsDatacenter: s.IsDatacenter}
		found.Answers = s.askServers(ctx, found.Statement)
		asker.HasWaited = asker.HasWaited && ctx.Err() == nil // otherwise the servers have not had their time to answer
		offers := found.offers()
		next, mustWait := roster.Decide(found.Statement, offers, asker)
		if found.Unproven = roster.Unproven(found.Statement, offers, asker); s.OnRound != nil {
			s.OnRound(found)
		}
		unasked := slices.DeleteFunc(next.Addrs(), func(addr string) bool { return slices.Contains(s.Addrs, addr) })
		s.Addrs, found.Undecided = slices.Concat(s.Addrs, unasked), mustWait
		switch {
		case next != found.Statement:
			found.Statement, waitEnds = next, time.Time{}
		case len(unasked) > 0 && len(offers) > 0:
		case mustWait && s.IsPatient:
			if waitEnds.IsZero() {
				waitEnds = time.Now().Add(roster.Patience)
			}
			s.awaitSilent(ctx, found, waitEnds)
		default:
			return found
		}
	}
	found.Undecided = true // the last round may have been cut short
	return found
}

const (
	silentPause = 2 * time.Second     // between two attempts to reach the servers that have not answered
	maxSurvey   = 4 * roster.Patience // a thief could offer statements for ever
)

// awaitSilent returns at the time end, or when a further server answers. It leaves those alone that have answered.
func (s Survey) awaitSilent(ctx context.Context, found Findings, end time.Time) {
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	s.Addrs = nil
	for _, a := range found.Answers {
		if !a.hasAnswered() {
			s.Addrs = append(s.Addrs, a.Addr)
		}
	}
	for sleep.For(ctx, silentPause) && !slices.ContainsFunc(s.askAll(ctx, found.Statement), Answer.hasAnswered) {
	}
}

// askServers is askAll with the right CAs. The caller's own ones may be from a thief. So they count only if the statement names no servers,
// or if none of those answers, and another server offers statements.
func (s Survey) askServers(ctx context.Context, current *roster.Statement) []Answer {
	if current == nil || len(current.Servers) == 0 {
		return s.askAll(ctx, current)
	}
	byStatement := s
	byStatement.CAs = nil
	answers := byStatement.askAll(ctx, current)
	isStated := func(a Answer) bool { return a.Err == nil && !a.Revoked && current.HasServer(a.KeyID) }
	offersInVain := func(a Answer) bool { return a.Err == nil && !a.IsTarget && len(a.Statements) > 0 }
	if slices.ContainsFunc(answers, isStated) || !slices.ContainsFunc(answers, offersInVain) || ctx.Err() != nil {
		return answers
	}
	return s.askAll(ctx, current)
}

// askAll asks all servers at the same time.
func (s Survey) askAll(ctx context.Context, current *roster.Statement) (answers []Answer) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	addrs := slices.Compact(slices.Sorted(slices.Values(s.Addrs)))
	target, known, arrivals := s.TargetFor(current), wire.KnownStatements{Current: current.Ref()}, make(chan Answer, len(addrs))
	for _, addr := range addrs {
		go func() {
			a := Answer{Addr: addr}
			a.Err = rpcclient.CallJoining(ctx, s.From, addr, target.ConfigForAnyServer(&a.Answerer), wire.MethodRosterStatements, &known, &a.StatementsReply)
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
