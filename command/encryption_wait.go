package command

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/agent/encryption"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// waitSteps are the values of "encryption status -wait".
var waitSteps = []string{tlsutil.Ready.String(), tlsutil.Sending.String(), tlsutil.Strict.String()}

// await waits until all agents have reached the step o.wait. It asks again if the agent does not
// answer, because it may be restarting.
func (o *encryptionStatusOptions) await(ctx context.Context, in *invocation) int {
	switch {
	case !slices.Contains(waitSteps, o.wait):
		return in.fail("-wait must be one of %s", strings.Join(waitSteps, ", "))
	case o.watch:
		return in.fail("Give either -wait or -watch, not both")
	case o.timeout <= 0:
		return in.fail("-timeout must be positive")
	}
	limited, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	var status *wire.EncryptionStatus // the last answer
	var behind []wire.EncryptionFinding
	asking, said := ctx, "" // the first answer may take longer than the timeout, so that there is always one
	for {
		answer, err := o.ask(asking, in)
		if err == nil {
			status, asking = answer, limited
			if behind = encryption.Behind(status.Rows, tlsutil.ParsePosture(o.wait), time.Now()); len(behind) == 0 {
				return o.reached(in, status)
			}
			if text := fmt.Sprintf("Waiting for %s to reach %q.", clean(encryption.FindingNames(behind)), o.wait); text != said && !o.json {
				in.ui.Output(text)
				said = text
			}
		}
		switch {
		case pause(limited, watchEvery) == nil:
		case status == nil:
			return in.fail("Error asking for the cluster's encryption: %s", err)
		default:
			return o.late(in, status, behind)
		}
	}
}

// reached says that all agents have reached the step.
func (o *encryptionStatusOptions) reached(in *invocation, status *wire.EncryptionStatus) int {
	if o.json {
		return in.printJSON(status, 2)
	}
	in.ui.Output(fmt.Sprintf("The gossip and RPC of every agent have reached %q.", o.wait))
	if o.wait == tlsutil.Strict.String() && !status.Verdict.Strict {
		in.ui.Output("Something else is not strict: " + clean(status.Verdict.Weakest) + ".")
	}
	return 0
}

// late names the agents that have not reached the step in time.
func (o *encryptionStatusOptions) late(in *invocation, status *wire.EncryptionStatus, behind []wire.EncryptionFinding) int {
	if o.json {
		in.printJSON(status, 2)
	}
	lines := []string{fmt.Sprintf("Not every agent has reached %q after %s:", o.wait, o.timeout)}
	for _, f := range behind {
		lines = append(lines, "  "+clean(encryption.FindingText(f)))
	}
	running := slices.DeleteFunc(slices.Clone(status.Secure), func(s wire.SecureSummary) bool { return s.Done })
	lines = append(lines, linesText(encryption.Progress(running, program), false)...) // all agents may be behind because of one
	in.ui.Error(strings.Join(lines, "\n"))
	return 2
}
