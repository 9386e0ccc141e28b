package upshift

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// What an operator gets wrong while a cluster runs is answered clearly, changes
// nothing, and is over once it is right: nobody is seen failed and no call fails.
func TestBadInputWhileRunning(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	s1 := f.add("s1", "dc1", true, keys{"bootstrap": true})
	c1, c2 := f.add("c1", "dc1", false, nil), f.add("c2", "dc1", false, nil)
	harness.Must(t, f.StartAll())
	f.settled()
	ca, err := harness.NewCA("CA")
	harness.Must(t, err)
	f.issue(ca, f.Agents()...)
	w := f.watch()

	// Two agents are given different keys, before anything is sent with them.
	f.to(c1, rungs{"ready", "plain"}, false, ready)
	f.to(c2, rungs{"ready", "plain"}, false, ready, keys{"encrypt": otherKey})
	l := ladder(t, f.told(s1), "gossip")
	for a, o := range map[*harness.Agent]*harness.Agent{c1: c2, c2: c1} {
		if l.Safe || !slices.ContainsFunc(l.Blocks, func(b wire.EncryptionFinding) bool {
			return b.Node == a.Name && strings.HasPrefix(b.Why, "it has key ") && strings.HasSuffix(b.Why, "which "+o.Name+" has")
		}) {
			t.Errorf("%s and %s have different keys, and it says %+v", a.Name, o.Name, l)
		}
	}
	f.to(c2, rungs{"ready", "plain"}, false, ready)
	safe(t, f.told(s1))

	f.together(f.Agents(), rungs{"ready", "ready"}, false, ready, tlsOff)
	f.together(f.Agents(), rungs{"sending", "ready"}, false, sending, tlsOff)

	// Several reloads at once of the same step: one takes it, the others find it taken.
	for _, a := range f.Agents() {
		f.config(a, strict, tlsOn)
		var mu sync.Mutex
		var took int
		var wg sync.WaitGroup
		for _, reload := range []way{byCommand, byAPI, byCommand, byAPI} {
			wg.Go(func() {
				said, err := reload(a, false)
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					t.Errorf("%s, among others: %v", a.Name, err)
				}
				if strings.Contains(said, "gossip LAN: sending -> strict") {
					took++
				} else if !strings.Contains(said, "gossip LAN: strict") {
					t.Errorf("%s, among others: %s", a.Name, said)
				}
			})
		}
		wg.Wait()
		if took != 1 {
			t.Errorf("%s took the step %d times", a.Name, took)
		}
		f.rungs[a] = rungs{"strict", "strict"}
	}
	f.told(c1)

	file := func(a *harness.Agent, name string) []byte {
		b, err := os.ReadFile(filepath.Join(a.Dir, name))
		harness.Must(t, err)
		return b
	}
	otherCA, err := harness.NewCA("outsider")
	harness.Must(t, err)
	for i, row := range []struct {
		name  string
		more  keys              // in the configuration
		files map[string][]byte // in the agent's folder
		why   string
	}{
		{"a key that is no base64", keys{"encrypt": "not a key!" + marker}, nil, `encrypt.*base64`},
		{"a key that is too short", keys{"encrypt": "cg8StVXbQJ0="}, nil, `encrypt.*(16|32)`},
		{"a half-written certificate", nil, map[string][]byte{"cert.pem": file(s1, "cert.pem")[:200]}, `cert\.pem`},
		{"a half-written private key", nil, map[string][]byte{"key.pem": file(s1, "key.pem")[:60]}, `key\.pem`},
		{"a private key that is not there", keys{"key_file": "gone.pem"}, nil, `gone\.pem.*no such file`},
		{"a folder in the place of a private key", keys{"key_file": "consul.d"}, nil, `consul\.d`},
		{"another's CA", nil, map[string][]byte{"ca.pem": otherCA.PEM}, `(?i)(CA|authority|sign)`},
		{"a step and a bad file at once", keys{"encrypt_verify_incoming": false, "reload_allow_lower_security": true}, map[string][]byte{"ca.pem": nil}, `ca\.pem`},
	} {
		for _, a := range []*harness.Agent{s1, c1} {
			keep := map[string][]byte{}
			for name := range row.files {
				keep[name] = file(a, name)
			}
			harness.Must(t, a.Put(row.files))
			f.config(a, strict, tlsOn, row.more)
			_, err := ways[i%len(ways)](a, false)
			if err == nil || !regexp.MustCompile(row.why).MatchString(err.Error()) || !strings.Contains(err.Error(), "nothing was changed") {
				t.Errorf("%s, %s: the answer is %v, want something like %q", a.Name, row.name, err, row.why)
			} else if strings.Contains(err.Error(), shortKey) || strings.Contains(err.Error(), guideKey) || strings.Contains(err.Error(), "not a key") {
				t.Errorf("%s, %s: the answer has a key in it: %v", a.Name, row.name, err)
			}
			harness.Must(t, a.Put(keep))
		}
	}
	harness.Must(t, c2.Config(map[string][]byte{"agent.json": []byte(fmt.Sprintf(`{"encrypt": %q, "verify_inc`, guideKey))}))
	if _, err := byCommand(c2, false); err == nil || !strings.Contains(err.Error(), "agent.json") || strings.Contains(err.Error(), guideKey) {
		t.Errorf("a half-written configuration: %v", err)
	}
	// Another key, of another length at that, can be read with, and is not sent with
	// while the others cannot read it.
	for i, a := range []*harness.Agent{s1, c1} {
		f.config(a, strict, tlsOn, keys{"encrypt": shortKey})
		said, err := []way{byCommand, byAPI}[i](a, false)
		if want := `key [0-9a-f]{16} is in the keyring, but this agent still encrypts with [0-9a-f]{16}`; err != nil || !regexp.MustCompile(want).MatchString(said) {
			t.Errorf("%s, another key: %v, %q, want something like %q", a.Name, err, said, want)
		}
		if strings.Contains(said, shortKey) || strings.Contains(said, guideKey) {
			t.Errorf("%s, another key: the answer has a key in it: %s", a.Name, said)
		}
	}
	f.told(s1)
	for _, a := range f.Agents() { // and what is right is taken again
		f.to(a, rungs{"strict", "strict"}, false, strict, tlsOn)
		w.fire(t, a)
	}
	f.told(c2)
	w.stop(t)
}
