package security

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/posener/complete"

	"lictor/agent/encryption"
	"lictor/command/cli"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

var encryptionStatusCommand = &cli.Command{
	Name:    "encryption status",
	Summary: "Show how much of the cluster's traffic is encrypted",
	Example: "encryption status\nencryption status -watch\nencryption status -wait=strict -timeout=10m",
	About: "Asks the agents in all datacenters how they encrypt their traffic. Prints which step of the encryption guide the " +
		"cluster has reached, whether the next step is safe, and which agents have to change first. This command relies on what " +
		"agents report; encryption verify tests their ports.\n" +
		"With access control, it needs operator:read.\n" +
		"In the table, +1 after a key means that the agent can decrypt with one more key, and \"names\" means that it verifies " +
		"server names.\n" +
		"The exit status is 0 if everything between agents is strict and plain HTTP is closed to other machines, 2 if not or if " +
		"that is unknown, and 1 if the agent could not be reached. With -wait, it is 0 if all agents have reached the step, and 2 " +
		"on timeout.",
	Reaches:    cli.AnAgent,
	FlagValues: complete.Flags{"-wait": complete.PredictSet(waitSteps...)},
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &encryptionStatusOptions{}
		fs.StringVar(&o.dc, "datacenter", "", "Show only this `datacenter`.")
		fs.BoolVar(&o.local, "local-only", false, "Show only the agent's own datacenter.")
		fs.BoolVar(&o.json, "json", false, "Print the response as JSON.")
		fs.BoolVar(&o.watch, "watch", false, "Update every 2 seconds until interrupted.")
		fs.StringVar(&o.wait, "wait", "",
			"Wait until gossip and RPC on every agent have reached this `step`: ready, sending or strict.")
		cli.DurationVar(fs, &o.timeout, "timeout", 5*time.Minute, "-wait gives up after this `duration`.")
		return o.run
	},
}

// watchEvery is the time between two requests of -watch.
const watchEvery = 2 * time.Second

type encryptionStatusOptions struct {
	dc                 string
	local, json, watch bool
	wait               string
	timeout            time.Duration
}

func (o *encryptionStatusOptions) run(in *cli.Invocation) int {
	if o.dc != "" && o.local {
		return in.Fail("Use either -datacenter or -local-only, not both")
	}
	if o.wait != "" {
		return o.await(in.Ctx, in)
	}
	term := in.Env.Terminal()
	show := func(status *wire.EncryptionStatus) {
		switch {
		case o.json:
			in.PrintJSON(status, 4)
		case o.watch && term.Redraw:
			fmt.Fprint(in.Env.Stdout, cli.ClearScreen)
			fallthrough
		default:
			in.UI.Output(encryptionText(status, time.Now(), term.Colour))
		}
	}
	code := 1
	for first := true; ; first = false {
		status, err := o.ask(in.Ctx, in)
		switch {
		case err != nil && in.Ctx.Err() != nil && !first:
			return code // -watch was interrupted: the last result counts
		case err != nil:
			code = 1
			in.Fail("Error getting the encryption status: %s", err)
		default:
			code = 2
			if status.Verdict.Strict {
				code = 0
			}
			if !first && !o.json && !term.Redraw {
				in.UI.Output("") // separates the reports of -watch
			}
			show(status)
		}
		if !o.watch || !sleep.For(in.Ctx, watchEvery) {
			return code
		}
	}
}

// ask connects, asks once and closes the connection. It keeps no connection, because with -watch
// the agent may restart between two requests.
func (o *encryptionStatusOptions) ask(ctx context.Context, in *cli.Invocation) (*wire.EncryptionStatus, error) {
	c, _, err := in.DialAgent(ctx)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Encryption(ctx, wire.EncryptionRequest{Datacenter: o.dc, LocalOnly: o.local})
}

// encryptionText returns the table of the agents, followed by the verdict in words.
func encryptionText(s *wire.EncryptionStatus, now time.Time, colour bool) string {
	p := noColours
	if colour {
		p = colours
	}
	rows := [][]string{{"Node", "DC", "Gossip", "Key", "RPC", "Role", "Days left", "Plaintext seen"}}
	for i := range s.Rows {
		rows = append(rows, encryptionCells(new(encryption.WithoutStaleFields(s.Rows[i])), now))
	}
	lines := strings.Split(cli.Table(rows), "\n")
	for i := range s.Rows {
		lines[i+1] = p.paint(lines[i+1], encryption.AgentMood(&s.Rows[i]))
	}
	for i := range s.Rows {
		r := &s.Rows[i]
		switch {
		case r.Note == "":
		case r.Node == "" && r.Datacenter == "":
			lines = append(lines, cli.Escape("other datacenters: "+r.Note))
		default:
			lines = append(lines,
				cli.Escape(encryption.FindingText(wire.EncryptionFinding{Node: r.Node, Datacenter: r.Datacenter, Why: r.Note})))
		}
	}
	return strings.Join(append(append(lines, ""), linesText(encryption.Words(s, cli.Program), p)...), "\n")
}

// linesText returns lines for the terminal.
func linesText(lines []encryption.Line, p palette) (out []string) {
	for _, l := range lines {
		text := strings.Repeat("  ", l.Indent)
		for _, span := range l.Spans {
			text += p.paint(cli.Escape(span.Text), span.Mood)
		}
		out = append(out, text)
	}
	return out
}

// colours has the escape code for each mood, which says whether a text is good, fair or bad news.
var colours = palette{encryption.Good: cli.ColourGood, encryption.Fair: cli.ColourWarning, encryption.Bad: cli.ColourBad}

// encryptionCells returns the row of one agent. A cell has "-" if the agent has no such thing, and "?" if that is unknown.
func encryptionCells(r *wire.EncryptionRow, now time.Time) []string {
	unknown, none := "?", "-"
	// The agent has not reported, or the row comes from gossip tags that may be out of date.
	isUncertain := r.Source == wire.EncryptionFromNothing || r.Source == wire.EncryptionUnreachable || r.TagMayLag
	if isUncertain {
		none = unknown // the agent may have a key and a certificate, and may have seen plaintext
	}
	name := cmp.Or(r.Node, "-")
	if r.Status != "" && r.Status != "alive" {
		name += " (" + r.Status + ")"
	}
	gossip := cmp.Or(r.Gossip, unknown)
	if r.GossipWAN != "" && r.GossipWAN != r.Gossip {
		gossip += ", WAN " + r.GossipWAN
	}
	rpc := cmp.Or(r.RPC, unknown)
	if r.VerifyServerHostname {
		rpc += ", names"
	}
	days := none
	if !r.CertNotAfter.IsZero() {
		left := r.CertNotAfter.Sub(now)
		days = strconv.Itoa(int(left / (24 * time.Hour)))
		if left < 0 {
			days = "expired"
		}
	}
	key := cmp.Or(r.Key, r.KeyWAN, none)
	if n := len(r.OtherKeys); n > 0 {
		key += fmt.Sprintf(" +%d", n)
	}
	return []string{name, cmp.Or(r.Datacenter, "-"), gossip, key, rpc,
		cmp.Or(r.Certificate, none), days, cmp.Or(encryption.PlaintextSeen(r), none)}
}

// palette has the escape code for each mood.
type palette map[encryption.Mood]string

var noColours palette

// paint returns s in the colour of a mood, or unchanged if the mood has no colour.
func (p palette) paint(s string, mood encryption.Mood) string {
	if p[mood] == "" {
		return s
	}
	return p[mood] + s + cli.ColourOff
}
