package trust_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

func rootsAt(t *testing.T, n *servertest.Node) wire.IndexedCARoots {
	t.Helper()
	return servertest.AnswerTo[wire.IndexedCARoots](t, n.Methods, wire.MethodConnectCARoots, &wire.DCSpecificRequest{})
}

// wantNotice checks that a leader has one notice about CAs, of this kind and with this advice. With "", it must have none.
func wantNotice(t *testing.T, leader *servertest.Node, kind wire.ProblemKind, advice string) {
	t.Helper()
	kinds := []wire.ProblemKind{wire.ProblemConsulKey, wire.ProblemStolenCA, wire.ProblemCrossSignature}
	found := slices.DeleteFunc(leader.Trust.Problems(), func(p wire.Problem) bool { return !slices.Contains(kinds, p.Kind) })
	isWanted := len(found) == 1 && found[0].Kind == kind && found[0].IsNotice() && strings.Contains(found[0].Advice, advice)
	if !isWanted && (kind != "" || len(found) > 0) {
		t.Errorf("the problems are %+v, want the notice %q with %q", found, kind, advice)
	}
}

func changeCA(t *testing.T, n *servertest.Node, method string, req any) wire.CAChangeReply {
	t.Helper()
	return servertest.AnswerTo[wire.CAChangeReply](t, n.Methods, method, req)
}

func rotateAndFinish(t *testing.T, n *servertest.Node) {
	t.Helper()
	changeCA(t, n, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
	changeCA(t, n, wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{})
}

// serviceCertificate returns a new certificate for a service, with its chain.
func serviceCertificate(t *testing.T, n *servertest.Node) []byte {
	t.Helper()
	service := tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web"}}
	_, request, err := tlsutil.NewNamedRequest(rootsAt(t, n).TrustDomain, service)
	must(t, err)
	return []byte(servertest.AnswerTo[wire.IssuedCert](t, n.Methods, wire.MethodConnectCASign, &wire.SignRequest{CSR: string(request)}).CertPEM)
}

// joinWith lets the servers follow their state, and then an agent join.
func (c *rosterCluster) joinWith(token *authority.JoinToken, node string) (*wire.Membership, error) {
	c.renewServers()
	must(c.t, c.leader.Trust.Certificates.PresentFormerCAs(c.state(), nil))
	return c.join(newNewcomer(c.t), c.leader, token, node, nil)
}

// After each way to a new CA, a program with the first CA verifies all new certificates, and the agents refuse that CA. It stays so until the
// operator drops the cross-signatures.
func TestProgramsOutliveEachChangeOfCA(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		change  func(*testing.T, *rosterCluster)
		isTheft bool
	}{
		"a rotation": {change: func(t *testing.T, c *rosterCluster) { rotateAndFinish(t, c.leader) }},
		"two rotations at once": {change: func(t *testing.T, c *rosterCluster) {
			changeCA(t, c.leader, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
			rotateAndFinish(t, c.leader)
		}},
		"five rotations": {change: func(t *testing.T, c *rosterCluster) {
			for range 5 {
				rotateAndFinish(t, c.leader)
			}
		}},
		"an import": {change: func(t *testing.T, c *rosterCluster) {
			ca := newConsulRoot(t)
			must(t, c.leader.Trust.CA.Import(t.Context(), slices.Concat(ca.Cert, ca.Key), wire.WriteRequest{}))
			changeCA(t, c.leader, wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{})
		}},
		"a rotation and a restore": {change: func(t *testing.T, c *rosterCluster) {
			restore := c.saveSnapshot()
			rotateAndFinish(t, c.leader)
			restore()
		}},
		"a rotation, and the eviction of a client that was a server": {isTheft: true, change: func(t *testing.T, c *rosterCluster) {
			must(t, c.enlist(c.admit("x"), wire.EnlistRequest{Node: "x", HasCAKey: true}))
			rotateAndFinish(t, c.leader)
			_, err := c.evict(t.Context(), "x", false)
			must(t, err)
		}},
		"an eviction and a rotation": {isTheft: true, change: func(t *testing.T, c *rosterCluster) {
			_, err := c.evict(t.Context(), "c", false)
			must(t, err)
			rotateAndFinish(t, c.leader)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			firstCA, token := []byte(c.root.RootCert), c.token(wire.CreateJoinTokenRequest{Node: "first"})
			fleet := c.token(wire.CreateJoinTokenRequest{Uses: 10})
			test.change(t, c)

			member, err := c.joinWith(token, "first")
			if (err != nil) != test.isTheft || c.isOpen(fleet.ID) == test.isTheft {
				t.Fatalf("with the first join token: %v; it is open: %t", err, c.isOpen(fleet.ID))
			}
			if !test.isTheft && strings.Contains(member.Roots+member.Certificate, c.root.RootCert) {
				t.Error("the new member has got the first CA")
			}
			must(t, tlsutil.VerifyIssued(serviceCertificate(t, c.leader), firstCA))
			if !c.leader.TLS.ValidAsClient(firstCA, time.Now()) {
				t.Error("the first CA does not verify the server")
			}
			if roots := rootsAt(t, c.leader); len(roots.Roots)+len(roots.Former) != 1 {
				t.Errorf("the roots are %+v", roots)
			}
			if _, err := c.renewAs(c.forge("other", tlsutil.RoleServer), "other"); err == nil {
				t.Error("a certificate from the first CA is renewed")
			}
			if test.isTheft {
				wantNotice(t, c.leader, wire.ProblemStolenCA, "lictor authority drop-cross-signatures")
			} else {
				wantNotice(t, c.leader, "", "")
			}

			later := c.token(wire.CreateJoinTokenRequest{})
			reply := changeCA(t, c.leader, wire.MethodAuthorityDropCrossSignatures, &wire.DropCrossSignaturesRequest{})
			if slices.Equal(reply.RevokedTokens, []string{fleet.ID}) == test.isTheft || c.isOpen(fleet.ID) {
				t.Errorf("the drop has revoked %q", reply.RevokedTokens)
			}
			wantNotice(t, c.leader, "", "")
			if tlsutil.VerifyIssued(serviceCertificate(t, c.leader), firstCA) == nil {
				t.Error("the first CA verifies a certificate after the drop")
			}
			_, err = c.joinWith(later, "second")
			must(t, err)
		})
	}
}

// A rotation names the tokens that stay. Its cross-signature cannot be dropped before its end, and the seventh displaces the first.
func TestRotationsAndJoinTokens(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	fleet := c.token(wire.CreateJoinTokenRequest{Uses: 10})
	c.admit("used-its-token")
	if reply := changeCA(t, c.leader, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{}); !slices.Equal(reply.OpenTokens, []string{fleet.ID}) {
		t.Errorf("the open tokens are %q", reply.OpenTokens)
	}
	err := c.leader.Call(t.Context(), wire.MethodAuthorityDropCrossSignatures, &wire.DropCrossSignaturesRequest{}, &wire.CAChangeReply{})
	wantError(t, err, "lictor authority rotate -finish")
	changeCA(t, c.leader, wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{})
	c.renewServers()
	second := c.token(wire.CreateJoinTokenRequest{})
	for range 5 {
		rotateAndFinish(t, c.leader)
	}
	wantNotice(t, c.leader, wire.ProblemCrossSignature, "only the current CA")
	_, err = c.joinWith(fleet, "last")
	must(t, err)
	reply := changeCA(t, c.leader, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
	if !slices.Contains(reply.RevokedTokens, fleet.ID) || !slices.Equal(reply.OpenTokens, []string{second.ID}) {
		t.Errorf("the seventh rotation has revoked %q, and kept %q", reply.RevokedTokens, reply.OpenTokens)
	}
	if _, err := c.joinWith(second, "web"); err != nil || c.isOpen(fleet.ID) || len(rootsAt(t, c.leader).CrossSignatures) != 6 {
		t.Errorf("with the second token: %v; the first is open: %t", err, c.isOpen(fleet.ID))
	}
}

// Each change of the CAs also wakes the leader's loop that revokes dead tokens. The command names them, even if that loop is first.
func TestCommandsNameTokensThatTheLoopHasRevoked(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		rotations int // before the command
		method    string
		request   any
	}{
		"drop-cross-signatures": {1, wire.MethodAuthorityDropCrossSignatures, &wire.DropCrossSignaturesRequest{}},
		"the seventh rotation":  {6, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			fleet, leaked := c.token(wire.CreateJoinTokenRequest{Uses: 10}), c.token(wire.CreateJoinTokenRequest{})
			servertest.AnswerTo[wire.Empty](t, c.leader.Methods, wire.MethodAuthorityRevokeToken, &wire.RevokeJoinTokenRequest{ID: leaked.ID})
			for range test.rotations {
				rotateAndFinish(t, c.leader)
			}
			background(t, func(ctx context.Context) { _ = c.leader.Trust.CA.Expire(ctx) })
			before, _ := c.state().CARoots(nil)
			letLoopGoFirst := func() {
				if index, _ := c.state().CARoots(nil); index > before {
					expect.Eventually(t, "the loop revokes the token", func() bool { return !c.isOpen(fleet.ID) })
				}
			}
			c.leader.Raft.Locked(func() { c.leader.Raft.AfterApply = letLoopGoFirst })
			if reply := changeCA(t, c.leader, test.method, test.request); !slices.Equal(reply.RevokedTokens, []string{fleet.ID}) {
				t.Errorf("the reply names %q, want %q", reply.RevokedTokens, fleet.ID)
			}
		})
	}
}

// startWithFirstCA starts a leader without TLS, whose first CA is valid for some days.
func startWithFirstCA(t *testing.T, days time.Duration, o servertest.Options) (*servertest.Node, []byte) {
	t.Helper()
	o.Authority, o.Network, o.NoMonitor = authority.NewWith("", authority.Options{Lifetime: days * 24 * time.Hour}), &servertest.Network{}, true
	root, err := o.Authority.LoadOrCreate()
	must(t, err)
	c := &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", o)
	c.Lead(n.Raft)
	_, err = n.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{root}})
	must(t, err)
	background(t, func(ctx context.Context) { _ = n.Trust.CA.Expire(ctx) })
	return n, []byte(root.RootCert)
}

// Only services use the first CA, or clients with auto_encrypt too. No timer takes it from a service whose certificate is valid. Health
// announces the end of its cross-signature.
func TestServicesOutliveTheFirstCA(t *testing.T) {
	for _, autoEncrypt := range []bool{false, true} {
		t.Run(fmt.Sprint("auto_encrypt ", autoEncrypt), func(t *testing.T) {
			expect.BubbleWithYamux(t, func(t *testing.T) {
				const day = 24 * time.Hour
				pass := func(d time.Duration) { time.Sleep(d); synctest.Wait() } // of the fake clock
				n, firstCA := startWithFirstCA(t, 100, servertest.Options{AutoEncrypt: autoEncrypt})
				firstCert, ca := serviceCertificate(t, n), newConsulRoot(t)
				must(t, n.Trust.CA.Import(t.Context(), slices.Concat(ca.Cert, ca.Key), wire.WriteRequest{}))
				pass(3*day - time.Hour)
				roots := rootsAt(t, n)
				if len(roots.Roots) != 1 || len(roots.Former) != 1 || n.Trust.Plan.LocalCAs() != string(ca.Cert) {
					t.Fatalf("after three days: %+v", roots)
				}
				must(t, tlsutil.VerifyIssued(firstCert, []byte(roots.Former[0].RootCert)))
				wantNotice(t, n, "", "")

				pass(8 * day)
				if roots := rootsAt(t, n); len(roots.Former) > 0 {
					t.Errorf("after 11 days: %+v", roots)
				}
				must(t, tlsutil.VerifyIssued(serviceCertificate(t, n), firstCA))
				wantNotice(t, n, wire.ProblemCrossSignature, "lictor authority drop-cross-signatures")

				pass(90 * day)
				wantNotice(t, n, "", "")
				if chain := certificates.ActiveRoot(n.State(), nil).IntermediateCerts; len(chain) > 0 {
					t.Errorf("after its expiry, the cross-signature is in the chain: %q", chain)
				}
			})
		})
	}
}

// Programs that trust the company's root verify the certificates of its intermediate CA, with and without a cross-signature.
func TestImportedCAKeepsItsParents(t *testing.T) {
	t.Parallel()
	company := newConsulRoot(t)
	intermediate := secondaryOf(t, company, year)
	c := startRoster(t, servertest.Options{})
	must(t, c.leader.Trust.CA.Import(t.Context(), slices.Concat(intermediate.intermediate, intermediate.key), wire.WriteRequest{}))
	changeCA(t, c.leader, wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{})
	must(t, tlsutil.VerifyIssued(serviceCertificate(t, c.leader), []byte(c.root.RootCert)))
	must(t, tlsutil.VerifyIssued(serviceCertificate(t, c.leader), company.Cert))
	changeCA(t, c.leader, wire.MethodAuthorityDropCrossSignatures, &wire.DropCrossSignaturesRequest{})
	must(t, tlsutil.VerifyIssued(serviceCertificate(t, c.leader), company.Cert))
	if signatures := rootsAt(t, c.leader).CrossSignatures; len(signatures) > 0 {
		t.Errorf("after the drop: %+v", signatures)
	}
}

// In a cluster without certificates, a new server lacks the key of Consul's CA. As the leader, it lets another one change the CA, so that
// programs get a cross-signature.
func TestLeaderWithoutTheKeyYields(t *testing.T) {
	t.Parallel()
	c, holderCA := &servertest.Cluster{}, authority.New("", "")
	root, err := holderCA.LoadOrCreate()
	must(t, err)
	isUp := false
	reports := func() []wire.EncryptionRow {
		if !isUp {
			return nil
		}
		return []wire.EncryptionRow{{Node: "a", ID: "a", Server: true, Report: &wire.EncryptionReport{CAKey: certificates.Fingerprint(root)}}}
	}
	holder := servertest.StartNode(t, c, "a", servertest.Options{Authority: holderCA, Agents: reports})
	leader := servertest.StartNode(t, c, "b", servertest.Options{Agents: reports})
	leader.Raft.Operators.HandOver = func(string) { c.Lead(holder.Raft) }
	c.Lead(leader.Raft)
	_, err = leader.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{root}})
	must(t, err)
	_, err = leader.Raft.ApplyEntry(t.Context(), fsm.MetadataEntry(state.ExposedCAChange(certificates.Fingerprint(root))))
	must(t, err)
	for _, refusal := range []string{wire.ErrNoCAKey.Error(), "run the command on the server that leads"} {
		wantError(t, leader.Call(t.Context(), wire.MethodAuthorityRotateCA, &wire.RotateCARequest{}, &wire.CAChangeReply{}), refusal)
		isUp = true
	}
	changeCA(t, holder, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
	must(t, tlsutil.VerifyIssued(serviceCertificate(t, holder), []byte(root.RootCert)))
}
