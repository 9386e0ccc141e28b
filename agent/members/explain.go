package members

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
)

// ExplainUnknown adds an explanation to the error of a client agent's call, if the server did not know the method, the method is
// a feature of Lictor, and a server of the datacenter runs Consul. Otherwise it returns err. listServers returns the servers of the
// datacenter.
func ExplainUnknown(method string, err error, listServers func() []serf.Member) error {
	isUnknownMethod := errors.Is(err, wire.ErrNoService) || errors.Is(err, wire.ErrNoMethod)
	onlyInLictor := wire.Methods[method].Program >= wire.LictorFeature
	if isUnknownMethod && onlyInLictor && HaveConsul(listServers()) {
		return fmt.Errorf("%w: %w", wire.ErrMayRollBack, err)
	}
	return err
}

// Unanswered reports whether err means that no server handled the call. This includes a forwarded call that did not
// reach a server of the other datacenter.
func Unanswered(err error) bool {
	reasons := []error{
		context.DeadlineExceeded, wire.ErrNoServers, wire.ErrNoPath, wire.ErrRemoteDCUnreachable,
		wire.ErrNoLeader, wire.ErrRateLimited, wire.ErrLeaderBusy, rpcclient.ErrClosed,
	}
	return slices.ContainsFunc(reasons, func(e error) bool { return errors.Is(err, e) }) || rpc.NotSent(err) || rpc.Retryable(err)
}

// NotTakenOver is the reason for a datacenter whose error satisfies AwaitsTakeover.
const NotTakenOver = "it runs Consul, or its takeover is not finished"

// AwaitsTakeover reports whether err means that another datacenter has answered, but cannot use a feature of Lictor yet.
func AwaitsTakeover(err error) bool {
	return wire.LacksMethod(err) || errors.Is(err, wire.ErrMayRollBack)
}
