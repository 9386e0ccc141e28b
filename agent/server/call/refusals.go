package call

import (
	"fmt"
	"strings"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/limit/loglimit"
	"lictor/rpc"
)

// Refusals logs which agents were refused. Unauthenticated peers can cause these lines, so their rate is limited for each address.
type Refusals struct {
	log   hclog.Logger
	limit loglimit.Limiter
}

// NewRefusals returns Refusals that write to log.
func NewRefusals(log hclog.Logger) *Refusals { return &Refusals{log: log} }

// Log logs that the agent at addr was refused. action says what the agent wanted to do. Retryable errors are not
// logged, because the agent sends its request again.
func (r *Refusals) Log(action, addr string, reason error, args ...any) {
	kind, _, _ := strings.Cut(reason.Error(), ":") // the peer may have chosen the rest of the text
	if !rpc.Retryable(reason) && r.limit.Allow(action+": "+kind, addr) {
		r.log.Warn("refused an agent that wants to "+action, append([]any{"from", addr, "reason", reason}, args...)...)
	}
}

// Printable shortens and escapes text from an untrusted peer, for a log line.
func Printable(text string) string { return strings.Trim(fmt.Sprintf("%.64q", text), `"`) }
