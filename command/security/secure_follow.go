package security

import (
	"context"
	"fmt"
	"strings"
	"time"
	"unicode"

	"lictor/command/cli"
	"lictor/internal/plural"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// The servers take the steps of "lictor secure" by themselves. This file polls them, and prints a line for each step, a
// progress bar, and the agents that the cluster waits for.

const (
	// followEvery is the minimum interval between two requests for the progress.
	followEvery = 200 * time.Millisecond
	// followShare times the number of agents is the interval in a large cluster. The leader examines every agent for each
	// answer, so a large cluster is asked less often.
	followShare = 200 * time.Microsecond
	// awaitedAfter is how long progress may stall before the command names the agents that the cluster waits for.
	awaitedAfter = 3 * time.Second
)

// follow prints the progress until the cluster has reached the target. from is the step at which the cluster begins. follow
// returns an error if there is no progress for s.wait, or the error of ctx.
func (s *securing) follow(ctx context.Context, from wire.SecureStep) ([]wire.SecureSummary, error) {
	p := &progress{s: s, at: from, moved: time.Now(), shown: map[string]bool{}}
	s.say("")
	for {
		status, err := s.status()
		switch {
		case ctx.Err() != nil:
			p.end()
			return nil, ctx.Err()
		case err == nil:
			if p.show(status.Datacenters) {
				return status.Datacenters, nil
			}
		}
		if time.Since(p.moved) > s.wait {
			p.awaited(status.Datacenters)
			p.end()
			if err != nil {
				return nil, fmt.Errorf("the cluster does not answer: %w", s.in.Reason(err))
			}
			return status.Datacenters,
				fmt.Errorf("no progress for %s. The cluster goes on by itself when the agents above have taken the step. To see that: "+
					"%s encryption status",
					s.wait, cli.Program)
		}
		sleep.For(ctx, max(followEvery, followShare*time.Duration(p.agents))) // the next round sees that ctx has ended
	}
}

// progress prints how far the cluster is: a line for each step and, on a terminal, a bar that moves.
type progress struct {
	s      *securing
	at     wire.SecureStep // the step that the last line shows, or at which the cluster began
	began  bool            // the cluster has moved to at while this command watched
	last   string          // the last step and counts, to detect progress
	moved  time.Time       // the time of the last progress
	agents int             // the highest number of agents at any step
	bar    bool            // the last line is a progress bar, without a line break yet
	shown  map[string]bool // the agents and reasons that were already printed
}

// show prints what has changed. It returns true when all datacenters have reached the target.
func (p *progress) show(dcs []wire.SecureSummary) (reached bool) {
	reached = len(dcs) > 0
	// Find the step to show. agents counts the agents of the datacenters at that step, and taken those that have taken it.
	step, target, agents, taken := wire.SecureUnknown, p.s.target, 0, 0
	for _, dc := range dcs {
		reached = reached && dc.Done && dc.Step == p.s.to
		dcStep := wire.ParseSecureStep(dc.Step)
		if dcStep == wire.SecureUnknown {
			continue
		}
		// The datacenters may be at different steps. The one that is farthest from the target counts.
		fartherBelow := dcStep < target && dcStep < step
		fartherAbove := dcStep > target && dcStep > step
		if step == wire.SecureUnknown || fartherBelow || fartherAbove {
			step, agents, taken = dcStep, 0, 0
		}
		if dcStep == step {
			agents, taken = agents+dc.Agents, taken+dc.Taken
		}
	}
	p.agents = max(p.agents, agents)
	if count := fmt.Sprint(step, taken, agents); count != p.last {
		p.last, p.moved = count, time.Now()
	}
	if step != wire.SecureUnknown {
		p.goTo(step)
	}
	if reached {
		p.done()
		return true
	}
	if p.began && p.s.term.Redraw && !p.s.json {
		full := barWidth * taken / max(agents, 1)
		fmt.Fprintf(p.s.in.Env.Stdout, "\r\x1b[K%s %s%s %d/%d",
			p.text(), strings.Repeat("█", full), strings.Repeat("░", barWidth-full), taken, agents)
		p.bar = true
	}
	if time.Since(p.moved) > awaitedAfter {
		p.awaited(dcs)
	}
	return false
}

// goTo completes the lines of all steps before step. The cluster may have taken several steps since the last request.
func (p *progress) goTo(step wire.SecureStep) {
	for p.at != step {
		if p.began {
			p.done()
		}
		p.at, p.began = p.at.Towards(step), true
	}
}

// barWidth is the width of a full bar.
const barWidth = 20

// text returns the beginning of the line for the present step.
func (p *progress) text() string {
	// The cluster has taken no step while the command watched, as when only -api changes.
	if !p.began {
		return fmt.Sprintf("  %-62s", "All agents have the new settings")
	}
	endsLowering := p.at == p.s.target && p.s.lower
	goesDown := p.at > p.s.target || endsLowering
	return fmt.Sprintf("  %-62s", stepText(p.at, goesDown))
}

// done ends the line of a step that all agents have taken.
func (p *progress) done() {
	if p.bar {
		fmt.Fprint(p.s.in.Env.Stdout, "\r\x1b[K")
		p.bar = false
	}
	p.s.say("%s done", p.text())
}

// end ends the line of the bar.
func (p *progress) end() {
	if p.bar {
		fmt.Fprintln(p.s.in.Env.Stdout)
		p.bar = false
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

// awaited prints the agents that the cluster waits for. It prints each agent only once for the same reason.
func (p *progress) awaited(dcs []wire.SecureSummary) {
	for _, dc := range dcs {
		named := false
		for _, w := range dc.Waiting {
			name := waitingName(w)
			known := name + ": " + withoutDigits(w.Why)
			if p.shown[known] {
				continue
			}
			p.shown[known] = true
			p.end()
			p.s.say("    waits for %s: %s", name, w.Why)
			named = true
		}
		if named && dc.Waiting[len(dc.Waiting)-1].Others > 0 {
			p.s.say("    and for %s", plural.Count(dc.Waiting[len(dc.Waiting)-1].Others, "other"))
		}
	}
}
