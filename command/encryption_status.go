package command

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
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

var encryptionStatusCommand = &command{
	name:     "encryption status",
	synopsis: "Show how much of the cluster's traffic is encrypted",
	example:  "encryption status\nencryption status -watch\nencryption status -wait=strict -timeout=10m",
	about: "Asks the agents of all datacenters how they encrypt their traffic. Prints which step of the encryption guide the cluster has reached, " +
		"whether the next step is safe, and which agents have to change first. This command believes what agents report; encryption verify tests their ports.\n" +
		"The exit status is 0 if everything is strict, 2 if something is not, and 1 if the agent could not be asked. With -wait, it is 0 if all agents have reached the step, and 2 if they have not in time.",
	reaches: anAgent,
	values:  complete.Flags{"-wait": complete.PredictSet(waitSteps...)},
	define: func(fs *flag.FlagSet) action {
		o := &encryptionStatusOptions{}
		fs.StringVar(&o.dc, "datacenter", "", "Show only this `datacenter`.")
		fs.BoolVar(&o.local, "local-only", false, "Show only the agent's own datacenter.")
		fs.BoolVar(&o.json, "json", false, "Print the answer as JSON.")
		fs.BoolVar(&o.watch, "watch", false, "Update every 2 seconds until interrupted.")
		fs.StringVar(&o.wait, "wait", "", "Wait until the gossip and RPC of every agent have reached this `step`: ready, sending or strict.")
		fs.DurationVar(&o.timeout, "timeout", 5*time.Minute, "How long -wait waits.")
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

func (o *encryptionStatusOptions) run(in *invocation) int {
	if o.dc != "" && o.local {
		return in.fail("Give either -datacenter or -local-only, not both")
	}
	if o.wait != "" {
		return o.await(in.ctx, in)
	}
	term := in.env.terminal()
	show := func(status *wire.EncryptionStatus) {
		switch {
		case o.json:
			in.printJSON(status, 4)
		case o.watch && term.redraw:
			fmt.Fprint(in.env.stdout, clearScreen)
			fallthrough
		default:
			in.ui.Output(encryptionText(status, time.Now(), term.colour))
		}
	}
	code := 1
	for first := true; ; first = false {
		status, err := o.ask(in.ctx, in)
		switch {
		case err != nil && in.ctx.Err() != nil && !first:
			return code // interrupted
		case err != nil:
			code = 1
			in.fail("Error asking for the cluster's encryption: %s", err)
		default:
			if code = 2; status.Verdict.Strict {
				code = 0
			}
			if !first && !o.json && !term.redraw {
				in.ui.Output("")
			}
			show(status)
		}
		if !o.watch || pause(in.ctx, watchEvery) != nil {
			return code
		}
	}
}

// ask connects, asks once and closes the connection. With -watch the agent may restart between
// two requests.
func (o *encryptionStatusOptions) ask(ctx context.Context, in *invocation) (*wire.EncryptionStatus, error) {
	c, _, err := in.dialAgent(ctx)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Encryption(ctx, wire.EncryptionRequest{Datacenter: o.dc, LocalOnly: o.local}, false)
}

// Escapes for the colours of a good, a doubtful and a bad state, and to end a colour.
const (
	good = "\x1b[32m"
	fair = "\x1b[33m"
	bad  = "\x1b[31m"
	off  = "\x1b[0m"
)

// encryptionText returns the table of the agents, followed by the verdict in words.
func encryptionText(s *wire.EncryptionStatus, now time.Time, colour bool) string {
	rows := [][]string{{"Node", "DC", "Gossip", "Key", "RPC", "Role", "Days left", "Plaintext seen"}}
	for i := range s.Rows {
		rows = append(rows, encryptionCells(&s.Rows[i], now))
	}
	lines := strings.Split(table(rows), "\n")
	for i := range s.Rows {
		lines[i+1] = paint(lines[i+1], rowColour(&s.Rows[i]), colour)
	}
	for i := range s.Rows {
		r := &s.Rows[i]
		switch {
		case r.Note == "":
		case r.Node == "" && r.Datacenter == "":
			lines = append(lines, clean("other datacenters: "+r.Note))
		default:
			lines = append(lines, clean(encryption.FindingText(wire.EncryptionFinding{Node: r.Node, Datacenter: r.Datacenter, Why: r.Note})))
		}
	}
	return strings.Join(append(append(lines, ""), linesText(encryption.Words(s, program), colour)...), "\n")
}

// linesText returns lines for the terminal.
func linesText(lines []encryption.Line, colour bool) (out []string) {
	for _, l := range lines {
		text := strings.Repeat("  ", l.Indent)
		for _, span := range l.Spans {
			text += paint(clean(span.Text), colours[span.Mood], colour)
		}
		out = append(out, text)
	}
	return out
}

// colours has the escape for each mood.
var colours = map[encryption.Mood]string{encryption.Good: good, encryption.Fair: fair, encryption.Bad: bad}

func encryptionCells(r *wire.EncryptionRow, now time.Time) []string {
	unknown := "?"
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
	days := "-"
	if !r.CertNotAfter.IsZero() {
		left := r.CertNotAfter.Sub(now)
		days = strconv.Itoa(int(left / (24 * time.Hour)))
		if left < 0 {
			days = "expired"
		}
	}
	key := cmp.Or(r.Key, r.KeyWAN, "-")
	if n := len(r.OtherKeys); n > 0 {
		key += fmt.Sprintf(" +%d", n)
	}
	return []string{name, cmp.Or(r.Datacenter, "-"), gossip, key, rpc, cmp.Or(r.Certificate, "-"), days, cmp.Or(encryption.PlaintextSeen(r), "-")}
}

// rowColour returns the colour for how well an agent encrypts.
func rowColour(r *wire.EncryptionRow) string {
	switch lowest := encryption.Lowest(r); {
	case lowest == tlsutil.Strict && !r.PlainAPI:
		return good
	case lowest <= tlsutil.Plain:
		return bad
	}
	return fair
}

func paint(s, with string, colour bool) string {
	if !colour || with == "" {
		return s
	}
	return with + s + off
}
