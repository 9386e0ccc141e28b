package trust_test

import (
	"cmp"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

const (
	day          = 24 * time.Hour
	rosterClosed = "its CA is being replaced" // in the error of a closed roster
)

// admit lets a client join with a join token.
func (c *rosterCluster) admit(node string) machine {
	c.t.Helper()
	n := newNewcomer(c.t)
	m, err := c.join(n, c.leader, c.token(wire.CreateJoinTokenRequest{}), node, func(r *wire.JoinRequest) { r.KeepsKey = true })
	must(c.t, err)
	return machine{n, m.Certificate}
}

func (c *rosterCluster) keyID(m machine) string { return tlsutil.KeyIDOf(parse(c.t, m.cert)) }

func (c *rosterCluster) row(m machine) *wire.RosterRow { return c.state().RosterRow(c.keyID(m)) }

// callJoining calls a method for joining agents, and presents the certificate of a machine. No member has the caller's address.
func (c *rosterCluster) callJoining(via *servertest.Node, m machine, method string, req, reply any) error {
	c.t.Helper()
	cas, err := tlsutil.ParseCertificates([]byte(c.root.RootCert + c.activeCA().RootCert))
	must(c.t, err)
	conf, err := via.TLS.JoinTargetIn("dc1").WithCAs(cas).Config(append([]byte(m.cert), m.key...))
	must(c.t, err)
	return rpcclient.CallJoining(c.t.Context(), netip.MustParseAddr("127.0.0.9"), via.Target.Addr, conf, method, req, reply)
}

// renewAs renews the certificate of a machine that says that it has this name.
func (c *rosterCluster) renewAs(m machine, node string) (machine, error) {
	var reply wire.Membership
	err := c.callJoining(c.follower, m, wire.MethodAuthorityRenew, &wire.RenewRequest{Request: m.request, Node: node}, &reply)
	return machine{m.newcomer, reply.Certificate}, err
}

func (c *rosterCluster) enlist(m machine, req wire.EnlistRequest) error {
	return c.callJoining(c.follower, m, wire.MethodRosterEnlist, &req, nil)
}

// withCertificate returns m with a certificate like that of model, but signed by issuer, and with dates that are later by shift.
func (m machine) withCertificate(t testing.TB, model machine, issuer *tlsutil.Pair, shift time.Duration) machine {
	t.Helper()
	key, err := tlsutil.ParseKey(issuer.Key)
	must(t, err)
	cert := parse(t, model.cert)
	cert.NotBefore, cert.NotAfter = cert.NotBefore.Add(shift), cert.NotAfter.Add(shift)
	der, err := x509.CreateCertificate(rand.Reader, cert, parse(t, string(issuer.Cert)), parse(t, m.cert).PublicKey, key)
	must(t, err)
	return machine{m.newcomer, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))}
}

// The first certificate has the address that renewals will have. The row does not, so a machine that moves leaves the address behind.
func TestAddressInTheFirstCertificate(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	for node, want := range map[string]struct {
		from        string
		isServer    bool
		isCertified bool
	}{"client": {"10.0.0.5", false, true}, "impostor": {"10.0.0.6", false, false}, "server": {"10.0.0.6", true, true}} {
		n, token := newNewcomer(t), c.token(wire.CreateJoinTokenRequest{Server: want.isServer})
		m, err := c.leader.Trust.Certificates.Enroll(t.Context(), &wire.JoinRequest{
			TokenID: token.ID, Secret: token.Secret(), Node: node, Server: want.isServer, Request: n.request, KeepsKey: true,
			Addr: "10.0.0.5", From: want.from,
		})
		must(t, err)
		cert, row := parse(t, m.Certificate), c.row(machine{n, m.Certificate})
		if isCertified := cert.VerifyHostname("10.0.0.5") == nil; isCertified != want.isCertified || len(row.IPs) > 0 {
			t.Errorf("%s: the certificate has %v, and the row %v", node, cert.IPAddresses, row.IPs)
		}
	}

	// Only a server can say where a request comes from.
	m, err := c.join(newNewcomer(t), c.follower, c.token(wire.CreateJoinTokenRequest{}), "liar", func(r *wire.JoinRequest) { r.Addr = r.From })
	must(t, err)
	if ips := parse(t, m.Certificate).IPAddresses; len(ips) != 1 {
		t.Errorf("the certificate has %v, want only loopback", ips)
	}
}

// A renewal on an ordinary connection proves the same as one on a connection for joining agents.
func TestRenewalOnASession(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	web, db, forged := c.admit("web"), c.admit("db"), c.forge("web", tlsutil.RoleClient)
	renew := func(pool *rpcclient.Pool, request []byte) (m wire.Membership, err error) {
		err = pool.Call(t.Context(), c.follower.Target, wire.MethodAuthorityRenewOnSession, &wire.RenewRequest{Request: request}, &m)
		return m, err
	}
	session := c.pool(web)
	_, err := renew(session, db.request)
	wantError(t, err, "has not proved")

	c.closeRoster()
	m, err := renew(session, web.request)
	must(t, err)
	if got, want := parse(t, m.Certificate), parse(t, web.cert); tlsutil.KeyIDOf(got) != c.keyID(web) || !slices.Equal(got.DNSNames, want.DNSNames) {
		t.Errorf("issued for %q and the key %s, want %q and %s", got.DNSNames, tlsutil.KeyIDOf(got), want.DNSNames, c.keyID(web))
	}
	_, err = renew(c.pool(forged), forged.request)
	wantError(t, err, rosterClosed)
}

// A member gets the certificate that its row describes, whatever it presents with its key. Without a row, the old certificate must be good.
func TestRenewalByRow(t *testing.T) {
	t.Parallel()
	dated := func(shift time.Duration) func(*rosterCluster, machine) machine {
		return func(c *rosterCluster, m machine) machine { return m.withCertificate(c.t, m, c.ca, shift) }
	}
	selfMade := func(node string, role tlsutil.Role) func(*rosterCluster, machine) machine {
		return func(c *rosterCluster, m machine) machine {
			return m.withCertificate(c.t, c.forge(node, role), &tlsutil.Pair{Cert: []byte(m.cert), Key: m.key}, 0)
		}
	}
	for name, test := range map[string]struct {
		present    func(*rosterCluster, machine) machine
		needsNoRow bool
	}{
		"from another address":         {dated(0), true},
		"expired a year ago":           {dated(-365 * day), false},
		"from next year":               {dated(365 * day), false},
		"self-made, as a server":       {selfMade("b", tlsutil.RoleServer), false},
		"self-made, with another name": {selfMade("db", tlsutil.RoleClient), false},
		"from a dropped CA": {func(c *rosterCluster, m machine) machine {
			must(c.t, c.leader.Call(c.t.Context(), wire.MethodAuthorityRotateCA, &wire.RotateCARequest{}, nil))
			must(c.t, c.leader.Call(c.t.Context(), wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{}, nil))
			c.renewServers()
			return m
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			first := c.admit("web")
			c.follower.Raft.See(append(c.follower.Raft.Members(), servertest.Client("web", "10.0.0.5"))...)
			m, row := test.present(c, first), c.row(first)
			renewed, err := c.renewAs(m, "web")
			must(t, err)
			got, want := parse(t, renewed.cert), parse(t, first.cert)
			must(t, got.CheckSignatureFrom(parse(t, c.activeCA().RootCert)))
			if !slices.Equal(got.DNSNames, want.DNSNames) || got.URIs[0].String() != want.URIs[0].String() || c.keyID(renewed) != row.Key {
				t.Errorf("issued for %q and %v, want %q and %v", got.DNSNames, got.URIs, want.DNSNames, want.URIs)
			}
			if !tlsutil.MemberSince(got).Equal(tlsutil.MemberSince(want)) || time.Until(got.NotAfter).Round(day) != 30*day {
				t.Errorf("a member since %s, valid until %s", tlsutil.MemberSince(got), got.NotAfter)
			}

			ended := *row
			ended.Ended = true
			for what, change := range map[string]state.MetadataChange{"ended": state.RowChange(&ended), "gone": state.RowDeletion(row.Key)} {
				c.note(change)
				if _, err := c.renewAs(m, "web"); (err == nil) != test.needsNoRow {
					t.Errorf("when the row is %s: %v", what, err)
				}
			}

			c.note(state.RowChange(row))
			c.revoke("web")
			if _, err := c.renewAs(m, "web"); err == nil {
				t.Error("a revoked key gets a certificate")
			}
			c.enforce()
			_, err = c.renewAs(m, "web")
			wantError(t, err, "revoked")
		})
	}
}

// An agent without a row gets one for a certificate that the cluster has issued, with the role in that certificate.
func TestEnlisting(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	revoked, byHand := c.forge("revoked", tlsutil.RoleClient), c.stanza(tlsutil.RoleServer)
	c.revoke("revoked")
	for name, test := range map[string]struct {
		machine  machine
		node     string
		isServer bool
		refusal  string
	}{
		"a client":             {c.forge("web", tlsutil.RoleClient), "web", false, ""},
		"a server":             {c.forge("d", tlsutil.RoleServer), "d", true, ""},
		"renamed before":       {c.forge("old", tlsutil.RoleClient), "new", false, ""},
		"without a name":       {c.forge("db", tlsutil.RoleClient), "", false, "a node name must be"},
		"revoked, and renamed": {revoked, "innocent", false, "revoked"},
		"hand-made":            {machine{newcomer{key: byHand.KeyPEM}, string(byHand.CertPEM)}, "e", false, "did not issue this certificate"},
		"of another cluster":   {startRoster(t, servertest.Options{}).admit("far"), "far", false, "unknown authority"},
	} {
		t.Run(name, func(t *testing.T) {
			req := wire.EnlistRequest{Node: test.node}
			wantError(t, c.enlist(test.machine, req), test.refusal)
			row, index := c.row(test.machine), c.leader.Raft.AppliedIndex()
			if (row == nil) != (test.refusal != "") || row != nil && (row.Node != test.node || row.Server != test.isServer) {
				t.Errorf("the row is %+v", row)
			}
			wantError(t, c.enlist(test.machine, req), test.refusal)
			if c.leader.Raft.AppliedIndex() != index {
				t.Error("a repeated request writes to the log")
			}
		})
	}
}

// A key may change its name, unless an agent answers under the old one. Either way, each of its names revokes it.
func TestRenamesAndClones(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		isClone, byRenewal bool
		revokedAs          string
	}{
		"renamed, by its first name":    {false, false, "s1"},
		"renamed, by a name in between": {false, true, "Second"},
		"renamed, by its present name":  {false, false, "third"},
		"a clone enlists":               {true, false, "second"},
		"a clone renews":                {true, true, "third"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			m, bystander := c.admit("s1"), c.admit("db")
			wantName, refusal := "third", ""
			if test.isClone { // the pool of the servers answers under the name s1
				c.leader.Raft.See(append(c.leader.Raft.Members(), c.lan.LocalMember())...)
				wantName, refusal = "s1", wire.ErrClone.Error()
			}
			for _, node := range []string{"second", "third"} {
				if test.byRenewal {
					_, err := c.renewAs(m, node)
					wantError(t, err, refusal)
				} else {
					wantError(t, c.enlist(m, wire.EnlistRequest{Node: node}), refusal)
				}
			}
			if row := c.row(m); row.Node != wantName || row.CertName != "s1" {
				t.Errorf("the row is %+v", row)
			}
			_, err := c.renewAs(m, wantName)
			must(t, err)

			c.revoke(test.revokedAs)
			_, err = c.renewAs(m, wantName)
			wantError(t, err, "revoked")
			_, err = c.renewAs(bystander, "db")
			must(t, err)
		})
	}
}

// While a stolen CA is replaced, a certificate opens no door. A member's key opens those that it needs to follow the new CA.
func TestDoorsOfAClosedRoster(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{AutoEncrypt: true})
	callers := map[string]machine{
		"client": c.admit("web"), "server": c.servers[2].machine,
		"forged client": c.forge("web", tlsutil.RoleClient), "forged server": c.forge("c", tlsutil.RoleServer),
	}
	c.closeRoster()
	index := c.leader.Raft.AppliedIndex()
	for name, m := range callers {
		isMember, serverName := c.row(m) != nil, authority.IssuedName(parse(t, m.cert), tlsutil.RoleServer, "dc1", "consul")
		node, pool := cmp.Or(serverName, "web"), c.pool(m)
		for method, door := range map[string]struct {
			joining   bool // other doors are tried only by servers
			req       any
			forMember string // the error for a member
		}{
			wire.MethodAuthorityRenew:                 {true, &wire.RenewRequest{Request: m.request, Node: node}, ""},
			wire.MethodAuthorityKey:                   {false, wire.Empty{}, ""},
			wire.MethodSecureEvict:                    {false, &wire.EvictRequest{Node: "a b"}, "a node name must be"},
			wire.MethodRosterEnlist:                   {true, &wire.EnlistRequest{Node: node}, rosterClosed},
			wire.MethodAuthorityJoin:                  {true, wire.Empty{}, rosterClosed},
			wire.MethodAutoEncryptSign:                {true, wire.Empty{}, rosterClosed},
			wire.MethodAutoConfigInitialConfiguration: {true, wire.Empty{}, rosterClosed},
			wire.MethodSecureAdopt:                    {true, wire.Empty{}, rosterClosed},
			wire.MethodRosterWrite:                    {false, wire.Empty{}, rosterClosed},
			wire.MethodConnectCASign:                  {false, wire.Empty{}, rosterClosed},
			wire.MethodAuthorityCreateToken:           {false, wire.Empty{}, rosterClosed},
			wire.MethodAuthorityUseCA:                 {false, wire.Empty{}, rosterClosed},
			wire.MethodAuthorityRotateCA:              {false, wire.Empty{}, rosterClosed},
			wire.MethodAuthorityDropOldCAs:            {false, wire.Empty{}, rosterClosed},
			wire.MethodSecureSet:                      {false, wire.Empty{}, rosterClosed},
		} {
			t.Run(name+" at "+method, func(t *testing.T) {
				for _, via := range []*servertest.Node{c.leader, c.follower} {
					want := door.forMember
					if !isMember {
						want = rosterClosed
					} else if method == wire.MethodRosterEnlist && via == c.leader { // it needs no Roster.Write from another server
						want = ""
					}
					if door.joining {
						wantError(t, c.callJoining(via, m, method, door.req, nil), want)
					} else if serverName != "" {
						wantError(t, pool.Call(t.Context(), via.Target, method, door.req, nil), want)
					}
				}
			})
		}
		wantError(t, c.callJoining(c.follower, m, wire.MethodRosterStatements, &wire.KnownStatements{}, nil), "")
	}
	promoted := callers["client"].withCertificate(t, callers["server"], c.ca, 0) // the thief also has a client
	wantError(t, c.pool(promoted).Call(t.Context(), c.leader.Target, wire.MethodAuthorityKey, wire.Empty{}, nil), rosterClosed)
	if c.leader.Raft.AppliedIndex() != index {
		t.Error("a caller has written to the log")
	}
}

// A row ends when its member has been away for 30 days in which the cluster had a leader.
func TestRowsAge(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e, raft := servertest.Alone(t)
		tests := []struct {
			row  wire.RosterRow
			want string
		}{
			{wire.RosterRow{Key: "before a reinstall", Node: "web"}, "deleted"},
			{wire.RosterRow{Key: "alive", Node: "web"}, "member"},
			{wire.RosterRow{Key: "back for a day", Node: "laptop"}, "member"},
			{wire.RosterRow{Key: "failed", Node: "db"}, "deleted"},
			{wire.RosterRow{Key: "server", Node: "s2", Server: true}, "ended"},
			{wire.RosterRow{Key: "former server", Node: "s3", FormerCAs: []string{"ca"}}, "ended"},
		}
		for _, test := range tests {
			test.row.CertName, test.row.Since = test.row.Node, time.Now()
			_, err := raft.ApplyEntry(t.Context(), fsm.MetadataEntry(state.RowChange(&test.row)))
			must(t, err)
			time.Sleep(time.Second)
		}
		leadFor := func(term time.Duration, others ...serf.Member) {
			raft.See(append(others, member("web", "10.0.0.1"), serf.Member{Name: "db", Status: serf.StatusFailed})...)
			defer background(t, e.Trust.Certificates.AgeRows)()
			time.Sleep(term)
		}
		leadFor(20 * day)
		time.Sleep(365 * day)
		leadFor(day, member("laptop", "10.0.0.2"))
		leadFor(8 * day)
		if rows := e.Trust.Certificates.MemberRows(); len(rows) != len(tests) {
			t.Errorf("%d members are left after 29 days with a leader", len(rows))
		}
		leadFor(2 * day)
		for _, test := range tests {
			got := "member"
			if row := raft.FSM.State().RosterRow(test.row.Key); row == nil {
				got = "deleted"
			} else if row.Ended {
				got = "ended"
			}
			mustEnlist := certificates.MustEnlist(raft.FSM.State(), &wire.MemberState{Key: test.row.Key, Node: test.row.Node})
			if got != test.want || mustEnlist == (got == "member") {
				t.Errorf("%s: %s, want %s; it must enlist: %t", test.row.Key, got, test.want, mustEnlist)
			}
		}
	})
}

// A member may take another name after a new machine has got its old one.
func TestRenameAfterAReplacement(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	first := c.admit("s1")
	c.admit("s1")
	c.leader.Raft.See(append(c.leader.Raft.Members(), c.lan.LocalMember())...) // the pool of the servers answers under the name s1
	must(t, c.enlist(first, wire.EnlistRequest{Node: "retired"}))
}
