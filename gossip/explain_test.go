package gossip

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
)

// A peer can close a stream at any moment, and the moment decides which error this node gets. All of them have the same explanation.
func TestClosedStreamIsExplained(t *testing.T) {
	t.Parallel()
	socketError := func(op string, errno syscall.Errno) error {
		return &net.OpError{Op: op, Net: "tcp", Err: os.NewSyscallError(op, errno)}
	}
	for _, end := range []error{
		io.EOF, io.ErrUnexpectedEOF,
		socketError("read", syscall.ECONNRESET), socketError("write", syscall.ECONNRESET), socketError("write", syscall.EPIPE),
	} {
		logged := func(start string) string {
			var out bytes.Buffer
			newLogger(hclog.New(&hclog.LoggerOptions{Output: &out}), testLink()).Print(start, end)
			return out.String()
		}
		reason := fmt.Sprintf("reason=%q", testLink().formatReason(reasonClosed))
		for _, start := range []string{"[DEBUG] " + lineJoin + "127.0.0.2:8301: ", "[ERR] " + linePushPull + "n2 failed: "} {
			if line := logged(start); !strings.Contains(line, "[WARN]") || !strings.Contains(line, reason) {
				t.Errorf("%s%v: logged %q, want a warning with the reason", start, end, line)
			}
		}
		if line := logged("[ERR] " + linePing); line != "" {
			t.Errorf("a ping that ends with %v: logged %q, want nothing", end, line)
		}
	}
}
