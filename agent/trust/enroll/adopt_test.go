package enroll_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// The clock of an agent is two days late, so the certificates of the servers are not valid yet for it. It
// says so, with both times, and the same call works when the clock is right.
func TestAdoptWithWrongClock(t *testing.T) {
	t.Parallel()
	f, a := newFake(t), newAgent(t)
	now, ca := time.Now(), f.caHash(t)
	noCA := func([]byte) error { return nil }
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(now.Add(-48 * time.Hour)))
		err := a.Adopt(t.Context(), netip.Addr{}, f.addr, ca, nil, noCA)
		if err == nil || !strings.Contains(err.Error(), "clock") || isMember(a) {
			t.Errorf("two days late: %v", err)
		}
	})
	if err := a.Adopt(t.Context(), netip.Addr{}, f.addr, ca, nil, noCA); err != nil || !isMember(a) {
		t.Errorf("with the right clock: %v", err)
	}
}

// An agent encrypts its gossip already, with a key that is only in its data directory. The cluster begins
// with less, and the agent stays as strict as it is.
func TestAdoptKeepsStrictGossip(t *testing.T) {
	t.Parallel()
	f, a := newFake(t), newAgent(t)
	a.Server, a.GossipVerifyIncoming, a.GossipVerifyOutgoing = true, true, true
	issue := func(request []byte) (*wire.Membership, error) {
		m, err := f.issue(request, tlsutil.RoleServer, false)
		if err == nil {
			m.Settings = wire.MemberSettings{}
		}
		return m, err
	}
	if err := a.AdoptSelf(issue, nil, nil); err != nil {
		t.Fatal(err)
	}
	text := read(t, a, "member.json")
	for _, want := range []string{`"encrypt_verify_incoming": true`, `"encrypt_verify_outgoing": true`, `"verify_incoming": false`} {
		if !strings.Contains(text, want) {
			t.Errorf("no %s in\n%s", want, text)
		}
	}
}

// A client has got access control from its servers. It keeps that whenever its membership is written again, and member.json
// has nothing of it.
func TestAccessControlOutlivesOtherChanges(t *testing.T) {
	t.Parallel()
	f, a := newFake(t), newAgent(t)
	f.acl = &wire.MemberACL{PrimaryDatacenter: "dc0", DownPolicy: "deny"}
	var said []string
	join := func() error { _, err := a.Join(t.Context(), servers(&said, f.addr), f.token); return err }
	for _, step := range []struct {
		name string
		do   func() error
	}{
		{"join", join},
		{"renewal", func() error { _, err := a.Renew(t.Context(), servers(&said, f.addr), nil); return err }},
		{"new gossip key", func() error { return a.SaveGossipKey(gossipKey) }},
		{"back to plaintext", func() error { return a.TakeStep(&wire.SecurePlan{Step: wire.SecurePlain, Lowering: true}) }},
		{"encryption again", func() error {
			return a.Adopt(t.Context(), netip.Addr{}, f.addr, f.caHash(t), nil, func([]byte) error { return nil })
		}},
	} {
		must(t, step.do())
		if text := read(t, a, "acl.json"); !strings.Contains(text, `"enabled": true`) || !strings.Contains(text, `"dc0"`) {
			t.Errorf("after the %s, acl.json is\n%s", step.name, text)
		}
		if text := read(t, a, "member.json"); strings.Contains(text, `"acl"`) || strings.Contains(text, `"primary_datacenter"`) {
			t.Errorf("after the %s, member.json is\n%s", step.name, text)
		}
	}

	f = newFake(t)
	must(t, join())
	if _, err := os.Stat(filepath.Join(a.DataDir, "authority", "acl.json")); err == nil {
		t.Error("the agent has taken the settings along into another cluster")
	}
}
