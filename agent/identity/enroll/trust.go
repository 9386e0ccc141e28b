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

	"lictor/agent/identity/authority"
	"lictor/agent/identity/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file stores the trust statements that a member follows, and makes the calls that depend on them.

// Trust returns the stored statements.
func (a Agent) Trust() roster.Trust {
	text, _ := os.ReadFile(a.path(trustName)) // without the file, the agent takes the newest statement of its servers
	return roster.DecodeTrust(text)
}

// SaveTrust stores statements. If the agent was misled, it also forgets its revocations, with which a thief could keep it from the real
// servers.
func (a Agent) SaveTrust(t roster.Trust, wasMisled bool) error {
	if wasMisled {
		if err := a.SaveRevocations(nil); err != nil {
			return err
		}
	}
	if t.Current == nil {
		return os.RemoveAll(a.path(trustName))
	}
	return a.writeIfChanged(trustName, t.Encode())
}

// startTrustAt replaces the stored statements by the one in m, which is the answer of a server that an operator has chosen.
func (a Agent) startTrustAt(m *wire.Membership) error {
	var t roster.Trust
	if m.Statement != nil {
		t, _ = t.Follow(roster.Offer{Statements: []wire.SignedStatement{*m.Statement}, FromServer: true})
	}
	const wasMisled = false // m has replaced the revocations already
	return errors.Join(a.SaveTrust(t, wasMisled), os.RemoveAll(a.path(droppedName)))
}

// FileThatRulesOut returns the name of a file which says that the cluster has dropped the CA with this PublicKeyHash, or "". A stolen server
// may have the key of such a CA, and an old join token may still name it.
func (a Agent) FileThatRulesOut(ca [sha256.Size]byte) string {
	if a.Trust().RulesOut(tlsutil.FingerprintOfHash(ca)) {
		return a.path(trustName)
	}
	ofOlderRelease, _ := os.ReadFile(a.path(droppedName))
	if bytes.Contains(ofOlderRelease, fmt.Appendf(nil, "%x\n", ca)) && !a.Trusts(ca) {
		return a.path(droppedName)
	}
	return ""
}

// Survey returns a survey of this agent's datacenter with its stored CAs and revocations, and without addresses.
func (a Agent) Survey() Survey {
	cas, _ := a.roots() // a damaged file must not stop the renewal that replaces it
	target := tlsutil.JoinTarget{Datacenter: a.Datacenter, Domain: a.Domain, KeyExchanges: a.KeyExchanges, IsRevoked: a.revokedCheck()}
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
	return a.writeIfChanged(rootsName, text) == nil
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
	req := &wire.EnlistRequest{Node: a.Node, HasCAKey: len(keyFiles) > 0}
	if _, _, err := servers.ask(ctx, a.storedTarget(), certAndKey, wire.MethodRosterEnlist, req); err != nil {
		return err
	}
	for _, file := range keyFiles {
		err = errors.Join(err, os.Remove(file))
	}
	return err
}

// LeftoverCAKeys returns the files with the private key of a CA that a client agent has from its time as a server.
func (a Agent) LeftoverCAKeys() []string {
	if a.Server {
		return nil
	}
	return authority.KeyFiles(a.DataDir)
}

// RenewInClusterOf is like Renew, at a server that a join token describes. It does not use up the token. The token wins over all statements
// that are not proven.
func (a Agent) RenewInClusterOf(ctx context.Context, servers Servers, token *authority.JoinToken) error {
	trust := a.Trust()
	m, err := a.RenewFrom(ctx, servers, a.targetOfToken(token), nil)
	if err != nil || trust.KnowsForSure(tlsutil.FingerprintOfHash(token.CAHash)) {
		return err
	}
	return a.startTrustAt(m)
}

// targetOfToken returns the JoinTarget for the servers that a join token describes.
func (a Agent) targetOfToken(token *authority.JoinToken) tlsutil.JoinTarget {
	target := tlsutil.JoinTarget{CAHash: token.CAHash, Datacenter: token.Datacenter, Domain: token.Domain, KeyExchanges: a.KeyExchanges}
	if a.Trusts(token.CAHash) { // the revocations say nothing about the servers of another cluster
		target.IsRevoked = a.revokedCheck()
	}
	return target
}
