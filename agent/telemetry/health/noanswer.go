package health

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// NoAnswer is what an agent knows when it has asked the servers for their problems, and the call has failed.
type NoAnswer struct {
	Err   error
	Since time.Time
	// Datacenter is "" if the agent has asked its own datacenter. Only then do the fields below matter.
	Datacenter string
	Servers    []string // those in gossip that have not left, sorted
	SomeAlive  bool     // gossip has one of them as alive
	Node       string   // the name of the agent
	Own        wire.Problems
}

// MeansNoAnswer reports whether an error means that no server or no leader could be reached.
func MeansNoAnswer(err error) bool {
	kinds := []error{wire.ErrNoServers, wire.ErrRemoteDCUnreachable, wire.ErrNoLeader, wire.ErrNotReady, context.DeadlineExceeded}
	_, network := errors.AsType[net.Error](err)
	return network || slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
}

// Problems returns why the call has failed, followed by the agent's own problems.
func (n NoAnswer) Problems() wire.Problems {
	reason := n.reason()
	if reason.Kind != wire.ProblemNoLeader {
		reason = withRefusal(reason, n.Own, func(p wire.Problem) bool {
			return len(n.Servers) == 0 || p.Node == n.Node || slices.Contains(n.Servers, p.Node)
		})
	}
	reason.StopsWrites, reason.Since = true, timestamp(n.Since)
	repeatsReason := func(p wire.Problem) bool { return p.Kind == wire.ProblemDisconnected }
	return Merge(wire.Problems{reason}, slices.DeleteFunc(slices.Clone(n.Own), repeatsReason))
}

func (n NoAnswer) reason() wire.Problem {
	p := wire.Problem{Kind: wire.ProblemUnreachable, Datacenter: n.Datacenter, Detail: connectionError(n.Err)}
	switch {
	case errors.Is(n.Err, wire.ErrNoLeader), errors.Is(n.Err, wire.ErrNotReady): // a server has answered, but has not described the problem
		return wire.Problem{
			Kind: wire.ProblemNoLeader, Text: string(wire.ErrNoLeader) + " is responding.",
			Advice: "More than half of the servers must be running and able to reach each other. To see which are up: lictor members",
		}
	case n.Datacenter != "":
		p.Text = "No server in datacenter " + n.Datacenter + " responds to this agent."
		p.Advice = "Run lictor health in both datacenters, and check the network between their servers."
	case errors.Is(n.Err, wire.ErrOtherCluster):
		p.Text, p.Advice = "The running servers belong to a different cluster than this agent.", wire.OtherClusterAdvice
	case len(n.Servers) == 0:
		return wire.Problem{
			Kind: wire.ProblemNoServer, Text: wire.ProblemKinds[wire.ProblemNoServer],
			Advice: "Join a cluster with lictor join ADDRESS, or with retry_join in the agent's configuration. " +
				"If a join failed, see the agent's log for the reason.",
		}
	default:
		p.Others, p.Text, p.Advice = n.Servers, "No server responds to this agent. Known servers: "+plural.List(n.Servers)+".", n.advice()
	}
	return p
}

func (n NoAnswer) advice() string {
	if n.SomeAlive {
		return "Check that the servers are running, and that this agent can reach their RPC port (ports.server)."
	}
	return "The servers are down, or this agent is cut off. Check that they are running, and check the network."
}

// connectionError returns what an error says beyond "no answer": why a connection or its handshake has failed.
func connectionError(err error) string {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return op.Err.Error() // without the address, which differs from call to call
	}
	nothingNew := errors.Is(err, wire.ErrNoServers) || errors.Is(err, context.DeadlineExceeded) ||
		errors.Is(err, wire.ErrRemoteDCUnreachable)
	if nothingNew {
		return ""
	}
	return errorText(err)
}
