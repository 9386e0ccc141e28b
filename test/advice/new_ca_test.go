package advice

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"
	"testing"

	"lictor/test/harness"
)

// handshake connects to the agent's HTTPS port as a program that trusts only ca.
func (on console) handshake(ca []byte) error {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	conn, err := tls.Dial("tcp", on.Addr(harness.HTTPSPort), &tls.Config{RootCAs: roots, ServerName: harness.RoleName(on.Server, "dc1")})
	if err == nil {
		conn.Close()
	}
	return err
}

// awaitTrust waits until a program with ca accepts the agent, or until it refuses the agent.
func (on console) awaitTrust(ca []byte, want bool) {
	on.t.Helper()
	harness.Await(on.t, "the verdict of a program about "+on.Name, func() error {
		err := on.handshake(ca)
		if _, isRefused := errors.AsType[x509.UnknownAuthorityError](err); want && err == nil || !want && isRefused {
			return nil
		}
		return errors.Join(errors.New("it is not the expected one"), err)
	})
}

// Programs and a fleet go on through a rotation. The operator moves them to the new CA when the cluster has long finished.
func TestAdviceForProgramsAfterARotation(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	client := s.admit("c1")
	s.runs("secure -api -yes")
	oldCA, created := s.clusterCAs(), s.runs("join-token create -uses=100 -ttl=100h")
	fleet, id := "-join-token="+strings.Fields(created)[0], advised(t, created, `join-token revoke (\w+)`)
	leaked := advised(t, s.runs("join-token create"), `join-token revoke (\w+)`)

	rotated := s.says("authority rotate", "These join tokens keep working")
	advised(t, rotated, id)
	s.follows(rotated, "join-token revoke", "ID", leaked)
	drop := s.command(rotated, "authority drop-cross-signatures")
	s.follows(s.says(drop, "finish the rotation first"), "authority rotate")
	s.runs(advised(t, rotated, `right after lictor (authority rotate -finish)`))
	s.says("authority status", "Cross-signed by")
	joined := addConsole(t, s.c, "c2")
	harness.Must(t, joined.Start(fleet))
	joined.writes()
	newCA, err := s.Get(advised(t, rotated, `Give them the current CA: (\S+)`))
	harness.Must(t, err)
	if bytes.Contains(newCA, oldCA) {
		t.Error("the programs would get the old CA again")
	}
	agents := []console{s, client, joined}
	for _, a := range agents {
		a.awaitTrust(newCA, true)
		harness.Must(t, a.handshake(oldCA))
	}

	client.stop()
	dropped := s.says(drop, "are revoked: "+id+".")
	client.restart()
	for _, a := range agents {
		a.awaitTrust(oldCA, false)
		harness.Must(t, a.handshake(newCA))
	}
	later := addConsole(t, s.c, "c3")
	harness.Must(t, later.Start(s.joinToken(dropped)))
	later.writes()
}

// Health reports the cross-signature of a stolen CA until the operator has moved the programs.
func TestAdviceForProgramsAfterATheft(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := authorityConsole(t)
	stolen := s.admit("s2")
	s.admit("s3")
	harness.AwaitVoters(t, s.Agent, 3)
	s.runs("secure -api -yes")
	oldCA := s.clusterCAs()
	harness.MakeLeader(t, s.Agent)
	s.killsAndSees(stolen)
	advised(t, s.evictsAtOnce("s2"), "They keep working with the earlier CA")
	harness.Must(t, s.handshake(oldCA))

	const warning = "can deceive programs"
	notice := s.says("health", warning)
	newCA, err := s.Get(advised(t, notice, `only the current CA \((\S+)\)`))
	harness.Must(t, err)
	s.runs(advised(t, notice, `Then run lictor (.+?) on a server`))
	s.stopsSaying("health", warning)
	s.awaitTrust(oldCA, false)
	harness.Must(t, s.handshake(newCA))
}
