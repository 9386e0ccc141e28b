package security

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"lictor/agent/encryption"
	"lictor/command/cli"
	"lictor/command/clitest"
	"lictor/rpc/wire"
)

// mixed is a cluster that is partly encrypted. One name contains control characters.
func mixed() *wire.EncryptionStatus {
	return &wire.EncryptionStatus{
		Rows: []wire.EncryptionRow{
			{Node: "s1", Datacenter: "dc1", Server: true, Status: "alive", Source: wire.EncryptionFromReport, Gossip: "strict", GossipWAN: "ready",
				Key: "00112233aabbccdd", OtherKeys: []string{"ffeeddccbbaa0099"}, RPC: "strict", VerifyServerHostname: true,
				Certificate: "server", CertNotAfter: time.Now().Add(50 * time.Hour), PlaintextRPC: &wire.EncryptionSeen{AgoSeconds: 75, From: "10.0.0.2"}},
			{Node: "c\x1b[2J", Datacenter: "dc1", Status: "failed", Source: wire.EncryptionFromTag, Note: "it is down\nreally", Gossip: "ready", RPC: "ready",
				Certificate: "client", CertNotAfter: time.Now().Add(-time.Hour), PlaintextGossip: &wire.EncryptionSeen{AgoSeconds: -1}},
			{Datacenter: "dc2", Source: wire.EncryptionUnreachable, Note: "it could not be queried: no path"},
		},
		Verdict: wire.EncryptionVerdict{
			Weakest: "datacenter dc2: it could not be asked",
			Ladders: []wire.EncryptionLadder{
				{Traffic: "gossip", Pool: "LAN", Datacenter: "dc1", Agents: 2, Step: "ready", Next: "sending", AtNext: 1, Settings: "encrypt_verify_outgoing = true", Safe: true, SafeTo: "sending"},
				{Traffic: "gossip", Pool: "LAN", Datacenter: "dc2"},
				{Traffic: "gossip", Pool: "WAN", Agents: 1, Step: "plain", Next: "ready", Settings: "encrypt",
					Blocks: []wire.EncryptionFinding{{Datacenter: "dc2", Why: "it could not be asked"}}},
				{Traffic: "gossip", Pool: "LAN", Datacenter: "dc3", Agents: 1, Step: "strict"},
				{Traffic: "gossip", Pool: "LAN", Datacenter: "dc4", Agents: 2, Step: "strict", Blocks: []wire.EncryptionFinding{{Node: "old", Datacenter: "dc4", Why: "it is down"}}},
				{Traffic: "rpc", Agents: 2, Step: "ready", Next: "sending", Settings: "verify_outgoing = true", Safe: true, SafeTo: "strict"},
			},
			Damage:   []wire.EncryptionFinding{{Node: "c\x1b[2J", Datacenter: "dc1", Why: "it sends plaintext"}, {Why: "and 3 more"}},
			Warnings: []wire.EncryptionFinding{{Node: "s1", Datacenter: "dc1", Why: "it serves the API in plaintext"}},
		},
	}
}

const mixedText = "Node               DC   Gossip             Key                  RPC            Role    Days left  Plaintext seen\n" +
	"s1                 dc1  strict, WAN ready  00112233aabbccdd +1  strict, names  server  2          RPC 1m15s ago from 10.0.0.2\n" +
	"c\\x1b[2J (failed)  dc1  ready              -                    ready          client  expired    gossip recently\n" +
	"-                  dc2  ?                  ?                    ?              ?       ?          ?\n" +
	"c\\x1b[2J: it is down\\nreally\n" +
	"datacenter dc2: it could not be queried: no path\n" +
	"\n" +
	"Gossip LAN dc1: every known live agent is at least ready.\n" +
	"  The next step is \"sending\": set encrypt_verify_outgoing = true. 1 of 2 agents has done that. It is safe.\n" +
	"Gossip LAN dc2: unknown.\n" +
	"Gossip WAN: all agents are plain.\n" +
	"  The next step is \"ready\": set encrypt. 0 of 1 agent has done that. It is NOT safe yet:\n" +
	"    datacenter dc2: it could not be asked\n" +
	"Gossip LAN dc3: strict.\n" +
	"Gossip LAN dc4: strict, except for:\n" +
	"    old: it is down\n" +
	"RPC: every known live agent is at least ready.\n" +
	"  The next step is \"sending\": set verify_outgoing = true. 0 of 2 agents have done that. It is safe, and so is going directly to strict.\n" +
	"\n" +
	"Broken now, because a step was taken too early, or because of a wrong key or certificate:\n" +
	"  c\\x1b[2J: it sends plaintext\n" +
	"  and 3 more\n" +
	"\n" +
	"Warnings:\n" +
	"  s1: it serves the API in plaintext\n" +
	"\n" +
	"It is unknown whether DNS and the local port on s1 are open to the network.\n" +
	"Not everything is strict. The lowest step is datacenter dc2: it could not be asked.\n" +
	"This covers only s1, which sees no other live agent. If there should be others, lictor members shows why they are missing.\n"

func TestEncryptionStatus(t *testing.T) {
	strict := &wire.EncryptionStatus{Verdict: wire.EncryptionVerdict{Strict: true}}
	hanging := &wire.EncryptionStatus{Verdict: wire.EncryptionVerdict{Silent: []wire.EncryptionFinding{{Node: "c2"}, {Why: "and 3 more"}}}}
	for _, c := range []struct {
		name, args  string
		agent       *clitest.FakeAgent
		status      int
		out, errOut string
		req         wire.EncryptionRequest
	}{
		{"mixed", "encryption status", &clitest.FakeAgent{Status: mixed()}, 2, mixedText, "", wire.EncryptionRequest{}},
		{"strict", "encryption status -local-only", &clitest.FakeAgent{Status: strict}, 0, "~Everything is strict.\n", "", wire.EncryptionRequest{LocalOnly: true}},
		{"no answer", "encryption status", &clitest.FakeAgent{Status: hanging}, 2, "~\nNo response from c2, and 3 more. It is unknown whether everything is strict.\n", "", wire.EncryptionRequest{}},
		{"a datacenter", "encryption status -datacenter=dc2", &clitest.FakeAgent{Status: strict}, 0, "~Everything", "", wire.EncryptionRequest{Datacenter: "dc2"}},
		{"both", "encryption status -datacenter=dc2 -local-only", &clitest.FakeAgent{Status: strict}, 1, "", "Use either -datacenter or -local-only", wire.EncryptionRequest{}},
		{"arguments", "encryption status x", &clitest.FakeAgent{Status: strict}, 1, "", "Too many arguments", wire.EncryptionRequest{}},
		{"an error", "encryption status", &clitest.FakeAgent{Err: errors.New("boom\x1b[2J")}, 1, "", "Error getting the encryption status: boom\\x1b[2J\n", wire.EncryptionRequest{}},
		{"nobody there", "encryption status", nil, 1, "", "nobody there", wire.EncryptionRequest{}},
		{"group", "encryption", nil, 1, "", "Usage: lictor encryption <subcommand>", wire.EncryptionRequest{}},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := clitest.Run(t, c.agent, nil, strings.Fields(c.args)...)
			part, contains := strings.CutPrefix(c.out, "~")
			if got.Status != c.status || !contains && got.Out != c.out || !strings.Contains(got.Out, part) || !strings.Contains(got.ErrOut, c.errOut) {
				t.Errorf("status %d, output\n%s\nwant %d\n%s\nand %q, want %q", got.Status, got.Out, c.status, c.out, got.ErrOut, c.errOut)
			}
			if c.agent == nil {
				return
			}
			if c.agent.EncryptionReq != c.req || c.agent.EncryptionSelf {
				t.Errorf("asked for %+v, want %+v", c.agent.EncryptionReq, c.req)
			}
			if len(c.agent.Calls) > 0 && !c.agent.IsClosed {
				t.Error("the connection was not closed")
			}
		})
	}
}

// A step that is safe only for the WAN pool must wait, because the same settings apply to
// the LAN pool.
func TestWANWaitsForLAN(t *testing.T) {
	ladder := func(pool, step, next string, safe bool) wire.EncryptionLadder {
		return wire.EncryptionLadder{Traffic: "gossip", Pool: pool, Agents: 3, Step: step, Next: next, Settings: "x = true", Safe: safe, SafeTo: next}
	}
	const waits, safe = "Wait for the LAN pool first: the same settings apply to it.", "It is safe."
	for _, c := range []struct {
		name     string
		lan, wan wire.EncryptionLadder
		want     string
	}{
		{"a rung behind", ladder("LAN", "plain", "ready", true), ladder("WAN", "ready", "sending", true), waits},
		{"the LAN not safe", ladder("LAN", "sending", "strict", false), ladder("WAN", "sending", "strict", true), waits},
		{"nothing known of the LAN", ladder("LAN", "", "", false), ladder("WAN", "sending", "strict", true), waits},
		{"both safe", ladder("LAN", "sending", "strict", true), ladder("WAN", "sending", "strict", true), safe},
		{"the LAN is further", ladder("LAN", "strict", "", false), ladder("WAN", "sending", "strict", true), safe},
		{"the WAN not safe", ladder("LAN", "plain", "ready", true), ladder("WAN", "sending", "strict", false), "It is NOT safe yet:"},
	} {
		v := &wire.EncryptionVerdict{Ladders: []wire.EncryptionLadder{c.lan, c.wan}}
		_, text, _ := strings.Cut(strings.Join(linesText(encryption.Words(&wire.EncryptionStatus{Verdict: *v}, cli.Program), noColours), "\n"), "Gossip WAN: ")
		if !strings.Contains(text, " done that. "+c.want) {
			t.Errorf("%s: want %q in\n%s", c.name, c.want, text)
		}
	}
}

// While "lictor secure" runs, the status says how far it is and who is awaited, and does not tell
// the operator to change settings by hand.
func TestEncryptionStatusOfSecure(t *testing.T) {
	s := mixed()
	s.Verdict.Damage = nil
	s.Secure = []wire.SecureSummary{
		{Datacenter: "dc1", Step: "ready", Target: "strict", Agents: 3, Taken: 2, Except: []string{"old"}, Waiting: []wire.SecureWaiting{{Node: "c2\x1b", Why: "it is down"}},
			Outdated: []wire.SecureOutdated{{Node: "s1", Lines: []string{"a.hcl:1: set verify_incoming to true, or remove it"}}}},
		{Datacenter: "dc2", Step: "ready", Target: "ready", Agents: 3, Taken: 3, Done: true},
		{Datacenter: "dc3", Step: "strict", Target: "strict", Agents: 3, Taken: 1},
	}
	got := clitest.Run(t, &clitest.FakeAgent{Status: s}, nil, "encryption", "status")
	for _, want := range []string{
		"lictor secure, dc1: taking step \"ready\", on the way to \"strict\". 2 of 3 agents have taken it.\n" +
			"  Not waiting for old (-except).\n  Waiting for:\n    c2\\x1b: it is down\n" +
			"  s1 has an old setting, which has no effect. a.hcl:1: set verify_incoming to true, or remove it\n",
		"lictor secure, dc2: done. The agents have reached \"ready\".\n",
		"lictor secure, dc3: taking the last step, \"strict\". 1 of 3 agents has taken it.\n",
		"The next step is \"sending\": lictor secure takes it. 1 of 2",
	} {
		if !strings.Contains(got.Out, want) {
			t.Errorf("want %q in\n%s", want, got.Out)
		}
	}
	if strings.Contains(got.Out, "safe") { // it looks for itself whether a step is safe
		t.Error(got.Out)
	}
	s.Secure = s.Secure[1:2]
	if got := clitest.Run(t, &clitest.FakeAgent{Status: s}, nil, "encryption", "status"); !strings.Contains(got.Out, "The next step is \"sending\": run lictor secure. 1 of 2") {
		t.Error(got.Out)
	}
}

// -wait asks until all agents have reached the step, even if the agent restarts meanwhile.
func TestEncryptionStatusWait(t *testing.T) {
	t.Parallel()
	at := func(gossip, rpc string) *wire.EncryptionStatus {
		row := func(name string) wire.EncryptionRow {
			return wire.EncryptionRow{Node: name, Datacenter: "dc1", Server: true, Status: "alive", Source: wire.EncryptionFromReport, Gossip: gossip, RPC: rpc,
				Certificate: "server", CertNotAfter: time.Now().Add(time.Hour), Report: &wire.EncryptionReport{},
				PlainPorts: &wire.EncryptionPlainPorts{}}
		}
		return &wire.EncryptionStatus{Rows: []wire.EncryptionRow{row("s1"), row("s2")}, Verdict: wire.EncryptionVerdict{Weakest: "s2: it serves plain HTTP"}}
	}
	f := &clitest.FakeAgent{Status: at("sending", "sending")}
	f.OnEncryption = func(n int) error {
		switch n {
		case 0:
			return errors.New("it restarts")
		case 2:
			f.Status = at("strict", "strict")
		}
		return nil
	}
	got := clitest.Run(t, f, nil, "encryption", "status", "-wait=strict", "-timeout=20s")
	if want := "Waiting for s1, s2 to reach \"strict\".\nGossip and RPC on every agent have reached \"strict\".\nSomething else is not strict: s2: it serves plain HTTP.\n"; got.Status != 0 || got.Out != want {
		t.Errorf("status %d, output\n%s\n%s", got.Status, got.Out, got.ErrOut)
	}
	for _, c := range []struct {
		args   string
		agent  *clitest.FakeAgent
		status int
		errOut string
	}{
		{"-wait=ready -timeout=5s", &clitest.FakeAgent{Status: at("ready", "sending")}, 0, ""},
		{"-wait=sending -timeout=1ns", &clitest.FakeAgent{Status: at("ready", "sending")}, 2, "Not every agent has reached \"sending\" after 1ns:\n  s1: gossip ready, RPC sending\n  s2: gossip ready, RPC sending\n"},
		{"-wait=strict -timeout=1ns", &clitest.FakeAgent{Err: errors.New("boom")}, 1, "Error getting the encryption status: boom"},
		{"-wait=safe", &clitest.FakeAgent{}, 1, "-wait must be one of ready, sending, strict"},
		{"-wait=strict -watch", &clitest.FakeAgent{}, 1, "Use either -wait or -watch"},
		{"-wait=strict -timeout=0s", &clitest.FakeAgent{}, 1, "-timeout must be positive"},
	} {
		got := clitest.Run(t, c.agent, nil, append([]string{"encryption", "status"}, strings.Fields(c.args)...)...)
		if got.Status != c.status || !strings.Contains(got.ErrOut, c.errOut) {
			t.Errorf("%s: status %d, want %d; %q, want %q", c.args, got.Status, c.status, got.ErrOut, c.errOut)
		}
	}
}

// If only the plaintext of the last minute is in the way of a step, the status says when that ends.
func TestPlaintextEnds(t *testing.T) {
	l := wire.EncryptionLadder{Traffic: "gossip", Pool: "LAN", Agents: 3, Step: "sending", Next: "strict", Blocks: []wire.EncryptionFinding{
		{Node: "s1", Why: "it received plaintext", EndsInSeconds: 12}, {Node: "c2", Why: "it received plaintext", EndsInSeconds: 34},
	}}
	for _, want := range []string{"It is safe in 34 s, if no more plaintext arrives before then:\n    s1: it received", "It is NOT safe yet:\n    s1: it received"} {
		if text := strings.Join(linesText(encryption.Words(&wire.EncryptionStatus{Verdict: wire.EncryptionVerdict{Ladders: []wire.EncryptionLadder{l}}}, cli.Program), noColours), "\n"); !strings.Contains(text, want) {
			t.Errorf("want %q in\n%s", want, text)
		}
		l.Blocks = append(l.Blocks, wire.EncryptionFinding{Node: "c3", Why: "it has no key yet"}) // which does not end by itself
	}
}

func TestEncryptionStatusJSON(t *testing.T) {
	got := clitest.Run(t, &clitest.FakeAgent{Status: mixed()}, nil, "encryption", "status", "-json")
	var back wire.EncryptionStatus
	if err := json.Unmarshal([]byte(got.Out), &back); err != nil || got.Status != 2 {
		t.Fatalf("status %d, %v: %s", got.Status, err, got.Out)
	}
	if len(back.Rows) != 3 || back.Rows[0].PlaintextRPC.From != "10.0.0.2" || back.Verdict.Ladders[0].SafeTo != "sending" {
		t.Errorf("%+v", back)
	}
	if strings.ContainsRune(got.Out, 0x1b) {
		t.Error("a name reaches the terminal as it is")
	}
}

// -watch continues until it is interrupted, even if the agent does not answer for some
// time. The exit status is that of the last answer.
func TestEncryptionStatusWatch(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	f := &clitest.FakeAgent{Status: mixed()}
	f.OnEncryption = func(n int) error {
		switch n {
		case 1:
			return errors.New("it restarts")
		case 2:
			cancel() // with the third answer
		}
		return nil
	}
	got := clitest.RunWithInput(ctx, f, "", nil, "encryption", "status", "-watch")
	if got.Status != 2 || got.Out != mixedText+"\n"+mixedText || !strings.Contains(got.ErrOut, "it restarts") {
		t.Errorf("status %d, output\n%s\n%s", got.Status, got.Out, got.ErrOut)
	}
	if strings.ContainsRune(got.Out, 0x1b) {
		t.Error("the screen is cleared where there is none")
	}
}

func TestTerminal(t *testing.T) {
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	file, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	with := func(f *os.File, vars map[string]string) cli.Terminal {
		return (&cli.Environment{Stdout: f, Getenv: func(k string) string { return vars[k] }}).Terminal()
	}
	if with(file, nil) != (cli.Terminal{}) {
		t.Error("a file is taken for a terminal")
	}
	if st, err := null.Stat(); err != nil || st.Mode()&os.ModeCharDevice == 0 {
		t.Skip("there is no character device to try")
	}
	if with(null, nil) != (cli.Terminal{Colour: true, Redraw: true}) || with(null, map[string]string{"NO_COLOR": "1"}) != (cli.Terminal{Redraw: true}) ||
		with(null, map[string]string{"TERM": "dumb"}) != (cli.Terminal{}) {
		t.Error("NO_COLOR and TERM=dumb are not looked at")
	}
	text := encryptionText(mixed(), time.Now(), true)
	if !strings.Contains(text, cli.ColourGood+"Gossip LAN dc3: strict."+cli.ColourOff) || strings.Contains(text, "\x1b[2J") {
		t.Errorf("%q", text)
	}
	plain := encryptionText(mixed(), time.Now(), false)
	for _, c := range []string{cli.ColourGood, cli.ColourWarning, cli.ColourBad, cli.ColourOff} {
		text = strings.ReplaceAll(text, c, "")
	}
	if text != plain {
		t.Error("colours change more than the colour")
	}
}
