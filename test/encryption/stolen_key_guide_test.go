package encryption

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// A machine was stolen with its key and its certificate, and its agent runs on. The steps
// of the guide on changing the key take its access away.
func TestStolenMachine(t *testing.T) {
	t.Parallel()
	old, next := harness.MustCA(t, "old CA"), harness.MustCA(t, "new CA")
	c := harness.NewChecked(t)
	s1, c1, stolen := c.AddServer("s1"), c.AddClient("c1"), c.AddClient("stolen")
	harness.Must(t, c.Strict(old, nil))
	ours := []*harness.Agent{s1, c1}
	set := func(more harness.Keys) {
		t.Helper()
		for _, a := range ours {
			harness.Configure(t, a, harness.Keys{"encrypt": harness.GossipKey, "bootstrap": a.Server}, harness.TLSFiles,
				harness.VerifyKeys(true, true, true), more)
		}
	}
	set(nil)
	harness.ShortenRPCHold(stolen)
	harness.Must(t, c.StartAll())
	harness.Await(t, "the first RPC", stolen.RPC)

	// 1 and 2: cut it off.
	set(harness.Keys{"serf_lan_allowed_cidrs": []string{s1.IP + "/32", c1.IP + "/32"}})
	for _, a := range ours {
		_, err := a.Stop(syscall.SIGTERM)
		harness.Must(t, err)
		harness.Must(t, a.Start())
	}
	r, err := s1.CLI(c.Dir, "force-leave", "-prune", "stolen")
	harness.Must(t, err)
	if r.Code != 0 && !strings.Contains(r.Stderr, "No node found") {
		t.Errorf("force-leave: exit %d, %s", r.Code, r.Stderr)
	}
	harness.Await(t, "the stolen machine to be gone, and the others to be back", func() error {
		for _, a := range ours {
			members, err := a.Members(false)
			if err != nil || len(members) != len(ours) || members[s1.Name] != "alive" || members[c1.Name] != "alive" { // who has left gets no new key
				return fmt.Errorf("%s sees %v, %v", a.Name, members, err)
			}
		}
		return nil
	})

	// 3: change the CA.
	role := func(a *harness.Agent) string { return harness.RoleName(a.Server, "dc1") }
	certs := map[*harness.Agent][2]*harness.Cert{}
	for _, a := range ours {
		certs[a] = [2]*harness.Cert{harness.Issue(t, old, role(a)), harness.Issue(t, next, role(a))}
	}
	for _, step := range []struct {
		cert int
		cas  []*harness.CA
	}{{0, []*harness.CA{old, next}}, {1, []*harness.CA{old, next}}, {1, []*harness.CA{next}}} {
		for _, a := range ours {
			harness.PutTLSFiles(t, a, certs[a][step.cert], step.cas...)
			if r, err := a.CLI(c.Dir, "reload"); err != nil || r.Code != 0 {
				t.Fatalf("reload of %s: %+v, %v", a.Name, r, err)
			}
		}
		harness.Must(t, c1.RPC())
	}

	// 4: change the key.
	for _, step := range [][]string{{"-install", harness.OtherGossipKey}, {"-use", harness.OtherGossipKey}, {"-remove", harness.GossipKey}} {
		r, err := c1.CLI(c.Dir, append([]string{"keyring"}, step...)...)
		harness.Must(t, err)
		if r.Code != 0 {
			t.Fatalf("keyring %s: %s", step[0], r.Stderr)
		}
	}

	ring, err := stolen.Keyring("local")
	harness.Must(t, err)
	if strings.Contains(ring, harness.OtherGossipKey) || !strings.Contains(ring, harness.GossipKey) {
		t.Error("the stolen machine has the new key")
	}
	if err := stolen.RPC(); err == nil {
		t.Error("a server answers the stolen machine")
	}
	for _, a := range ours {
		if r, err := stolen.CLI(c.Dir, "join", a.IP); err != nil || r.Code == 0 {
			t.Errorf("the stolen machine joins %s: %+v, %v", a.Name, r, err)
		}
	}
}
