package encryption

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// encryptionStatus is the answer of "encryption status -json" on an agent.
func encryptionStatus(t testing.TB, a *harness.Agent, args ...string) (s wire.EncryptionStatus, errText string, code int) {
	t.Helper()
	r, err := a.CLI(a.Dir, append([]string{"encryption", "status", "-json"}, args...)...)
	harness.Must(t, err)
	if r.Code == 1 {
		return s, r.Stderr, r.Code
	}
	if err := json.Unmarshal([]byte(r.Stdout), &s); err != nil {
		t.Fatalf("%s\n%s", err, r.Stdout)
	}
	return s, r.Stderr, r.Code
}

// A cluster in which one agent is ready, one plain and one strict; then the same
// agents, all strict, with a second datacenter.
func TestEncryptionStatus(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	s1, c2, c3 := c.AddServer("s1"), c.AddClient("c2"), c.AddClient("c3")
	harness.ShortenRPCHold(s1)
	harness.Configure(t, s1, harness.Keys{"bootstrap": true, "encrypt": harness.GossipKey, "encrypt_verify_incoming": false,
		"encrypt_verify_outgoing": false})
	harness.Configure(t, c2, harness.Keys{})
	harness.Configure(t, c3, harness.Keys{"encrypt": harness.GossipKey})
	harness.Must(t, s1.Start())
	harness.Must(t, c2.Start())
	harness.ShortenRPCHold(c3)
	harness.Await(t, "the first RPC", c2.RPC)
	for _, a := range []*harness.Agent{s1, c2} { // a client says the same as a server
		harness.AwaitEncryptionStatus(t, a, 2, "plain", "Gossip LAN dc1: some agents are still plain.",
			"1 of 2 agents has done that. It is safe.", "The lowest step is c2: gossip plain, RPC plain.")
	}
	s, _, _ := encryptionStatus(t, s1, "-local-only")
	if len(s.Rows) != 2 || s.Rows[0].Source != wire.EncryptionFromReport || s.Rows[1].Source != wire.EncryptionFromReport {
		t.Errorf("%+v", s.Rows)
	}
	if s.Rows[1].Key == "" || s.Rows[1].Key == harness.GossipKey || !fingerprint.MatchString(s.Rows[1].Key) {
		t.Errorf("the key is shown as %q", s.Rows[1].Key)
	}

	// The strict one refuses what it is answered, and is taken for dead.
	harness.Must(t, c3.Start())
	harness.AwaitEncryptionStatus(t, s1, 2, "c3 (failed)",
		"c3: other agents see it as down, perhaps because it refuses plaintext, which c2 and s1 send",
		"Broken now, because a step was taken too early")
	// It knows nobody itself, and says what it does not know.
	harness.AwaitEncryptionStatus(t, c3, 2, "other datacenters: it could not be queried: no server responded", "Gossip LAN dc1: strict")

	// The API has the same answer, and an agent's own.
	var byHTTP wire.EncryptionStatus
	harness.Must(t, s1.GetJSON("/v1/operator/encryption", &byHTTP))
	if len(byHTTP.Rows) != 3 || len(byHTTP.Verdict.Damage) == 0 || byHTTP.Verdict.Strict {
		t.Errorf("over HTTP: %+v", byHTTP)
	}
	var own wire.EncryptionStatus
	harness.Must(t, c2.GetJSON("/v1/agent/encryption", &own))
	if len(own.Rows) != 1 || own.Rows[0].Node != "c2" || own.Rows[0].Report == nil || own.Rows[0].Report.RPC.Listens {
		t.Errorf("an agent of itself: %+v", own)
	}

	for _, a := range []*harness.Agent{c3, c2, s1} {
		a.Kill() // a client that leaves takes four seconds
	}
	ca := harness.MustCA(t, "CA")
	s4 := c.AddServer("s4")
	s4.Set(harness.Keys{"datacenter": "dc2"})
	harness.Must(t, c.Strict(ca, harness.Keys{"bootstrap": true, "ports": harness.Keys{"https": -1}}))
	harness.Must(t, c.StartAll())
	harness.Await(t, "the first RPC", c2.RPC)
	r, err := s1.CLI(s1.Dir, "join", "-wan", s4.IP)
	harness.Must(t, err)
	if r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	for _, a := range []*harness.Agent{s1, c3, s4} {
		text := harness.AwaitEncryptionStatus(t, a, 0, "Everything is strict.", "dc2  strict", "c3", "Gossip WAN: strict.", "RPC: strict.")
		if strings.Contains(text, "Broken") || strings.Contains(text, "?") {
			t.Errorf("%s:\n%s", a.Name, text)
		}
	}
	if s, _, code := encryptionStatus(t, c2, "-datacenter=dc2"); code != 0 || len(s.Rows) != 1 || s.Rows[0].Node != "s4" {
		t.Errorf("of dc2: exit %d, %+v", code, s.Rows)
	}
	if _, text, code := encryptionStatus(t, c2, "-datacenter=dc9"); code != 1 || !strings.Contains(text, "No path to datacenter") {
		t.Errorf("of a datacenter that is not there: exit %d, %s", code, text)
	}

	s4.Kill()
	harness.AwaitEncryptionStatus(t, s1, 2, "datacenter dc2: it could not be queried", "The lowest step is datacenter dc2")
	if s, _, code := encryptionStatus(t, s1, "-local-only"); code != 0 || len(s.Rows) != 3 {
		t.Errorf("of dc1 alone: exit %d, %+v", code, s.Rows)
	}
}

// While "lictor secure" changes the cluster, the status names the agent for which all others wait.
func TestEncryptionStatusOfSecure(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	s1, c2, c3 := c.AddServer("s1"), c.AddClient("c2"), c.AddClient("c3")
	harness.Configure(t, s1, harness.Keys{"bootstrap": true})
	harness.Configure(t, c2, harness.Keys{})
	harness.Configure(t, c3, harness.Keys{})
	inTheWay := filepath.Join(c3.DataDir(), "authority", "adoption.pem") // c3 cannot keep a key, so the cluster cannot go on without it
	harness.Must(t, os.MkdirAll(inTheWay, 0o700))
	harness.Must(t, c.StartAll())
	harness.Await(t, "the first RPC", c3.RPC)
	harness.AwaitEncryptionStatus(t, s1, 2, "The next step is \"ready\": set encrypt", "To take all steps with one command: lictor secure")

	harness.Must(t, c3.Signal(syscall.SIGSTOP))
	_, err := s1.Do("PUT", "/v1/operator/secure", []byte(`{"Target": "strict"}`))
	harness.Must(t, err)
	for _, a := range []*harness.Agent{s1, c2} {
		harness.AwaitEncryptionStatus(t, a, 2, `lictor secure, dc1: taking step "ready", on the way to "strict". 2 of 3 agents have taken it.`,
			"Waiting for:\n    c3: it ")
	}
	s, _, _ := encryptionStatus(t, s1)
	if len(s.Secure) != 1 || s.Secure[0].Step != "ready" || s.Secure[0].Done || len(s.Secure[0].Waiting) != 1 {
		t.Errorf("as JSON: %+v", s.Secure)
	}

	wait := func(timeout string) harness.Result {
		r, err := c2.CLI(c2.Dir, "encryption", "status", "-wait=strict", "-timeout="+timeout)
		harness.Must(t, err)
		return r
	}
	if r := wait("100ms"); r.Code != 2 || !strings.Contains(r.Stderr, "\n  c3: ") || !strings.Contains(r.Stderr, "Waiting for:\n    c3: ") {
		t.Errorf("waiting for an agent that hangs: exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	harness.Must(t, os.Remove(inTheWay))
	harness.Must(t, c3.Signal(syscall.SIGCONT))
	if r := wait("1m"); r.Code != 0 || !strings.Contains(r.Stdout, `Gossip and RPC on every agent have reached "strict".`) {
		t.Errorf("waiting for all agents: exit %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	harness.AwaitEncryptionStatus(t, c2, 0, `lictor secure, dc1: done. The agents have reached "strict".`, "Everything is strict.")

	// An agent that hangs is alive in gossip for some more seconds. It may be anything but strict.
	harness.Must(t, c3.Signal(syscall.SIGSTOP))
	r, err := s1.CLI(s1.Dir, "encryption", "status")
	harness.Must(t, err)
	if r.Code != 2 || !strings.Contains(r.Stdout, "No response from c3. It is unknown whether everything is strict.") || strings.Contains(r.Stdout, "Everything is strict") {
		t.Errorf("exit %d while an agent hangs:\n%s", r.Code, r.Stdout)
	}
	harness.Must(t, c3.Signal(syscall.SIGCONT))
	harness.AwaitEncryptionStatus(t, s1, 0, "Everything is strict.")
}

// An agent with another gossip key sees itself alone, and does not call that
// strict. Those that refuse it stay so.
func TestEncryptionStatusApart(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	c := harness.NewChecked(t)
	ca, more := harness.MustCA(t, "CA"), harness.Keys{"bootstrap": true, "ports": harness.Keys{"https": -1}}
	s1, c2 := c.AddServer("s1"), c.AddClient("c2")
	harness.Must(t, c.Strict(ca, more))
	harness.Must(t, s1.Start())
	harness.AwaitEncryptionStatus(t, s1, 0, "Everything is strict.", "This covers only s1")
	harness.Must(t, c2.Start())
	s3 := c.AddServer("s3") // which the others are not told to join
	harness.Must(t, c.Strict(ca, more))
	s3.Set(harness.Keys{"encrypt": harness.OtherGossipKey})
	harness.Must(t, s3.Start())
	harness.AwaitEncryptionStatus(t, s3, 2, "Gossip LAN dc1: strict.", "Broken now",
		"s3: its gossip with "+s1.IP+" failed, and it does not see that agent as alive",
		"The lowest step is s3: gossip strict, RPC strict, broken now.", "This covers only s3")
	proved, err := s3.CLI(s3.Dir, "encryption", "verify")
	harness.Must(t, err)
	if proved.Code != 1 {
		t.Errorf("exit %d of a proof by who is apart", proved.Code)
	}
	harness.WantMatch(t, "the proof", proved.Stdout, "Not strict: this agent cannot gossip with another one: .*"+s1.IP)
	if text := harness.AwaitEncryptionStatus(t, s1, 0, "Warnings:", s3.IP, "Everything is strict."); strings.Contains(text, "covers only") {
		t.Error(text)
	}
}
