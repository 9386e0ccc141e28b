package members

import (
	"errors"
	"fmt"

	"github.com/hashicorp/serf/serf"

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
