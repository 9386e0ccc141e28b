package members

import (
	"errors"
	"fmt"

	"github.com/hashicorp/serf/serf"

	"lictor/rpc/wire"
)

// ExplainUnknown returns the error of a client agent's call. If it has reached a server of Consul, which does not know the
// feature, the error says what the feature waits for. list returns the members of the datacenter.
func ExplainUnknown(method string, err error, list func() []serf.Member) error {
	unknown := errors.Is(err, wire.ErrNoService) || errors.Is(err, wire.ErrNoMethod)
	if unknown && wire.Methods[method].Program >= wire.LictorFeature && HaveConsul(list()) {
		return fmt.Errorf("%w: %w", wire.ErrMayGoBack, err)
	}
	return err
}
