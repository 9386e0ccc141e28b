package enroll

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"slices"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file stores the trust statement that a member follows, and makes the calls that depend on it.

// Statement returns the stored statement, or nil.
func (a Agent) Statement() *roster.Statement {
	text, _ := os.ReadFile(a.path(trustName)) // without the file, the agent takes the newest statement of its servers
	return roster.DecodeTrust(text)
}

// SaveStatement stores a statement, which may be nil.
func (a Agent) SaveStatement(s *roster.Statement) error {
	if s == nil {
		return os.RemoveAll(a.path(trustName))
	}
	return a.write(trustName, roster.EncodeTrust(s))
}

// startTrustAt replaces the stored statement by the one in m, which is the answer of a server that an operator has chosen.
func (a Agent) startTrustAt(m *wire.Membership) error {
	return errors.Join(a.SaveStatement(statementIn(m)), os.RemoveAll(a.path(droppedName)))
}

// statementIn returns the statement of the server that has sent m, or nil.
func statementIn(m *wire.Membership) (s *roster.Statement) {
	if m.Statement != nil {
		s, _ = roster.ParseSigned(*m.Statement)
	}
	return s
}

// ErrOtherStatement means that the agent has not used an answer, because the server is not at the agent's statement.
var ErrOtherStatement = errors.New("the server is at a different trust statement than this agent")

// checkStatement returns an error unless m comes from a server at the stored statement. An earlier one could bring back old CAs and
// revocations, and the agent must decide about a later one first. A cluster may have published none yet.
func (a Agent) checkStatement(m *wire.Membership) error {
	own, theirs := a.Statement(), statementIn(m)
	if own != nil && m.Statement != nil && own.Ref() != theirs.Ref() {
		return fmt.Errorf("%w (number %d, and %d here)", ErrOtherStatement, theirs.Ref().Number, own.Number)
	}
	return nil
}

// HasDropped reports whether the agent has seen its cluster drop the CA with this PublicKeyHash. A stolen server may have the key of such a
// CA, and an old join token may still name it.
func (a Agent) HasDropped(ca [sha256.Size]byte) bool {
	ofEarlierBuild, _ := os.ReadFile(a.path(droppedName))
	return a.Statement().Retires(tlsutil.FingerprintOfHash(ca)) || (bytes.Contains(ofEarlierBuild, fmt.Appendf(nil, "%x\n", ca)) && !a.Trusts(ca))
}

// Survey returns a survey of this agent's datacenter with its stored CAs and revocations, and without addresses.
func (a Agent) Survey() Survey {
	cas, _ := a.roots() // a damaged file must not stop the renewal that replaces it
	target := tlsutil.JoinTarget{Datacenter: a.Datacenter, Domain: a.Domain, KeyExchanges: a.KeyExchanges, IsRevoked: a.revokedCheck()}
	target.AcceptsHostNames = a.AcceptsHostNames
	return Survey{Target: target, CAs: cas}
}

// HasOldCAs reports whether the stored CAs are behind a statement, which may be nil.
func (a Agent) HasOldCAs(statement *roster.Statement) bool {
	text, _ := os.ReadFile(a.CAsFile())
	return statement.Outdates(roster.Fingerprints(string(text)))
}

// StoredTrust returns the fingerprint of the stored certificate's issuer, CAs and revocations: see authority.Trust. Damaged files give a
// fingerprint that no server has.
func (a Agent) StoredTrust() string {
	cas, _ := a.roots()
	own, _ := a.readCertificates(certName)
	revoked, _ := a.Revoked()
	var t tlsutil.Trust
	for _, ca := range cas {
		t.CAs = append(t.CAs, tlsutil.FingerprintOf(ca))
		if len(own) > 0 && own[0].CheckSignatureFrom(ca) == nil {
			t.Signer = tlsutil.FingerprintOf(ca)
		}
	}
	return authority.Trust(t, revoked)
}

// DropRetiredCAs removes the CAs that a statement has retired. It reports whether it has done so.
func (a Agent) DropRetiredCAs(statement *roster.Statement) bool {
	cas, _ := a.roots()
	kept := withoutRetired(cas, statement)
	if len(kept) == len(cas) || len(kept) == 0 {
		return false
	}
	var text []byte
	for _, ca := range kept {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Raw})...)
	}
	return a.write(rootsName, text) == nil
}

// withoutRetired returns those of cas that a statement, which may be nil, has not retired.
func withoutRetired(cas []*x509.Certificate, statement *roster.Statement) []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(cas), func(ca *x509.Certificate) bool { return statement.Retires(tlsutil.FingerprintOf(ca)) })
}

// Enlist asks for a row in the roster, or brings the row up to date. A client that was a server then deletes the private keys of the CAs.
// It must not do that earlier, because the row has to record that the machine has had them.
func (a Agent) Enlist(ctx context.Context, servers Servers) error {
	certAndKey, err := os.ReadFile(a.CertFile())
	if err != nil {
		return err
	}
	keyFiles := a.LeftoverCAKeys()
	req := &wire.EnlistRequest{Node: a.Node, HasCAKey: len(keyFiles) > 0, Statement: a.Statement().Ref()}
	if _, _, err := servers.ask(ctx, a.storedTarget(), certAndKey, wire.MethodRosterEnlist, req); err != nil {
		return err
	}
	for _, file := range keyFiles {
		err = errors.Join(err, os.Remove(file))
	}
	return err
}

// ReportDivergence tells one of Findings.Dissenters that this agent cannot follow it, so that its cluster can name the agent. If shown, the
// agent's statement, is not nil, that cluster may jump ahead of it instead. The call proves the agent's key, and reveals no secret.
func (a Agent) ReportDivergence(ctx context.Context, servers Servers, to Answer, shown *wire.SignedStatement) error {
	certAndKey, err := os.ReadFile(a.CertFile())
	if err != nil {
		return err
	}
	target := a.Survey().Target
	target.AnyCA, target.Key = true, to.KeyID
	req := &wire.EnlistRequest{Node: a.Node, Statement: a.Statement().Ref(), IsStranded: true, Signed: shown}
	_, err = servers.call(ctx, to.Addr, target, certAndKey, wire.MethodRosterEnlist, req)
	return err
}

// LeftoverCAKeys returns the files with the private key of a CA that a client agent has from its time as a server.
func (a Agent) LeftoverCAKeys() []string {
	if a.Server {
		return nil
	}
	return authority.KeyFiles(a.DataDir)
}

// RenewInClusterOf is like Renew, at a server that a join token describes. It does not use up the token.
func (a Agent) RenewInClusterOf(ctx context.Context, servers Servers, token *authority.JoinToken) error {
	_, err := a.RenewFrom(ctx, servers, a.targetOfToken(token), nil)
	return err
}

// targetOfToken returns the JoinTarget for the servers that a join token describes.
func (a Agent) targetOfToken(token *authority.JoinToken) tlsutil.JoinTarget {
	target := tlsutil.JoinTarget{CAHash: token.CAHash, Datacenter: token.Datacenter, Domain: token.Domain, KeyExchanges: a.KeyExchanges}
	if a.Trusts(token.CAHash) { // the revocations say nothing about the servers of another cluster
		target.IsRevoked = a.revokedCheck()
	}
	return target
}
