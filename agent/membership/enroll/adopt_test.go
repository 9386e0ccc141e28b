package enroll_test

import (
	"net/netip"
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
