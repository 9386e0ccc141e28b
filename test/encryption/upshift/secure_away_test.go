package upshift

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/agent/httpapi/trust"
	"lictor/rpc/wire"
	"lictor/test/harness"
)

// secureStatus returns how far the datacenter of an agent is.
func secureStatus(a *harness.Agent) (wire.SecureSummary, error) {
	var s trust.SecureStatus
	err := a.GetJSON("/v1/operator/secure?local-only", &s)
	if err == nil && len(s.Datacenters) != 1 {
		err = fmt.Errorf("%d datacenters", len(s.Datacenters))
	}
	if err != nil {
		return wire.SecureSummary{}, err
	}
	return s.Datacenters[0], nil
}

// awaited waits until the cluster waits exactly for some agents, and says why in these words.
func awaited(t testing.TB, from *harness.Agent, step, why string, agents ...*harness.Agent) {
	t.Helper()
	harness.Must(t, harness.Poll("the cluster to wait at "+step, func() error {
		s, err := secureStatus(from)
		if err != nil {
			return err
		}
		if s.Done || s.Step != step || len(s.Waiting) != len(agents) {
			return fmt.Errorf("%+v", s)
		}
		for _, a := range agents {
			if !slices.ContainsFunc(s.Waiting, func(w wire.SecureWaiting) bool { return w.Node == a.Name && strings.Contains(w.Why, why) }) {
				err = errors.Join(err, fmt.Errorf("%s is not awaited because %s: %+v", a.Name, why, s.Waiting))
			}
		}
		return err
	}))
}

// down waits until an agent sees others as failed.
func down(t testing.TB, from *harness.Agent, others ...*harness.Agent) {
	t.Helper()
	harness.Must(t, harness.Poll("members to be seen failed", func() error {
		list, err := from.Members(false)
		for _, a := range others {
			if err == nil && list[a.Name] != "failed" {
				err = fmt.Errorf("%s is %s", a.Name, list[a.Name])
			}
		}
		return err
	}))
}

// heard waits until the running agents know the latest tags of the given agents, in each pool that they share. Gossip can lose an
// announcement. The next push/pull repairs that, but only if the agent still runs.
func (f *fleet) heard(agents ...*harness.Agent) {
	f.t.Helper()
	for _, observer := range f.Running() {
		for _, a := range agents {
			harness.Must(f.t, harness.Poll(observer.Name+" to know the tags of "+a.Name, func() error {
				var lan, wan error
				if observer.Datacenter == a.Datacenter {
					lan = knowsTags(observer, a, false)
				}
				if observer.Server && a.Server {
					wan = knowsTags(observer, a, true)
				}
				return errors.Join(lan, wan)
			}))
		}
	}
}

// knowsTags returns an error unless observer lists a with the same tags as a does.
func knowsTags(observer, a *harness.Agent, wan bool) error {
	known, err := observer.MemberList(wan)
	own, ownErr := a.MemberList(wan)
	if err := errors.Join(err, ownErr); err != nil {
		return err
	}
	name := a.Name
	if wan {
		name += "." + a.Datacenter
	}
	hasName := func(m harness.Member) bool { return m.Name == name }
	i, j := slices.IndexFunc(known, hasName), slices.IndexFunc(own, hasName)
	if i < 0 || j < 0 || !maps.Equal(known[i].Tags, own[j].Tags) {
		return fmt.Errorf("it knows %+v, not %+v", known, own)
	}
	return nil
}

func isStrict(t testing.TB, a *harness.Agent) {
	t.Helper()
	harness.Must(t, harness.Poll("the cluster to be strict", func() error { return secured(a, "strict", 1) }))
}

// Agents are off while the cluster changes its encryption.
func TestSecureAgentsAway(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newFleet(t)
	servers, clients := f.small(3)
	s1, s3, c1, c2, c3 := servers[0], servers[2], clients[0], clients[1], clients[2]
	w := f.watchOutages()

	// A server and a client are off when the change begins. The others wait until the server comes back. The client is left out.
	s3.Kill()
	c3.Kill()
	for _, possibleLeader := range servers[:2] {
		down(t, possibleLeader, s3, c3)
	}
	secure(t, c1, "ready", c3.Name)
	awaited(t, c1, "plain", "-except="+s3.Name, s3)
	harness.Must(t, s3.Return())
	harness.Must(t, harness.Poll("the cluster to be ready", func() error { return secured(c1, "ready", 1) }))

	// A client and a server have their certificates, and miss the other steps.
	f.heard(c2, s3)
	c2.Kill()
	s3.Kill()
	down(t, s1, c2, s3)
	secure(t, c1, "strict", c3.Name)
	isStrict(t, c1)
	harness.Must(t, c2.Return())
	harness.Must(t, s3.Return())
	for _, a := range []*harness.Agent{s1, servers[1], s3, c1, c2} {
		f.rungs[a] = rungs{"strict", "strict"}
	}

	// Their own files still ask for no encryption, or even against it.
	f.config(c2, keys{"encrypt_verify_incoming": false, "verify_incoming": false, "verify_outgoing": false})
	for _, a := range []*harness.Agent{s3, c2} {
		_, err := a.Stop(syscall.SIGINT)
		harness.Must(t, err)
		harness.Must(t, a.Return())
	}
	harness.Must(t, harness.Poll("the lines to change", func() error {
		s, err := secureStatus(s1)
		if err == nil && (len(s.Outdated) != 1 || s.Outdated[0].Node != c2.Name || len(s.Outdated[0].Lines) != 3) {
			err = fmt.Errorf("%+v", s)
		}
		return err
	}))

	// The client that was left out.
	s, err := secureStatus(s1)
	harness.Must(t, err)
	if !s.Done || !slices.Equal(s.Except, []string{c3.Name}) {
		t.Errorf("%+v", s)
	}
	mark := c3.Log().Mark()
	harness.Must(t, c3.Launch())
	_, err = c3.Log().Wait(mark, "start this agent with a join token")
	harness.Must(t, err)
	c3.Kill()
	token, err := s1.CLI(s1.Dir, "join-token", "create", "-http-addr="+s1.Addr(harness.HTTPPort))
	harness.Must(t, err)
	harness.Must(t, c3.Return("-join-token="+strings.TrimSpace(token.Stdout)))
	secure(t, s1, "strict")
	isStrict(t, c3)
	f.rungs[c3] = rungs{"strict", "strict"}
	f.told(c3)
	w.stop(t)
}

// Clients without a certificate are off while the cluster begins to encrypt, gets a new key and loses its leader. They follow when they
// are back, unless their key for that is gone.
func TestSecureClientsFollowLater(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	f := newFleet(t)
	servers, clients := f.small(3)
	early, late, reinstalled := clients[0], clients[1], clients[2]
	for _, c := range clients {
		c.Kill()
	}
	for _, s := range servers {
		down(t, s, clients...)
	}
	secure(t, servers[0], "ready")
	harness.Must(t, harness.Poll("the cluster to be ready", func() error { return secured(servers[0], "ready", 1) }))
	harness.Must(t, early.Return()) // the cluster still talks to it
	secure(t, servers[0], "strict")
	isStrict(t, servers[0])

	harness.Must(t, harness.Poll("a new gossip key", func() error {
		_, err := f.OK(f.Dir, "keyring", "-rotate", "-rpc-addr="+servers[0].Addr(harness.LocalPort))
		return err
	}))
	first := leader(t, servers)
	first.Kill()
	harness.Must(t, first.Return())

	harness.Must(t, os.RemoveAll(filepath.Join(reinstalled.DataDir(), "authority")))
	mark := reinstalled.Log().Mark()
	harness.Must(t, reinstalled.Launch())
	harness.Must(t, late.Return())
	_, err := reinstalled.Log().Wait(mark, "no server has given it a certificate")
	harness.Must(t, err)
	reinstalled.Kill()
	for _, c := range []*harness.Agent{early, late} {
		isStrict(t, c)
	}
	harness.Must(t, harness.Poll("only one client to be away", func() error {
		s, err := secureStatus(late)
		if err == nil && (len(s.Away) != 1 || s.Away[0].Node != reinstalled.Name) {
			err = fmt.Errorf("%+v", s)
		}
		return err
	}))
}

// One agent is a step ahead of the others. The cluster does not wait for it to go back.
func TestSecureAgentIsAhead(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	servers, clients := f.small(1)
	secure(t, servers[0], "ready")
	harness.Must(t, harness.Poll("the cluster to be ready", func() error { return secured(servers[0], "ready", 1) }))
	c := clients[0]
	c.Kill()
	path := filepath.Join(c.DataDir(), "authority", "member.json")
	settings, err := os.ReadFile(path)
	harness.Must(t, err)
	ahead := bytes.Replace(settings, []byte(`"cluster_step": "ready"`), []byte(`"cluster_step": "sending"`), 1)
	if bytes.Equal(ahead, settings) {
		t.Fatalf("the agent is at no step: %s", settings)
	}
	harness.Must(t, os.WriteFile(path, ahead, 0o600))
	harness.Must(t, c.Return())
	secure(t, servers[0], "strict")
	isStrict(t, servers[0])
}
