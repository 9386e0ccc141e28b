package encryption

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"lictor/test/harness"
)

const devKey = "-encrypt=AAAAAAAAAAAAAAAAAAAAAA=="

func devAgents(t *testing.T, n int, plaintext bool) (agents []*harness.Agent) {
	c := harness.NewChecked(t)
	for i := range n {
		a := c.AddServer(fmt.Sprint("dev", i))
		a.Bare = true
		harness.Must(t, os.MkdirAll(a.Dir, 0o700))
		a.Flags("-dev", "-bind", a.IP, "-client", a.IP, "-node", a.Name)
		a.Env(fmt.Sprint("LICTOR_DEV_PLAINTEXT=", plaintext))
		agents = append(agents, a)
	}
	return agents
}

func awaitWrite(t *testing.T, a *harness.Agent) {
	t.Helper()
	harness.Await(t, "a write at "+a.Name, func() error {
		_, err := a.Do("PUT", "/v1/kv/k", []byte("v"))
		return err
	})
}

// However -dev agents in plaintext find each other, they become one cluster, which has what was written.
func TestDevAgentsFormOneCluster(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(t *testing.T, first *harness.Agent, others []*harness.Agent){
		"in order": func(t *testing.T, first *harness.Agent, others []*harness.Agent) {
			harness.Must(t, first.Start(devKey))
			awaitWrite(t, first)
			for _, a := range others {
				harness.Must(t, a.Launch(devKey, "-join="+first.IP))
			}
		},
		"the first one is late": func(t *testing.T, first *harness.Agent, others []*harness.Agent) {
			for _, a := range others {
				harness.Must(t, a.Launch("-retry-join="+first.IP))
				harness.WantLog(t, a, 0, "join failed")
			}
			harness.Must(t, first.Launch())
			awaitWrite(t, first)
		},
		"all have the same list": func(t *testing.T, first *harness.Agent, others []*harness.Agent) {
			for _, a := range append(others, first) {
				harness.Must(t, a.Launch("-retry-join="+first.IP, "-retry-join="+others[0].IP, "-retry-join="+others[1].IP))
			}
			awaitWrite(t, first)
		},
		"by hand": func(t *testing.T, first *harness.Agent, others []*harness.Agent) {
			harness.Must(t, first.Start())
			awaitWrite(t, first)
			for _, a := range others {
				harness.Must(t, a.Start())
				_, err := first.Do("PUT", "/v1/agent/join/"+a.IP, nil)
				harness.Must(t, err)
			}
		},
		"one is restarted": func(t *testing.T, first *harness.Agent, others []*harness.Agent) {
			harness.Must(t, first.Start())
			awaitWrite(t, first)
			for _, a := range others {
				harness.Must(t, a.Launch("-join="+first.IP))
			}
			awaitOneCluster(t, append(others, first))
			first.Kill()
			harness.Must(t, first.Launch())
		},
	} {
		t.Run(name, func(t *testing.T) {
			harness.Long(t)
			t.Parallel()
			agents := devAgents(t, 3, true)
			start(t, agents[0], agents[1:])
			awaitOneCluster(t, agents)
			harness.WantLog(t, agents[0], 0, "RPC in plaintext")
		})
	}
}

func awaitOneCluster(t *testing.T, agents []*harness.Agent) {
	t.Helper()
	for _, a := range agents {
		harness.Await(t, a.Name+" to have all voters and the key", func() error {
			servers, err := a.Get("/v1/operator/raft/configuration?stale")
			if strings.Count(strings.ReplaceAll(string(servers), " ", ""), `"Voter":true`) != len(agents) {
				return fmt.Errorf("%s, %v", servers, err)
			}
			_, err = a.Get("/v1/kv/k?stale")
			return err
		})
	}
}

// An encrypted -dev agent does not run alone if it is meant to join, even if it has the right gossip key.
func TestEncryptedDevAgentNamesJoinTokens(t *testing.T) {
	t.Parallel()
	agents := devAgents(t, 3, false)
	first := agents[0]
	harness.Must(t, first.Start(devKey, "-retry-join="+first.IP))
	awaitWrite(t, first)
	for i, args := range [][]string{nil, {devKey}} {
		a := agents[1+i]
		harness.Must(t, a.Launch(append(args, "-join="+first.IP)...))
		if status, err := a.Wait(); status != 1 {
			t.Errorf("with %d flags: exit status %d, %v", len(args), status, err)
		}
		harness.WantLog(t, a, 0, "Agent stopped: .* -join-token")
	}
	harness.WantLog(t, first, 0, "EventMemberJoin: "+agents[2].Name) // both have obeyed -encrypt
	awaitWrite(t, first)
}

func TestSecureRefusesPlaintextDevAgent(t *testing.T) {
	t.Parallel()
	a := devAgents(t, 1, true)[0]
	harness.Must(t, a.Start())
	awaitWrite(t, a)
	r, err := a.CLI(a.Dir, "secure", "-yes")
	if err != nil || r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, "LICTOR_DEV_PLAINTEXT=false") {
		t.Errorf("%+v, %v", r, err)
	}
}
