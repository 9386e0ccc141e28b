package upshift

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// Two datacenters are linked by a network area alone. With one command, both go from plaintext to strict, and the gossip
// of the area with them. No member is seen failed, and no call to the other datacenter fails. Each has a gossip key of
// its own afterwards, and both can change it.
func TestSecureWithNetworkArea(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	settings := keys{"bootstrap": true, "ports": keys{"serf_wan": -1}}
	s1, t1 := f.add("s1", "dc1", true, settings), f.add("t1", "dc2", true, settings)
	c1 := f.add("c1", "dc1", false, nil)
	harness.UseDefaultTimers(f.Agents()...)
	harness.Must(t, f.StartAll())
	for _, a := range []*harness.Agent{s1, t1} {
		harness.Must(t, harness.Poll("a key in "+a.Datacenter, func() error {
			_, err := a.Do(http.MethodPut, "/v1/kv/where", []byte(a.Datacenter))
			return err
		}))
	}
	area := func(a *harness.Agent, args ...string) string {
		t.Helper()
		r, err := f.OK(f.Dir, append(append([]string{"operator", "area"}, args...), "-http-addr="+a.Addr(harness.HTTPPort))...)
		harness.Must(t, err)
		return r.Stdout
	}
	area(s1, "create", "-peer-datacenter=dc2", "-retry-join="+t1.IP)
	area(t1, "create", "-peer-datacenter=dc1")
	read := func(from *harness.Agent, dc string) error {
		b, err := from.Get("/v1/kv/where?raw&dc=" + dc)
		if err == nil && string(b) != dc {
			err = fmt.Errorf("got %q", b)
		}
		return err
	}
	harness.Must(t, harness.Poll("both to know each other", func() error {
		if err := read(t1, "dc1"); err != nil {
			return err
		}
		return read(c1, "dc2")
	}))
	programs := load.StartWith(t, load.Options{Datacenter: "dc2"}, c1)
	secure(t, c1, "strict")
	harness.Must(t, harness.Poll("both datacenters to be strict", func() error { return secured(s1, "strict", 2) }))
	programs.Stop()
	for _, a := range []*harness.Agent{s1, t1} {
		harness.Must(t, harness.Poll("the area to be complete", func() error {
			if text := area(a, "members"); strings.Count(text, " alive ") != 2 {
				return fmt.Errorf("%s sees %s", a.Name, text)
			}
			return nil
		}))
	}
	k1, err := s1.Keyring("local")
	harness.Must(t, err)
	k2, err := t1.Keyring("local")
	harness.Must(t, err)
	if k1 == k2 {
		t.Error("the datacenters have the same gossip key")
	}
	for _, a := range []*harness.Agent{s1, t1} {
		r, err := f.OK(f.Dir, "keyring", "-rotate", "-http-addr="+a.Addr(harness.HTTPPort))
		harness.Must(t, err)
		t.Log(r.Stdout)
		harness.Must(t, read(a, map[string]string{"dc1": "dc2", "dc2": "dc1"}[a.Datacenter]))
	}
}
