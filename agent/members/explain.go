package members

import (
	"errors"
	"fmt"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
)

// ExplainUnknown adds an explanation to the error of a client agent's call, if the server did not know the method, the method is
// a feature of Lictor, and a server of the datacenter runs Consul. Otherwise it returns err. list returns the servers of the
// datacenter.
func ExplainUnknown(method string, err error, list func() []serf.Member) error {
	unknown := errors.Is(err, wire.ErrNoService) || errors.Is(err, wire.ErrNoMethod)
	onlyInLictor := wire.Methods[method].Program >= wire.LictorFeature
	if unknown && onlyInLictor && HaveConsul(list()) {
		return fmt.Errorf("%w: %w", wire.ErrMayGoBack, err)
	}
	return err
}
