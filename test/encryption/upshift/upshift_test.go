// Package upshift takes whole clusters that run up the two ladders of the
// encryption guide, and down again, by reload: what an operator is told on the
// way is compared with what packets on the wire say, with what every agent sees
// of every other, with calls that run meanwhile and with events that are fired.
package upshift

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// patient waits at each step until it is called safe, which for the last one of
// gossip takes a minute without plaintext.
var patient = flag.Bool("patient", false, "wait till encryption status calls each step safe")

// turns is how often TestSecureRandomKills changes the encryption of its cluster.
var turns = flag.Int("turns", 1, "how often a cluster changes its encryption while agents are killed")

func TestMain(m *testing.M) {
	harness.Parallel(4)
	os.Exit(harness.Main(m))
}

// marker is in the name of every agent, and so in every probe of a member. It is
// random, so that what is compressed has it in clear as well.
const marker = "zq7kxv3w"

const (
	guideKey = harness.GossipKey
	otherKey = "HKiPFfpCLHZgLGXdxRBDAwbhDYjfjQGm3R3dFEtIY2c="
	shortKey = "cg8StVXbQJ0gPvMd9o7yrg==" // of 16 bytes
)

type keys = map[string]any

// steadyLeader has a leader outlast the pauses of a busy machine. One that ends is still replaced at once, because its port refuses
// connections. Calls wait while two elections follow each other.
var steadyLeader = keys{"raft_multiplier": 5, "leave_drain_time": "100ms", "rpc_hold_timeout": "20s"}

// flow is one kind of traffic (LAN, WAN, RPC) of the agent at an address: what it
// sends by gossip, and both ways of what it dials for RPC.
type flow struct{ ip, kind string }

// seen is what was seen of a flow; clear are the packets that had marker in them.
type seen struct {
	packets, clear int
	sample         string
}

// The rounds of the guide.
var (
	noTLS   = keys{}
	tlsOff  = tlsKeys(false)
	tlsOn   = tlsKeys(true)
	plain   = keys{}
	ready   = gossipKeys(false, false)
	sending = gossipKeys(false, true)
	strict  = gossipKeys(true, true)
)

func gossipKeys(in, out bool) keys {
	return keys{"encrypt": guideKey, "encrypt_verify_incoming": in, "encrypt_verify_outgoing": out}
}

func tlsKeys(verify bool) keys {
	return keys{
		"ca_file": "ca.pem", "cert_file": "cert.pem", "key_file": "key.pem",
		"verify_incoming": verify, "verify_outgoing": verify, "verify_server_hostname": verify,
	}
}

// with is keys with others in their place.
func with(k keys, more ...keys) keys {
	k = maps.Clone(k)
	for _, m := range more {
		maps.Copy(k, m)
	}
	return k
}

// fleet is a cluster of which the test knows where every agent is on the ladders.
type fleet struct {
	t testing.TB
	*harness.Cluster
	rungs map[*harness.Agent]rungs
	turns int
}

type rungs struct{ gossip, rpc string }

// newFleet makes an empty cluster that has neither raced nor panicked at the end.
func newFleet(t testing.TB) *fleet {
	t.Helper()
	return newFleetIn(t, harness.New(t, t.TempDir()))
}

func newFleetIn(t testing.TB, c *harness.Cluster) *fleet {
	t.Helper()
	c.CheckAtEnd()
	return &fleet{t: t, Cluster: c, rungs: map[*harness.Agent]rungs{}}
}

// add adds an agent to a datacenter. more are what it is told besides.
func (f *fleet) add(name, dc string, server bool, more keys) *harness.Agent {
	f.t.Helper()
	name += "-" + marker
	a := f.AddClient
	if server {
		a = f.AddServer
	}
	agent := a(name)
	// With so few members Serf loses one broadcast in about fifty for one of them,
	// until the next push and pull. What is lost here we have lost. A reload waits
	// till its new tags have been sent, hence the short interval. No agent is killed: one
	// that does not answer at once is busy.
	agent.Set(with(keys{
		"datacenter":  dc,
		"gossip_lan":  keys{"retransmit_mult": 10, "gossip_interval": "50ms", "suspicion_mult": 20},
		"gossip_wan":  keys{"retransmit_mult": 10, "probe_interval": "500ms", "gossip_interval": "50ms", "suspicion_mult": 20},
		"performance": steadyLeader,
	}, more))
	f.config(agent, plain, noTLS)
	f.rungs[agent] = rungs{"plain", "plain"}
	return agent
}

// issue gives every agent a certificate of its role.
func (f *fleet) issue(ca *harness.CA, agents ...*harness.Agent) {
	f.t.Helper()
	for _, a := range agents {
		cert, err := ca.Issue(time.Now().Add(24*time.Hour), harness.RoleName(a.Server, a.Datacenter), "localhost")
		harness.Must(f.t, err)
		harness.Must(f.t, a.Put(map[string][]byte{"ca.pem": ca.PEM, "cert.pem": cert.CertPEM, "key.pem": cert.KeyPEM}))
	}
}

// config writes an agent's configuration.
func (f *fleet) config(a *harness.Agent, parts ...keys) {
	f.t.Helper()
	b, err := json.MarshalIndent(with(keys{}, parts...), "", "  ")
	harness.Must(f.t, err)
	harness.Must(f.t, a.Config(map[string][]byte{"agent.json": b}))
}

// way is one of the ways to have an agent read its files again. It returns what
// was answered, if anything is.
type way func(a *harness.Agent, words bool) (string, error)

// logged waits for what the log says of a reload since a mark. Every way waits for it:
// the log is read a moment late, and the next reload would take it for its own.
func logged(a *harness.Agent, mark int) (string, error) {
	return a.Log().Wait(mark, `configuration reloaded|reload refused`)
}

func byCommand(a *harness.Agent, words bool) (string, error) {
	mark := a.Log().Mark()
	args := []string{"reload"}
	if words {
		args = append(args, "-allow-lower-security")
	}
	r, err := a.CLI(a.Dir, args...)
	if err == nil && r.Code != 0 {
		err = fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
	}
	_, late := logged(a, mark)
	return r.Stdout + r.Stderr, cmp.Or(err, late)
}

func byAPI(a *harness.Agent, words bool) (string, error) {
	path := "/v1/agent/reload"
	if words {
		path += "?allow-lower-security"
	}
	mark := a.Log().Mark()
	b, err := a.Do("PUT", path, nil)
	_, late := logged(a, mark)
	return strings.ReplaceAll(string(b), `\u003e`, ">"), cmp.Or(err, late)
}

// bySignal cannot say the words: they are in the files.
func bySignal(a *harness.Agent, _ bool) (string, error) {
	mark := a.Log().Mark()
	if err := a.Signal(syscall.SIGHUP); err != nil {
		return "", err
	}
	line, err := logged(a, mark)
	if err == nil && strings.Contains(line, "reload refused") {
		err = errors.New(line)
	}
	return a.Log().Since(mark), err
}

var ways = []way{byCommand, bySignal, byAPI}

const signalled = 1 // of ways

// to takes an agent to rungs by the way whose turn it is, and returns what that
// says. Its files must be there.
func (f *fleet) to(a *harness.Agent, r rungs, words bool, parts ...keys) (said string) {
	f.t.Helper()
	return f.together([]*harness.Agent{a}, r, words, parts...)[0]
}

// together is to for several agents that reload at the same time. It returns what each says.
func (f *fleet) together(agents []*harness.Agent, r rungs, words bool, parts ...keys) []string {
	f.t.Helper()
	said, errs := make([]string, len(agents)), make([]error, len(agents))
	var reloads sync.WaitGroup
	for i, a := range agents {
		k, turn := with(keys{}, parts...), f.turns%len(ways)
		f.turns++
		if words && turn == signalled {
			k["reload_allow_lower_security"] = true
		}
		f.config(a, k)
		reloads.Go(func() { said[i], errs[i] = ways[turn](a, words) })
	}
	reloads.Wait()
	for i, a := range agents {
		before := f.rungs[a]
		if errs[i] != nil {
			f.t.Fatalf("%s, %v -> %v: %v", a.Name, before, r, errs[i])
		}
		f.rungs[a] = r
		if before.gossip != r.gossip && !strings.Contains(said[i], "gossip LAN: "+before.gossip+" -> "+r.gossip) {
			f.t.Errorf("%s, %v -> %v: the answer is %q", a.Name, before, r, said[i])
		}
		if before.rpc != r.rpc && !strings.Contains(said[i], "RPC: "+before.rpc+" -> "+r.rpc) {
			f.t.Errorf("%s, %v -> %v: the answer is %q", a.Name, before, r, said[i])
		}
	}
	return said
}

// status is what "encryption status -json" answers and its exit code.
func status(a *harness.Agent) (s wire.EncryptionStatus, code int, err error) {
	r, err := a.CLI(a.Dir, "encryption", "status", "-json")
	if err != nil {
		return s, 0, err
	}
	if r.Code != 0 && r.Code != 2 {
		return s, r.Code, fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
	}
	return s, r.Code, json.Unmarshal([]byte(r.Stdout), &s)
}

var postures = []string{"plain", "ready", "sending", "strict"}

// right compares a status with where the agents are.
func (f *fleet) right(s wire.EncryptionStatus, code int) error {
	if len(s.Rows) != len(f.rungs) {
		return fmt.Errorf("%d rows", len(s.Rows))
	}
	all := true
	low := map[string]int{"WAN": 3, "": 3} // the lowest rung, by pool, "" for RPC
	for a, r := range f.rungs {
		i := slices.IndexFunc(s.Rows, func(row wire.EncryptionRow) bool { return row.Node == a.Name })
		if i < 0 {
			return fmt.Errorf("no row of %s", a.Name)
		}
		row := s.Rows[i]
		wan := ""
		if a.Server {
			wan = r.gossip
		}
		if row.Source != wire.EncryptionFromReport || row.Status != "alive" || row.Datacenter != a.Datacenter || row.Server != a.Server {
			return fmt.Errorf("%s: the row is from %s: %s", a.Name, row.Source, row.Note)
		}
		if row.Gossip != r.gossip || row.GossipWAN != wan || row.RPC != r.rpc {
			return fmt.Errorf("%s is gossip %s, WAN %q, RPC %s, and should be %+v", a.Name, row.Gossip, row.GossipWAN, row.RPC, r)
		}
		all = all && r == rungs{"strict", "strict"} && row.VerifyServerHostname
		g := slices.Index(postures, r.gossip)
		lan := "LAN " + a.Datacenter
		if _, there := low[lan]; !there {
			low[lan] = 3
		}
		low[lan], low[""] = min(low[lan], g), min(low[""], slices.Index(postures, r.rpc))
		if a.Server {
			low["WAN"] = min(low["WAN"], g)
		}
	}
	if len(s.Verdict.Damage) > 0 {
		return fmt.Errorf("it says that something is broken: %+v", s.Verdict.Damage)
	}
	if s.Verdict.Strict != all || (code == 0) != all || all != (s.Verdict.Weakest == "") {
		return fmt.Errorf("exit %d, strict %t, weakest %q, and everything strict is %t", code, s.Verdict.Strict, s.Verdict.Weakest, all)
	}
	if len(s.Verdict.Ladders) != len(low) {
		return fmt.Errorf("%d ladders, not %d", len(s.Verdict.Ladders), len(low))
	}
	for _, l := range s.Verdict.Ladders {
		at := low[strings.TrimSpace(l.Pool+" "+l.Datacenter)]
		next := ""
		if at < 3 {
			next = postures[at+1]
		}
		if l.Step != postures[at] || l.Next != next {
			return fmt.Errorf("%s %s %s is at %q, next is %q, and should be %s and %q", l.Traffic, l.Pool, l.Datacenter, l.Step, l.Next, postures[at], next)
		}
	}
	return nil
}

// told waits until an agent's status is right, and returns it.
func (f *fleet) told(a *harness.Agent) (s wire.EncryptionStatus) {
	f.t.Helper()
	harness.Must(f.t, harness.Poll(a.Name+" to say where the cluster is", func() error {
		var code int
		var err error
		if s, code, err = status(a); err == nil {
			err = f.right(s, code)
		}
		return err
	}))
	return s
}

// safe checks that a status calls every next step safe, but for those of the
// ladders named, which it must not.
func safe(t testing.TB, s wire.EncryptionStatus) {
	t.Helper()
	for _, l := range s.Verdict.Ladders {
		if l.Next == "" {
			continue
		}
		for _, b := range l.Blocks {
			// All send encrypted, and the last plaintext was less than a minute ago.
			if l.Next != "strict" || l.Traffic != "gossip" || b.EndsInSeconds == 0 {
				t.Errorf("%s %s %s holds back %s: %s: %s", l.Traffic, l.Pool, l.Datacenter, l.Next, b.Node, b.Why)
			}
		}
		if l.Safe != (len(l.Blocks) == 0) {
			t.Errorf("%s %s %s: safe %t with %d blocks", l.Traffic, l.Pool, l.Datacenter, l.Safe, len(l.Blocks))
		}
		if l.Traffic == "rpc" && l.Step == "ready" && l.SafeTo != "strict" {
			t.Errorf("RPC may go to %q at once, and not to strict", l.SafeTo)
		}
	}
}

// onWire compares a status with what is sent: who says that it sends in clear is
// seen to, and who says that it encrypts is not.
func onWire(t testing.TB, k *capture, agents []*harness.Agent, s wire.EncryptionStatus) {
	t.Helper()
	k.reset()
	most := map[bool]int{true: 1, false: 4} // packets to wait for, by clear
	for _, row := range s.Rows {
		i := slices.IndexFunc(agents, func(a *harness.Agent) bool { return a.Name == row.Node })
		a := agents[i]
		for _, want := range []struct{ kind, rung string }{{"LAN", row.Gossip}, {"WAN", row.GossipWAN}, {"RPC", row.RPC}} {
			if want.rung == "" {
				continue
			}
			inClear := want.rung == "plain" || want.rung == "ready"
			err := harness.Poll(a.Name+"'s "+want.kind, func() error {
				got := k.of(a, want.kind)
				if n := map[bool]int{true: got.clear, false: got.packets}[inClear]; n < most[inClear] {
					return fmt.Errorf("%d of %d packets in clear", got.clear, got.packets)
				}
				return nil
			})
			got := k.of(a, want.kind)
			switch {
			case err != nil:
				t.Errorf("it says %s: %v", want.rung, err)
			case !inClear && got.clear > 0:
				t.Errorf("%s says that its %s is %s, and %d of %d packets are in clear: %s", a.Name, want.kind, want.rung, got.clear, got.packets, got.sample)
			}
		}
	}
}
