package enroll

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"lictor/internal/sleep"
	"lictor/internal/text/plural"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Server has the addresses of a server that the agent can ask for a certificate.
type Server struct {
	Addr string // for RPC: "host:port"
	Join string // for gossip, as in retry_join
}

// ServerAt returns the server at joinAddr, an address as in retry_join: "host", "host:port" or "name/host:port". A port in joinAddr is
// the gossip port.
func ServerAt(joinAddr string, rpcPort int) Server {
	host := joinAddr
	if _, after, ok := strings.Cut(host, "/"); ok {
		host = after
	}
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	return Server{Addr: net.JoinHostPort(strings.Trim(host, "[]"), strconv.Itoa(rpcPort)), Join: joinAddr}
}

// ServerAtRPC returns the server at addr, which is "host" or "host:port". A port in addr is the RPC port.
func ServerAtRPC(addr string, defaultPort int) Server {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return Server{Addr: addr, Join: host}
	}
	return ServerAt(addr, defaultPort)
}

// Servers says how to reach the servers of the cluster. The agent asks them in rounds: in a round, it tries each server once.
type Servers struct {
	Find     func(context.Context) ([]Server, error) // called before each round
	From     netip.Addr                              // source address; the zero address means any
	Interval time.Duration                           // the pause between rounds; if Max is 0, the first pauses are shorter
	Max      int                                     // rounds that may fail; 0 means no limit
	Say      func(string)                            // gets a line of text for each step
	// Stagger makes the calls of a round overlap: the next server is asked after this time at the latest. With 0, the agent waits for
	// each answer.
	Stagger time.Duration
	// Conns has the sessions of a running client agent, over which it can renew its certificate. It may be nil.
	Conns *rpcclient.Pool
}

// RefusedError means that the cluster has refused the agent. Trying again does not help.
type RefusedError struct {
	Addr string // of the server that refused
	Err  error
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("the server at %s refused: %s", e.Addr, e.Err)
}
func (e *RefusedError) Unwrap() error { return e.Err }

// unknownCAError wraps tlsutil.ErrOtherCluster, and replaces its text, which blames a join token.
type unknownCAError struct{ error }

func (e unknownCAError) Error() string {
	return strings.ReplaceAll(e.error.Error(), tlsutil.ErrOtherCluster.Error(),
		"this server belongs to another cluster, or the CA has changed: its certificate is not from a CA that this agent trusts. "+
			"If this agent has missed a CA rotation, restart it with a new join token")
}
func (e unknownCAError) Unwrap() error { return e.error }

// rewordWithoutToken returns err with a text that fits a call without a join token.
func rewordWithoutToken(err error) error {
	if errors.Is(err, tlsutil.ErrOtherCluster) {
		return unknownCAError{err}
	}
	return err
}

// refusals are the permanent errors: a retry would get the same answer.
var refusals = []error{
	wire.ErrTokenUnknown, wire.ErrTokenExpired, wire.ErrTokenRevoked, wire.ErrTokenUsed, wire.ErrTokenRole, wire.ErrTokenNode,
	wire.ErrIntroToken, wire.ErrTooLate, wire.ErrRevoked, wire.ErrClone, wire.ErrUnknownMember,
}

func isPermanentRefusal(err error) bool {
	return slices.ContainsFunc(refusals, func(r error) bool { return errors.Is(err, r) })
}

// ask calls a method on one server after the other until one answers, and returns the answer and that server. A server's certificate
// must match target. credential is what the agent presents in the handshake, in PEM: its certificate with its key, the proof that it has
// the private key of its certificate request (see provenRequest), or nil.
func (s Servers) ask(
	ctx context.Context, target tlsutil.JoinTarget, credential []byte, method string, args any,
) (*wire.Membership, Server, error) {
	return s.tryEach(ctx, func(addr string) (*wire.Membership, error) {
		return s.call(ctx, addr, target, credential, method, args)
	})
}

// tryEach calls fn with the address of one server after the other until fn succeeds. It repeats that in rounds, and gives up at a
// permanent refusal, if all servers belong to another cluster, or after s.Max rounds.
func (s Servers) tryEach(ctx context.Context, fn func(addr string) (*wire.Membership, error)) (*wire.Membership, Server, error) {
	noServer := Server{}
	for round := 1; ; round++ {
		list, lastErr := s.Find(ctx)
		if lastErr != nil && ctx.Err() == nil {
			s.Say(fmt.Sprintf("Could not look for servers: %s", lastErr))
		}
		numInOtherCluster := 0
		var otherClusterErr, otherStatementErr error // preferred in the final error, because they explain more than a failed dial
		for a := range s.answers(list, round, fn) {
			server, err := a.server, a.err
			switch {
			case err == nil:
				return a.membership, server, nil
			case ctx.Err() != nil:
				return nil, noServer, context.Cause(ctx)
			case isPermanentRefusal(err):
				return nil, noServer, &RefusedError{server.Addr, err}
			case errors.Is(err, tlsutil.ErrOtherCluster):
				numInOtherCluster++
				otherClusterErr = err
			case errors.Is(err, ErrOtherStatement):
				otherStatementErr = err
			}
			lastErr = err
			s.Say(fmt.Sprintf("The request to the server at %s failed: %s", server.Addr, err))
		}
		switch {
		case ctx.Err() != nil:
			return nil, noServer, context.Cause(ctx)
		case numInOtherCluster > 0 && numInOtherCluster == len(list):
			return nil, noServer, lastErr
		case lastErr == nil:
			lastErr = errors.New("there is no server address to try")
		}
		if s.Max > 0 && round >= s.Max {
			return nil, noServer, fmt.Errorf("no server responded in %s: %w", plural.Count(round, "round"),
				cmp.Or(otherStatementErr, otherClusterErr, lastErr))
		}
		pause := sleep.Jitter(s.pause(round), 0.5, 1.5)
		s.Say(fmt.Sprintf("Trying again in %s", pause.Round(100*time.Millisecond)))
		if !sleep.For(ctx, pause) {
			return nil, noServer, context.Cause(ctx)
		}
	}
}

// answer is the result of a call to one server.
type answer struct {
	server     Server
	membership *wire.Membership
	err        error
}

// answers calls fn for the servers in their order, and yields the results as they arrive. The next call starts when a result arrives
// or, if s.Stagger is set, when that time has passed. So calls may still run after the caller has left its loop. The caller ends them
// by canceling their context.
func (s Servers) answers(list []Server, round int, fn func(addr string) (*wire.Membership, error)) iter.Seq[answer] {
	return func(yield func(answer) bool) {
		results := make(chan answer, len(list))
		for asked, answered := 0, 0; answered < len(list); {
			var askNext <-chan time.Time
			if asked < len(list) {
				server := list[asked]
				asked++
				if round == 1 {
					s.Say(fmt.Sprintf("Contacting the server at %s", server.Addr))
				}
				go func() {
					m, err := fn(server.Addr)
					results <- answer{server, m, err}
				}()
				if s.Stagger > 0 {
					askNext = time.After(s.Stagger)
				}
			}
			select {
			case <-askNext:
			case a := <-results:
				answered++
				if !yield(a) {
					return
				}
			}
		}
	}
}

// call calls a method on one server, whose certificate must match target.
func (s Servers) call(
	ctx context.Context, addr string, target tlsutil.JoinTarget, credential []byte, method string, args any,
) (*wire.Membership, error) {
	conf, err := target.Config(credential)
	if err != nil {
		return nil, err
	}
	m := &wire.Membership{}
	if err := rpcclient.CallJoining(ctx, s.From, addr, conf, method, args, m); err != nil {
		return nil, err
	}
	return m, nil
}

// pause returns how long to wait after a failed round. As with retry_join, the first pauses are short and double up to s.Interval. If
// the number of rounds is limited, every pause is s.Interval.
func (s Servers) pause(round int) time.Duration {
	if s.Max > 0 || round > 6 {
		return s.Interval
	}
	return sleep.Backoff{First: time.Second, Limit: s.Interval}.Nth(round)
}
