package enroll

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"

	"lictor/atomicfile"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file is for agents of a running cluster that begins to encrypt (lictor secure). They get their
// certificate without a token, and follow the cluster's steps from then on.

// Trusts reports whether the agent is a member of a cluster whose CA has this PublicKeyHash.
func (a Agent) Trusts(ca [sha256.Size]byte) bool {
	if s, err := a.settings(); err != nil || s.TLS.Defaults.CertFile == "" {
		return false
	}
	targets, err := a.targets()
	return err == nil && slices.ContainsFunc(targets, func(t tlsutil.JoinTarget) bool { return t.CAHash == ca })
}

// Adopt makes the agent a member of the cluster in which it works already. server is the RPC address
// of the server that gives certificates now, and from the source address of the call. ca is the
// PublicKeyHash of the cluster's CA. The agent has it from a server over plaintext, so an attacker on
// the network could have changed it. At its next start, the agent joins through the addresses in
// retryJoin. keepCA gets the CA with its private key, or nil if this agent is a client; Adopt calls it
// before the agent becomes a member.
func (a Agent) Adopt(ctx context.Context, from netip.Addr, server string, ca [sha256.Size]byte, retryJoin []string, keepCA func([]byte) error) error {
	key, request, proof, err := a.provenRequest()
	if err != nil {
		return err
	}
	conf, err := tlsutil.JoinTarget{CAHash: ca, Datacenter: a.Datacenter, Domain: a.Domain, KeyExchanges: a.KeyExchanges}.Config(proof)
	if err != nil {
		return err
	}
	ask := func(req *wire.AdoptRequest, reply *wire.AdoptReply) error {
		return rpc.CallJoining(ctx, from, server, conf, wire.MethodSecureAdopt, req, reply)
	}
	return a.adopt(key, request, ask, retryJoin, keepCA)
}

// AdoptVerified is like Adopt, for an agent whose certificate names no role. It calls the server over TLS, and
// both ends verify each other with the CA that they have. ask sends the request.
func (a Agent) AdoptVerified(ask func(*wire.AdoptRequest, *wire.AdoptReply) error, retryJoin []string, keepCA func([]byte) error) error {
	key, request, err := a.request()
	if err != nil {
		return fmt.Errorf("make a key: %w", err)
	}
	return a.adopt(key, request, ask, retryJoin, keepCA)
}

func (a Agent) adopt(key, request []byte, ask func(*wire.AdoptRequest, *wire.AdoptReply) error, retryJoin []string, keepCA func([]byte) error) error {
	reply := &wire.AdoptReply{}
	if err := ask(&wire.AdoptRequest{Node: a.Node, Server: a.Server, Request: request}, reply); err != nil {
		return err
	}
	if err := keepCA(reply.CA); err != nil {
		return err
	}
	return a.adopted(&reply.Membership, key, retryJoin)
}

// AdoptSelf is like Adopt, for the server that gives the others their certificates: it makes its own one, and
// calls nobody. issue gets a certificate request in DER. keys returns the gossip keys of the cluster if the membership has none;
// it gets the new certificate with its key, in PEM.
func (a Agent) AdoptSelf(issue func(request []byte) (*wire.Membership, error), keys func(member []byte) ([][]byte, error), retryJoin []string) error {
	key, request, err := a.request()
	if err != nil {
		return fmt.Errorf("make a key: %w", err)
	}
	m, err := issue(request)
	if err != nil {
		return err
	}
	if len(m.GossipKeys) == 0 {
		if m.GossipKeys, err = keys(slices.Concat([]byte(m.Certificate), key)); err != nil {
			return err
		}
	}
	return a.adopted(m, key, retryJoin)
}

func (a Agent) adopted(m *wire.Membership, key []byte, retryJoin []string) error {
	m.Settings.GossipVerifyIncoming = m.Settings.GossipVerifyIncoming || a.GossipVerifyIncoming
	m.Settings.GossipVerifyOutgoing = m.Settings.GossipVerifyOutgoing || a.GossipVerifyOutgoing
	if err := a.save(m, key, &settings{NodeName: a.ChosenNode, RetryJoin: retryJoin, ReplacesCert: a.Unnamed}); err != nil {
		return err
	}
	return os.Remove(a.path(joiningName))
}

// TakeStep writes the settings of the cluster's plan into the agent's own ones. At SecurePlain, the
// agent is no longer a member: it forgets its certificate and the gossip key.
func (a Agent) TakeStep(plan *wire.SecurePlan) error {
	return a.change(func(s *settings) {
		now := plan.Settings()
		if !plan.Lowering { // this agent may be stricter than the others
			rpc := s.TLS.InternalRPC
			now.VerifyIncoming, now.VerifyOutgoing = now.VerifyIncoming || rpc.VerifyIncoming, now.VerifyOutgoing || rpc.VerifyOutgoing
			now.VerifyServerHostname = now.VerifyServerHostname || rpc.VerifyServerHostname
			now.GossipVerifyIncoming, now.GossipVerifyOutgoing = now.GossipVerifyIncoming || s.EncryptVerifyIncoming, now.GossipVerifyOutgoing || s.EncryptVerifyOutgoing
		}
		s.take(now, plan.Step)
		if plan.Step == wire.SecurePlain {
			s.Encrypt, s.AllowPlaintext = nil, true
			s.TLS.Defaults.CAFile, s.TLS.Defaults.CertFile, s.TLS.Defaults.KeyFile = "", "", ""
		}
	})
}

// TakeKey writes another gossip key into the agent's settings.
func (a Agent) TakeKey(key []byte) error { return a.change(func(s *settings) { s.Encrypt = key }) }

// change changes member.json.
func (a Agent) change(edit func(*settings)) error {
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
