package security

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/agent/encryption"
	"lictor/command/cli"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// waitSteps are the values of "encryption status -wait".
var waitSteps = []string{tlsutil.Ready.String(), tlsutil.Sending.String(), tlsutil.Strict.String()}

// await waits until all agents have reached the step o.wait. It retries if the agent does not answer, because the agent may
// be restarting.
func (o *encryptionStatusOptions) await(ctx context.Context, in *cli.Invocation) int {
	switch {
	case !slices.Contains(waitSteps, o.wait):
		return in.Fail("-wait must be one of %s", strings.Join(waitSteps, ", "))
	case o.watch:
		return in.Fail("Use either -wait or -watch, not both")
	case o.timeout <= 0:
		return in.Fail("-timeout must be positive")
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	var status *wire.EncryptionStatus // the last answer
	var lagging []wire.EncryptionFinding
	lastPrinted := ""
	requestCtx := ctx // until the first answer, requests ignore the timeout, so that there is a status to report
	for {
		answer, err := o.ask(requestCtx, in)
		if err == nil {
			status = answer
			requestCtx = timeoutCtx
			lagging = encryption.Behind(status.Rows, tlsutil.ParsePosture(o.wait), time.Now())
			if len(lagging) == 0 {
				return o.reportReached(in, status)
			}
			text := fmt.Sprintf("Waiting for %s to reach %q.", cli.Escape(encryption.FindingNames(lagging)), o.wait)
			if text != lastPrinted && !o.json {
				in.UI.Output(text)
				lastPrinted = text
			}
		}
		switch {
		case sleep.For(timeoutCtx, watchEvery): // there is time left, so ask again
		case status == nil:
			return in.Fail("Error getting the encryption status: %s", err)
		default:
			return o.reportTimeout(in, status, lagging)
		}
	}
}

// reportReached says that all agents have reached the step.
func (o *encryptionStatusOptions) reportReached(in *cli.Invocation, status *wire.EncryptionStatus) int {
	if o.json {
		return in.PrintJSON(status, 2)
	}
	in.UI.Output(fmt.Sprintf("Gossip and RPC on every agent have reached %q.", o.wait))
	if o.wait == tlsutil.Strict.String() && !status.Verdict.Strict {
		in.UI.Output("Something else is not strict: " + cli.Escape(status.Verdict.Weakest) + ".")
	}
	for _, limit := range encryption.Conclude(status).Limits {
		in.UI.Output(cli.Escape(limit))
	}
	return 0
}

// reportTimeout names the agents that have not reached the step in time.
func (o *encryptionStatusOptions) reportTimeout(in *cli.Invocation, status *wire.EncryptionStatus, lagging []wire.EncryptionFinding) int {
	if o.json {
		in.PrintJSON(status, 2)
	}
	lines := []string{fmt.Sprintf("Not every agent has reached %q after %s:", o.wait, o.timeout)}
	for _, f := range lagging {
		lines = append(lines, "  "+cli.Escape(encryption.FindingText(f)))
	}
	// Also show how far an unfinished "lictor secure" is, because a single agent may hold back all others.
	running := slices.DeleteFunc(slices.Clone(status.Secure), func(s wire.SecureSummary) bool { return s.Done })
	lines = append(lines, linesText(encryption.Progress(running, cli.Program), noColours)...)
	in.UI.Error(strings.Join(lines, "\n"))
	return 2
}
