package command

import (
	"context"
	"fmt"
	"strings"
	"time"
	"unicode"

	"lictor/rpc/wire"
)

const (
	// followEvery is the time between two questions for the progress.
	followEvery = 200 * time.Millisecond
	// awaitedAfter is how long nothing has to happen before the agents are named for which the
	// cluster waits.
	awaitedAfter = 3 * time.Second
)

// follow prints the progress until the cluster has reached the target. from is the step at which it
// begins. follow returns an error if nothing happens for too long, or the error of ctx.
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
				return nil, fmt.Errorf("the cluster does not answer: %w", s.in.reason(err))
			}
			return status.Datacenters, fmt.Errorf("no progress for %s. The cluster goes on by itself when the agents above have taken the step. To see that: %s encryption status", s.wait, program)
		}
		_ = pause(ctx, followEvery) // the next round sees that ctx has ended
	}
}

// progress prints how far the cluster is: a line for each step and, on a terminal, a bar that moves.
type progress struct {
	s     *securing
	at    wire.SecureStep // the step that the last line shows, or at which the cluster began
	began bool            // at is a step that this command has seen
	last  string          // what was counted last
	moved time.Time
	bar   bool            // the last line is a bar, without an end
	shown map[string]bool // agents that have been named, with the reason
}

// show prints what has changed. It returns true when all datacenters have reached the target.
func (p *progress) show(dcs []wire.SecureSummary) (reached bool) {
	reached = len(dcs) > 0
	step, target, agents, taken := wire.SecureUnknown, p.s.target, 0, 0
	for _, dc := range dcs {
		reached = reached && dc.Done && dc.Step == p.s.to
		now := wire.ParseSecureStep(dc.Step)
		if now == wire.SecureUnknown {
			continue
		}
		// The datacenters may be at different steps. The one that is farthest from the target counts.
		if step == wire.SecureUnknown || now < target && now < step || now > target && now > step {
			step, agents, taken = now, 0, 0
		}
		if now == step {
			agents, taken = agents+dc.Agents, taken+dc.Taken
		}
	}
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
	if p.began && p.s.term.redraw && !p.s.json {
		full := barWidth * taken / max(agents, 1)
		fmt.Fprintf(p.s.in.env.stdout, "\r\x1b[K%s %s%s %d/%d", p.text(), strings.Repeat("█", full), strings.Repeat("░", barWidth-full), taken, agents)
		p.bar = true
	}
	if time.Since(p.moved) > awaitedAfter {
		p.awaited(dcs)
	}
	return false
}

// goTo ends the lines of all steps before step. The cluster may have taken several since the last look.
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
	if !p.began { // only the API changes
		return fmt.Sprintf("  %-62s", "All agents have the new settings")
	}
	return fmt.Sprintf("  %-62s", stepText(p.at, p.at > p.s.target || p.at == p.s.target && p.s.lower))
}

// done ends the line of a step that all agents have taken.
func (p *progress) done() {
	if p.bar {
		fmt.Fprint(p.s.in.env.stdout, "\r\x1b[K")
		p.bar = false
	}
	p.s.say("%s done", p.text())
}

// end ends the line of the bar.
func (p *progress) end() {
	if p.bar {
		fmt.Fprintln(p.s.in.env.stdout)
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

// awaited names the agents for which the cluster waits, each once for a reason.
func (p *progress) awaited(dcs []wire.SecureSummary) {
	for _, dc := range dcs {
		for _, w := range dc.Waiting {
			name := waitingName(w)
			known := name + ": " + withoutDigits(w.Why)
			if p.shown[known] {
				continue
			}
			p.shown[known] = true
			p.end()
			p.s.say("    waits for %s: %s", name, w.Why)
		}
	}
}
