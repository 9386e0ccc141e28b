package security

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"lictor/command/cli"
	"lictor/internal/sleep"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// The servers take the steps of "lictor secure" by themselves. This file polls them, and prints a line for each step, a
// progress bar, and the agents that the cluster waits for.

const (
	// followEvery is the minimum interval between two requests for the progress.
	followEvery = 200 * time.Millisecond
	// followTimePerAgent times the number of agents is the interval in a large cluster. The leader examines every agent for each
	// answer, so a large cluster is asked less often.
	followTimePerAgent = 200 * time.Microsecond
	// stallNoticeDelay is how long progress may stall before the command names the agents that the cluster waits for.
	stallNoticeDelay = 3 * time.Second
)

// follow prints the progress until the cluster has reached the target. startStep is the step at which the cluster begins. follow
// returns an error if there is no progress for s.wait, or the error of ctx.
func (s *secureRun) follow(ctx context.Context, startStep wire.SecureStep) ([]wire.SecureSummary, error) {
	p := &progress{s: s, currentStep: startStep, lastProgress: time.Now(), printed: map[string]bool{}}
	s.say("")
	for {
		status, err := s.status()
		switch {
		case ctx.Err() != nil:
			p.closeBar()
			return nil, ctx.Err()
		case err == nil:
			if reached := p.show(status.Datacenters); reached {
				return status.Datacenters, nil
			}
		}
		if time.Since(p.lastProgress) > s.wait {
			p.printAwaited(status.Datacenters)
			p.closeBar()
			if err != nil {
				return nil, fmt.Errorf("the cluster is not responding: %w", s.in.Reason(err))
			}
			return status.Datacenters,
				fmt.Errorf("no progress for %s. The cluster will continue on its own when the agents above have completed the step. "+
					"To check: %s encryption status",
					s.wait, cli.Program)
		}
		sleep.For(ctx, max(followEvery, followTimePerAgent*time.Duration(p.agents))) // the next round sees that ctx has ended
	}
}

// progress prints how far the cluster is: a line for each step and, on a terminal, a bar that moves.
type progress struct {
	s            *secureRun
	currentStep  wire.SecureStep // the step that the last line shows, or at which the cluster began
	hasMoved     bool            // the cluster has moved to currentStep while this command watched
	lastCounts   string          // the last step and counts, to detect progress
	lastProgress time.Time       // the time of the last progress
	agents       int             // the highest number of agents at any step
	barIsOpen    bool            // the last line is a progress bar, without a line break yet
	printed      map[string]bool // the agents and reasons that were already printed
}

// slowestStep returns the step of the datacenter that is farthest from the target, or wire.SecureUnknown if no datacenter names a
// step. agents is the number of agents in all datacenters at that step, and confirmed is how many of these agents have taken it.
func slowestStep(dcs []wire.SecureSummary, target wire.SecureStep) (step wire.SecureStep, agents, confirmed int) {
	step = wire.SecureUnknown
	for _, dc := range dcs {
		dcStep := wire.ParseSecureStep(dc.Step)
		if dcStep == wire.SecureUnknown {
			continue
		}
		fartherBelow := dcStep < target && dcStep < step
		fartherAbove := dcStep > target && dcStep > step
		if step == wire.SecureUnknown || fartherBelow || fartherAbove {
			step = dcStep
			agents, confirmed = 0, 0
		}
		if dcStep == step {
			agents += dc.Agents
			confirmed += dc.Taken
		}
	}
	return step, agents, confirmed
}

// show prints what has changed. It returns true when all datacenters have reached the target.
func (p *progress) show(dcs []wire.SecureSummary) (reached bool) {
	reached = len(dcs) > 0
	for _, dc := range dcs {
		reached = reached && dc.Done && dc.Step == p.s.targetName
	}
	step, agents, confirmed := slowestStep(dcs, p.s.target)
	p.agents = max(p.agents, agents)
	if count := fmt.Sprint(step, confirmed, agents); count != p.lastCounts {
		p.lastCounts, p.lastProgress = count, time.Now()
	}
	if step != wire.SecureUnknown && !slices.ContainsFunc(dcs, p.mayLagBehind) {
		p.goTo(step)
	}
	if reached {
		p.finishStep()
		return true
	}
	if p.hasMoved && p.s.term.Redraw && !p.s.json {
		full := barWidth * confirmed / max(agents, 1)
		fmt.Fprintf(p.s.in.Env.Stdout, "\r\x1b[K%s %s%s %d/%d",
			p.text(), strings.Repeat("█", full), strings.Repeat("░", barWidth-full), confirmed, agents)
		p.barIsOpen = true
	}
	if time.Since(p.lastProgress) > stallNoticeDelay {
		p.printAwaited(dcs)
	}
	return false
}

// mayLagBehind reports whether a datacenter has to take the steps, but names none: it does not answer, or has not begun.
func (p *progress) mayLagBehind(dc wire.SecureSummary) bool {
	excepted := slices.ContainsFunc(p.s.except, func(name string) bool { return wire.SameName(name, dc.Datacenter) })
	return !excepted && wire.ParseSecureStep(dc.Step) == wire.SecureUnknown
}

// goTo completes the lines of all steps before step. The cluster may have taken several steps since the last request.
func (p *progress) goTo(step wire.SecureStep) {
	for p.currentStep != step {
		// A datacenter that answers for the first time can be behind the others. Going back to its step completes nothing.
		if goesBack := p.currentStep.Towards(step) != p.currentStep.Towards(p.s.target); goesBack {
			p.closeBar()
			p.currentStep, p.hasMoved = step, false
			return
		}
		if p.hasMoved {
			p.finishStep()
		}
		p.currentStep = p.currentStep.Towards(step)
		p.hasMoved = true
	}
}

// barWidth is the width of a full bar.
const barWidth = 20

// text returns the beginning of the line for the present step.
func (p *progress) text() string {
	// The cluster has taken no step while the command watched, as when only -api changes.
	if !p.hasMoved {
		return fmt.Sprintf("  %-62s", "All agents have the new settings")
	}
	// A step has another text if the encryption is being lowered. Above the target, the direction is down. At the target itself,
	// the only sign of that is that the operator has allowed a lower step.
	endsLowering := p.currentStep == p.s.target && p.s.allowLower
	goesDown := p.currentStep > p.s.target || endsLowering
	return fmt.Sprintf("  %-62s", stepText(p.currentStep, goesDown))
}

// finishStep ends the line of a step that all agents have taken.
func (p *progress) finishStep() {
	if p.barIsOpen {
		fmt.Fprint(p.s.in.Env.Stdout, "\r\x1b[K")
		p.barIsOpen = false
	}
	p.s.say("%s done", p.text())
}

// closeBar ends the line of the bar.
func (p *progress) closeBar() {
	if p.barIsOpen {
		fmt.Fprintln(p.s.in.Env.Stdout)
		p.barIsOpen = false
	}
}

// withoutDigits returns a reason without its times and counts, which change with each attempt.
func withoutDigits(reason string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsDigit(r) {
			return -1
		}
		return r
	}, reason)
}

// printAwaited prints the agents that the cluster waits for. It prints each agent only once for the same reason.
func (p *progress) printAwaited(dcs []wire.SecureSummary) {
	for _, dc := range dcs {
		named := false
		for _, w := range dc.Waiting {
			name := waitingName(w)
			key := name + ": " + withoutDigits(w.Why)
			if p.printed[key] {
				continue
			}
			p.printed[key] = true
			p.closeBar()
			p.s.say("    waiting for %s: %s", name, w.Why)
			named = true
		}
		// The servers shorten a long list. Its last entry then says how many agents are left out.
		if named && dc.Waiting[len(dc.Waiting)-1].Others > 0 {
			p.s.say("    and for %s", plural.Count(dc.Waiting[len(dc.Waiting)-1].Others, "other"))
		}
	}
}
