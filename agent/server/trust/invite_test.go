package trust_test

import (
	"fmt"
	"net"
	"slices"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/fsm/oldformat"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// adoptionKey returns the fingerprint that an agent announces.
func (n newcomer) adoptionKey(t testing.TB) string {
	t.Helper()
	_, hash, err := certificates.KeyAndHash(n.request)
	if err != nil {
		t.Fatal(err)
	}
	return members.AdoptionKeyOf(hash)
}

// failedInPlaintext returns a member that has failed without a certificate. It has announced key, unless that is "".
func failedInPlaintext(m serf.Member, key string) serf.Member {
	tags := members.ParseTags(m.Tags)
	tags.AdoptionKey, tags.Encryption = key, members.Encryption{Gossip: tlsutil.Plain, RPC: tlsutil.Plain}
	m.Tags, m.Status = tags.Map(), serf.StatusFailed
	return m
}

// lead runs the leader's duties until the test ends.
func (a *authorityCluster) lead() { background(a.t, a.leader.Trust.Lead) }

func (a *authorityCluster) invitations() []*wire.RosterRow {
	return slices.Collect(a.leader.Raft.FSM.State().Invitations())
}

func invitation(node, key string) *wire.RosterRow {
	return roster.Invitation(node, key, net.IPv4(10, 0, 0, 3), false)
}

func (a *authorityCluster) revoke(node string) {
	a.t.Helper()
	servertest.AnswerTo[wire.RevokeReply](a.t, a.leader.Methods, wire.MethodAuthorityRevoke, &wire.RevokeRequest{Node: node})
}

// The steps go on without a client that is down only if a live one could get a certificate, too.
func TestWhoIsInvited(t *testing.T) {
	t.Parallel()
	key := newNewcomer(t).adoptionKey(t)
	client := failedInPlaintext(servertest.Client("absentee", "10.0.0.3"), key)
	server := failedInPlaintext(servertest.ServerMember("absentee", "id", "10.0.0.3:8300"), key)
	ready := wire.SecurePlan{Step: wire.SecureReady, Target: wire.SecureReady}
	for name, row := range map[string]struct {
		member                   serf.Member
		plan                     wire.SecurePlan
		refusesPlaintext, stolen bool
		noted                    bool // otherwise the steps wait
	}{
		"a client":                    {member: client, plan: ready, noted: true},
		"a client without a key":      {member: failedInPlaintext(client, ""), plan: ready},
		"a server":                    {member: server, plan: ready},
		"a revoked client":            {member: client, plan: ready, stolen: true},
		"on the way down":             {member: client, plan: wire.SecurePlan{Step: wire.SecureReady, Target: wire.SecureReady, Lowering: true}},
		"at the last step":            {member: client, plan: wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict}},
		"servers that were strict":    {member: client, plan: ready, refusesPlaintext: true},
		"a key with the wrong length": {member: failedInPlaintext(client, key+"a"), plan: ready},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			lan := openPoolWith(t, gossip.LAN, gossip.KeyringConfig{})
			if row.refusesPlaintext {
				lan = openPool(t, gossip.LAN)
			}
			a := startAuthority(t, lan, nil, row.member)
			if row.stolen {
				a.revoke("absentee")
			}
			row.plan.Except = []string{"alive"} // it would never confirm
			a.decide(row.plan)
			status := servertest.AnswerTo[wire.SecureStatus](t, a.leader.Methods, wire.MethodSecureStatus, &wire.SecureStatusRequest{})
			progress := status.Datacenters[0]
			waits := slices.ContainsFunc(progress.Waiting, func(w wire.SecureWaiting) bool { return w.Node == "absentee" })
			if waits == row.noted || len(progress.Away) != 1 || progress.Away[0].Adopts != row.noted {
				t.Fatalf("the steps wait for %+v; away are %+v", progress.Waiting, progress.Away)
			}
			if !row.noted {
				return
			}
			a.lead()
			expect.Eventually(t, "the step is done", func() bool { return a.plan().Settled })
			if list := a.invitations(); len(list) != 1 || list[0].Node != "absentee" || list[0].InvitedKey != key {
				t.Errorf("the leader has noted %+v", list)
			}
		})
	}
}

// In a strict cluster, only the holder of a noted key gets a certificate without a join token, for a client with the noted name.
func TestWhoIsAdoptedLate(t *testing.T) {
	t.Parallel()
	agent, thief := newNewcomer(t), newNewcomer(t)
	type request struct {
		name        string
		server      bool
		key, prover newcomer
		plan        wire.SecurePlan
		revoked     bool
	}
	for name, change := range map[string]func(*request){
		"the agent":                 nil,
		"another key":               func(r *request) { r.key, r.prover = thief, thief },
		"a copy of the request":     func(r *request) { r.prover = thief },
		"another name":              func(r *request) { r.name = "alive" },
		"as a server":               func(r *request) { r.server = true },
		"revoked":                   func(r *request) { r.revoked = true },
		"left out by an operator":   func(r *request) { r.plan.Except = []string{"web"} },
		"the cluster has gone back": func(r *request) { r.plan.Step, r.plan.Target = wire.SecurePlain, wire.SecurePlain },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := request{
				name: "WEB", key: agent, prover: agent,
				plan: wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true},
			}
			if change != nil {
				change(&r)
			}
			a := startAuthority(t, openPool(t, gossip.LAN), nil)
			a.decide(r.plan)
			a.note(state.RowChange(invitation("web", agent.adoptionKey(t))))
			if r.revoked {
				a.revoke("web")
			}
			reply, err := a.adopt(a.leader, "127.0.0.2", r.name, r.server, r.key, r.prover)
			if change != nil {
				if err == nil || reply.Membership.Certificate != "" {
					t.Errorf("it has got a certificate; %v", err)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			names := parse(t, reply.Membership.Certificate).DNSNames
			if !slices.Contains(names, "web.client.dc1.consul") || len(reply.CA) > 0 {
				t.Errorf("its certificate has %v; it has got the key of the CA: %t", names, len(reply.CA) > 0)
			}

			a.revoke("web")
			a.enforce()
			if _, err := a.renew(a.leader, reply.Membership.Certificate, agent, agent); err == nil {
				t.Error("its certificate outlives a revocation")
			}
		})
	}
}

// The leader drops each invitation that is of no use any more, and keeps the others.
func TestInvitationsEnd(t *testing.T) {
	t.Parallel()
	key := newNewcomer(t).adoptionKey(t)
	var pool []serf.Member
	var notes []*wire.RosterRow
	for name, change := range map[string]func(*serf.Member, *wire.RosterRow){
		"kept":          func(*serf.Member, *wire.RosterRow) {},
		"kept-restarts": func(m *serf.Member, c *wire.RosterRow) { m.Status, c.HasLeft = serf.StatusLeft, true },
		"kept-unknown":  func(m *serf.Member, _ *wire.RosterRow) { m.Name = "another" }, // the leader has restarted
		"forced-out":    func(m *serf.Member, _ *wire.RosterRow) { m.Status = serf.StatusLeft },
		"revoked":       func(*serf.Member, *wire.RosterRow) {},
		"back": func(m *serf.Member, _ *wire.RosterRow) {
			m.Tags[members.EncryptionTag] = members.Encryption{
				Gossip: tlsutil.Strict, Key: gossip.Fingerprint(keyA), RPC: tlsutil.Strict, Role: "client", NotAfter: 30000, Issued: true,
			}.String()
		},
	} {
		m := failedInPlaintext(servertest.Client(name, "10.0.0.3"), key)
		note := invitation(name, key)
		change(&m, note)
		pool, notes = append(pool, m), append(notes, note)
	}
	a := startAuthority(t, openPool(t, gossip.LAN), nil, pool...)
	a.decide(wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true})
	for _, note := range notes {
		a.note(state.RowChange(note))
	}
	a.revoke("revoked")
	a.lead()
	expect.Eventually(t, "the leader drops notes", func() bool { return len(a.invitations()) <= 3 })
	var kept []string
	for _, c := range a.invitations() {
		kept = append(kept, c.Node)
	}
	slices.Sort(kept)
	if want := []string{"kept", "kept-restarts", "kept-unknown"}; !slices.Equal(kept, want) {
		t.Errorf("the leader keeps %v, want %v", kept, want)
	}
}

// An invited client outlasts the eviction of a server, like each member that is off. The thief could have written its row, so it is named.
func TestEvictionOfAServerNamesInvitedClients(t *testing.T) {
	t.Parallel()
	c, agent := startWithAbsentee(t, absentee{}, withGossip(t)), newNewcomer(t)
	c.decide(wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true})
	c.note(state.RowChange(invitation("late", agent.adoptionKey(t))))
	servertest.ShareRaft(c.leader)
	reply, err := c.evict(t.Context(), "s2", false)
	if err != nil {
		t.Fatal(err)
	}
	if len(c.invitations()) != 1 || !slices.Contains(reply.ComeBack, "late (it has had no certificate yet)") || len(reply.Rejoin) > 0 {
		t.Errorf("the leader keeps %+v, and says %+v", c.invitations(), reply)
	}
}

// The note is as commit 74cbb9f8 writes it.
func TestClientsThatAnOlderLeaderHasLeftBehind(t *testing.T) {
	t.Parallel()
	a, agent := startAuthority(t, openPool(t, gossip.LAN), nil), newNewcomer(t)
	a.decide(wire.SecurePlan{Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true})
	a.note(state.MetadataChange{Key: "lictor/left-behind/clients", Value: fmt.Appendf(nil,
		`[{"Node":"web","Key":%[1]q,"Addr":"10.0.0.3","Until":"2999-01-01T00:00:00Z","HasLeft":true},`+
			`{"Node":"expired","Key":%[1]q,"Addr":"","Until":"2020-01-01T00:00:00Z"}]`, agent.adoptionKey(t))})
	a.lead()
	expect.Eventually(t, "the list is gone", func() bool {
		_, notes := a.leader.Raft.FSM.State().ConsulObjects(nil, state.KindMetadata)
		return !slices.ContainsFunc(notes, func(note *state.ConsulObject) bool { return note.Key == oldformat.LeftBehindKey })
	})
	for node, isAdopted := range map[string]bool{"web": true, "expired": false} {
		if _, err := a.adopt(a.leader, "127.0.0.2", node, false, agent, agent); (err == nil) != isAdopted {
			t.Errorf("%s: %v", node, err)
		}
	}
}
