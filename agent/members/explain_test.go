package members

import (
	"fmt"
	"testing"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// An error that no server has caused does not count as a refusal: the registry then waits
// for a server.
func TestUnanswered(t *testing.T) {
	for _, c := range []struct {
		err  error
		want bool
	}{
		{wire.ErrNoServers, true},
		{fmt.Errorf("rpc error making call: %w", rpc.RemoteError("No cluster leader")), true},
		{wire.ErrNotReady, true},
		{rpc.RemoteError("rpc error making call: Missing service registration"), false},
		{rpc.RemoteError("Permission denied"), false},
	} {
		if got := Unanswered(c.err); got != c.want {
			t.Errorf("%v: %v", c.err, got)
		}
	}
}
