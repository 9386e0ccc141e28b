package enroll

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"

	"lictor/internal/atomicfile"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file implements adoption: when a running cluster begins to encrypt (lictor secure), its agents get their certificates
// without a join token. From then on, they follow the cluster's steps towards strict encryption (wire.SecureStep). "Member" here does
// not mean a gossip member, but an agent that has stored its certificate and the cluster's settings.

// Trusts reports whether the agent is a member of a cluster whose CA has this PublicKeyHash.
func (a Agent) Trusts(ca [sha256.Size]byte) bool {
	if s, err := a.settings(); err != nil || s.TLS.Defaults.CertFile == "" {
		return false
	}
	trusted, err := a.roots()
	return err == nil && slices.ContainsFunc(trusted, func(c *x509.Certificate) bool { return sha256.Sum256(c.RawSubjectPublicKeyInfo) == ca })
}

// Adopt makes the agent a member of the cluster in which it already runs.
//
// server is the RPC address of the issuing server, and sourceAddr is the source address of the call. ca is the PublicKeyHash of the
// cluster's CA. The agent has received that hash in plaintext, so an attacker on the network could have changed it. At its next start,
// the agent joins through the addresses in retryJoin. Adopt calls storeCA before the agent becomes a member. storeCA gets the CA with
// its private key on a server, and nil on a client.
func (a Agent) Adopt(
	ctx context.Context, sourceAddr netip.Addr, server string, ca [sha256.Size]byte, retryJoin []string, storeCA func([]byte) error,
) error {
	target := tlsutil.JoinTarget{CAHash: ca, Datacenter: a.Datacenter, Domain: a.Domain, KeyExchanges: a.KeyExchanges}
	return a.adoptAt(ctx, sourceAddr, server, target, retryJoin, storeCA)
}

// AdoptionKey returns the PublicKeyHash of the key for which the agent will ask for its first certificate. It makes the key if there is
// none yet.
func (a Agent) AdoptionKey() (hash [sha256.Size]byte, err error) {
	_, request, err := a.loadOrCreateRequest(adoptionName)
	if err != nil {
		return hash, err
	}
	pub, err := tlsutil.RequestedKey(request)
	if err != nil {
		return hash, err
	}
	return tlsutil.PublicKeyHash(pub)
}

// AdoptLate is like Adopt, for a client agent that was down while the others got their certificates. cas are the CAs that it trusts, in
// PEM: the server's certificate must be from one of them. If there are none, the agent accepts any server, as it does in plaintext.
func (a Agent) AdoptLate(ctx context.Context, sourceAddr netip.Addr, server string, cas []byte, retryJoin []string) error {
	target := tlsutil.JoinTarget{AnyCA: true, Datacenter: a.Datacenter, Domain: a.Domain, KeyExchanges: a.KeyExchanges}
	if len(cas) > 0 {
		certs, err := tlsutil.ParseCertificates(cas)
		if err != nil {
			return err
		}
		target.AnyCA = false
		target = target.WithCAs(certs)
	}
	ignoreCA := func([]byte) error { return nil }
	return a.adoptAt(ctx, sourceAddr, server, target, retryJoin, ignoreCA)
}

// adoptAt asks the server for the first certificate over a new TLS connection. The server's certificate must match target.
func (a Agent) adoptAt(ctx context.Context, sourceAddr netip.Addr, server string, target tlsutil.JoinTarget, retryJoin []string,
	storeCA func([]byte) error,
) error {
	key, request, proof, err := a.provenRequest(adoptionName)
	if err != nil {
		return err
	}
	conf, err := target.Config(proof)
	if err != nil {
		return err
	}
	ask := func(req *wire.AdoptRequest, reply *wire.AdoptReply) error {
		return rewordWithoutToken(rpcclient.CallJoining(ctx, sourceAddr, server, conf, wire.MethodSecureAdopt, req, reply))
	}
	return a.adopt(key, request, ask, retryJoin, storeCA)
}

// AdoptVerified is like Adopt, for an agent that already has a certificate, which is hand-made or from auto_encrypt.
// ask must send the request over the agent's usual TLS connection, which uses that certificate and the CA that the agent has.
func (a Agent) AdoptVerified(ask func(*wire.AdoptRequest, *wire.AdoptReply) error, retryJoin []string, storeCA func([]byte) error) error {
	key, request, err := a.loadOrCreateRequest(adoptionName)
	if err != nil {
		return fmt.Errorf("generate a key: %w", err)
	}
	return a.adopt(key, request, ask, retryJoin, storeCA)
}

// adopt sends the certificate request with ask, and stores the answer.
func (a Agent) adopt(
	key, request []byte, ask func(*wire.AdoptRequest, *wire.AdoptReply) error, retryJoin []string, storeCA func([]byte) error,
) error {
	reply := &wire.AdoptReply{}
	req := &wire.AdoptRequest{Node: a.Node, Server: a.Server, Request: request, AutoEncryptCert: a.AutoEncryptCert, KeepsKey: true}
	if err := ask(req, reply); err != nil {
		return err
	}
	if err := storeCA(reply.CA); err != nil {
		return err
	}
	return a.saveAdoption(&reply.Membership, key, retryJoin)
}

// AdoptSelf is like Adopt, for the issuing server, which issues its own certificate. issue gets a certificate request in DER. If the
// result has no gossip keys, AdoptSelf calls getGossipKeys with the new certificate and its private key, in PEM, to get the cluster's
// gossip keys.
func (a Agent) AdoptSelf(
	issue func(request []byte) (*wire.Membership, error), getGossipKeys func(certAndKey []byte) ([][]byte, error), retryJoin []string,
) error {
	key, request, err := a.loadOrCreateRequest(adoptionName)
	if err != nil {
		return fmt.Errorf("generate a key: %w", err)
	}
	m, err := issue(request)
	if err != nil {
		return err
	}
	if len(m.GossipKeys) == 0 {
		if m.GossipKeys, err = getGossipKeys(slices.Concat([]byte(m.Certificate), key)); err != nil {
			return err
		}
	}
	return a.saveAdoption(m, key, retryJoin)
}

// saveAdoption stores the membership, without weakening the agent's gossip settings, and deletes the adoption key's file.
func (a Agent) saveAdoption(m *wire.Membership, key []byte, retryJoin []string) error {
	m.Settings.GossipVerifyIncoming = m.Settings.GossipVerifyIncoming || a.GossipVerifyIncoming
	m.Settings.GossipVerifyOutgoing = m.Settings.GossipVerifyOutgoing || a.GossipVerifyOutgoing
	access, err := a.readAccess() // the agent may have been a member before the cluster went back to plaintext
	if err != nil {
		return err
	}
	if err := a.save(m, key, &settings{NodeName: a.ChosenNode, RetryJoin: retryJoin, ReplacesCert: a.ReplacesCert, Access: access}); err != nil {
		return err
	}
	return errors.Join(os.Remove(a.path(adoptionName)), a.startTrustAt(m))
}

// TakeStep writes the settings of the plan's step into member.json. At SecurePlain, the agent stops being a member: the settings
// lose the certificate and the gossip key.
func (a Agent) TakeStep(plan *wire.SecurePlan) error {
	return a.editSettings(func(s *settings) {
		next := plan.Settings()
		if !plan.Lowering { // keep each setting in which this agent is stricter than the step
			rpc := s.TLS.InternalRPC
			next = next.AtLeast(wire.MemberSettings{
				VerifyIncoming: rpc.VerifyIncoming, VerifyOutgoing: rpc.VerifyOutgoing, VerifyServerHostname: rpc.VerifyServerHostname,
				GossipVerifyIncoming: s.EncryptVerifyIncoming, GossipVerifyOutgoing: s.EncryptVerifyOutgoing,
			})
		}
		s.setEncryption(next, plan.Step)
		if plan.Step == wire.SecurePlain {
			s.Encrypt, s.AllowPlaintext = nil, true
			s.TLS.Defaults.CAFile, s.TLS.Defaults.CertFile, s.TLS.Defaults.KeyFile = "", "", ""
		}
	})
}

// SaveGossipKey writes another gossip key into the agent's settings.
func (a Agent) SaveGossipKey(key []byte) error {
	return a.editSettings(func(s *settings) { s.Encrypt = key })
}

// ReplaceRemovedGossipKey writes the first key of a keyring into the agent's settings, if those have a key that the keyring lacks.
func (a Agent) ReplaceRemovedGossipKey(keyring [][]byte) error {
	return a.editSettings(func(s *settings) {
		isRecorded := func(key []byte) bool { return bytes.Equal(key, s.Encrypt) }
		if len(s.Encrypt) > 0 && len(keyring) > 0 && !slices.ContainsFunc(keyring, isRecorded) {
			s.Encrypt = keyring[0]
		}
	})
}

// editSettings applies edit to member.json. It creates the file if necessary.
func (a Agent) editSettings(edit func(*settings)) error {
	s, err := a.settings()
	if errors.Is(err, fs.ErrNotExist) {
		s, err = &settings{Datacenter: a.Datacenter, Domain: a.Domain}, nil
	}
	if err != nil {
		return err
	}
	before, err := s.text()
	if err != nil {
		return err
	}
	edit(s)
	text, err := s.text()
	if err != nil || bytes.Equal(text, before) {
		return err
	}
	if err := os.MkdirAll(a.path(""), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(a.path(settingsName), text, tlsutil.KeyMode)
}
