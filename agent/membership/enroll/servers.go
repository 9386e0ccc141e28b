package enroll

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"lictor/plural"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Server is a server that may help.
type Server struct {
	Addr string // for RPC: "host:port"
	Join string // for gossip, as in retry_join
}

// ServerAt returns the server at an address as in retry_join: "host", "host:port" or
// "name/host:port", with the port for gossip. port is the one for RPC.
func ServerAt(join string, port int) Server {
	host := join
	if _, after, ok := strings.Cut(host, "/"); ok {
		host = after
	}
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	return Server{Addr: net.JoinHostPort(strings.Trim(host, "[]"), strconv.Itoa(port)), Join: join}
}

// Servers says how to reach the servers of the cluster.
type Servers struct {
	Find     func(context.Context) ([]Server, error) // called before each round
	From     netip.Addr                              // source address; the zero address means any
	Interval time.Duration                           // between rounds; the first ones are shorter
	Max      int                                     // rounds that may fail; 0 means no limit
	Say      func(string)                            // gets a line of text for each step
}

// RefusedError means that the cluster has refused the agent. Trying again does not help.
type RefusedError struct {
	Addr string // of the server that said so
	Err  error
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("the server at %s refused: %s", e.Addr, e.Err)
}
func (e *RefusedError) Unwrap() error { return e.Err }

// refusals are the answers that stay the same when the agent asks again.
var refusals = []error{wire.ErrTokenUnknown, wire.ErrTokenExpired, wire.ErrTokenRevoked, wire.ErrTokenUsed, wire.ErrTokenRole, wire.ErrTokenNode, wire.ErrIntroToken, wire.ErrTooLate, wire.ErrRevoked}

func refused(err error) bool {
	return slices.ContainsFunc(refusals, func(r error) bool { return errors.Is(err, r) })
}

// ask calls a method on one server after the other until one answers, and returns the answer
// with that server. The servers must be of one of the targets. member is the agent's
// certificate with its key, or nil.
func (s Servers) ask(ctx context.Context, targets []tlsutil.JoinTarget, member []byte, method string, args any) (*wire.Membership, Server, error) {
	return s.each(ctx, func(addr string) (*wire.Membership, error) { return s.call(ctx, addr, targets, member, method, args) })
}

// each calls fn with the address of one server after the other until it returns no error.
func (s Servers) each(ctx context.Context, fn func(addr string) (*wire.Membership, error)) (*wire.Membership, Server, error) {
	none := Server{}
	for round := 1; ; round++ {
		list, last := s.Find(ctx)
		if last != nil && ctx.Err() == nil {
			s.Say(fmt.Sprintf("Could not look for servers: %s", last))
		}
		others := 0
		var otherCluster error // says more than that another server cannot be reached
		for _, server := range list {
			if round == 1 {
				s.Say(fmt.Sprintf("Asking the server at %s", server.Addr))
			}
			m, err := fn(server.Addr)
			switch {
			case err == nil:
				return m, server, nil
			case ctx.Err() != nil:
				return nil, none, context.Cause(ctx)
			case refused(err):
				return nil, none, &RefusedError{server.Addr, err}
			case errors.Is(err, tlsutil.ErrOtherCluster):
				others, otherCluster = others+1, err
			}
			last = err
			s.Say(fmt.Sprintf("Asking the server at %s failed: %s", server.Addr, err))
		}
		switch {
		case ctx.Err() != nil:
			return nil, none, context.Cause(ctx)
		case others > 0 && others == len(list):
			return nil, none, last
		case last == nil:
			last = errors.New("there is no address to ask")
		}
		if s.Max > 0 && round >= s.Max {
			return nil, none, fmt.Errorf("no server has answered in %s: %w", plural.Count(round, "round"), cmp.Or(otherCluster, last))
		}
		pause := s.pause(round)
		s.Say(fmt.Sprintf("Trying again in %s", pause))
		select {
		case <-ctx.Done():
			return nil, none, context.Cause(ctx)
		case <-time.After(pause):
		}
	}
}

// call asks one server, which must be of one of the targets.
func (s Servers) call(ctx context.Context, addr string, targets []tlsutil.JoinTarget, member []byte, method string, args any) (*wire.Membership, error) {
	err := errors.New("there is no CA to trust")
	for _, t := range targets {
		conf, confErr := t.Config(member)
		if confErr != nil {
			return nil, confErr
		}
		m := &wire.Membership{}
		if err = rpc.CallJoining(ctx, s.From, addr, conf, method, args, m); err == nil {
			return m, nil
		}
		if !errors.Is(err, tlsutil.ErrOtherCluster) {
			break
		}
	}
	return nil, err
}

// pause returns how long to wait after a failed round, as retry_join does.
func (s Servers) pause(round int) time.Duration {
	if s.Max > 0 || round > 6 {
		return s.Interval
	}
	return min(s.Interval, time.Second<<(round-1))
}
