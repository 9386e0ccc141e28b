package authority

import (
	"fmt"
	"net"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file lets a CA prove itself. A company's CA can be restricted in many ways, and so can each CA above it. So no code looks for
// restrictions: the CA issues a certificate of each kind, and those are verified as their peers would verify them.

// Kinds is a set of the kinds of certificates that a cluster issues.
type Kinds uint8

// The kinds of certificates.
const (
	ForServers Kinds = 1 << iota
	ForClients       // with a join token, or from lictor secure
	// ForAutoClients are those of auto_encrypt and auto_config.
	ForAutoClients
	ForServices

	ForMembers = ForServers | ForClients
)

// Trial describes the certificates that a CA must be able to issue. They are discarded, with their key.
type Trial struct {
	Kinds              Kinds
	Datacenter, Domain string
	// DNSNames and IPs are those that the certificates of members need, besides the usual ones.
	DNSNames []string
	IPs      []net.IP
	// AgentCAs are the CAs that the agents have now, in PEM, or nil. If they lead to the CA on trial, members are verified with them too.
	AgentCAs []byte
}

// Try returns an error if the CA fails a trial, and ErrNoKey if this server does not have its private key. It changes no key.
func (a *Authority) Try(root *wire.CARoot, t Trial) error {
	caPEM, err := a.find(root.ID)
	if err != nil {
		return err
	}
	return t.run(root, caPEM, []byte(root.RootCert))
}

// Admit is the trial of a CA that an operator offers to a cluster. caPEM has its certificate and private key. If caPEM also has CAs above that
// one, the certificates must be good for those who trust only the highest, as a company's programs do.
func (t Trial) Admit(caPEM []byte) error {
	root, err := describe(caPEM)
	if err != nil {
		return err
	}
	if err := t.run(root, caPEM, []byte(root.RootCert)); err != nil {
		return err
	}
	if highest := highestParent(root, caPEM); highest != nil {
		return t.run(root, caPEM, highest)
	}
	return nil
}

// highestParent returns the certificates in caPEM that have the key of the highest CA above root, in PEM, or nil if there is no such CA. A
// CA that was renewed has several.
func highestParent(root *wire.CARoot, caPEM []byte) (highest []byte) {
	certs, _ := tlsutil.ParseCertificates(caPEM) // describe has read them
	own, _ := splitChain(root)
	if len(own) == 0 {
		return nil
	}
	top := own[len(own)-1]
	for _, c := range certs {
		if tlsutil.IsSelfSigned(c) && hasSigned(c, top) {
			highest = append(highest, certPEM(c)...)
		}
	}
	if highest == nil && len(own) > 1 {
		return []byte(certPEM(top))
	}
	return highest
}

const (
	trialName     = "trial" // of the node and of the service
	trialLifetime = time.Hour
)

// run issues the certificates of t, and verifies them with the CAs in trusted.
func (t Trial) run(root *wire.CARoot, caPEM, trusted []byte) error {
	_, request, err := tlsutil.NewRequest()
	if err != nil {
		return err
	}
	pub, err := tlsutil.RequestedKey(request)
	if err != nil {
		return err
	}
	peers := tlsutil.Peers{CAs: trusted, Datacenter: t.Datacenter, Domain: t.Domain}
	tryAgent := func(m Member) error {
		m.Datacenter, m.Domain, m.Node = t.Datacenter, t.Domain, trialName
		chain, err := issue(root, caPEM, pub, m, trialLifetime)
		if err != nil {
			return err
		}
		return t.verifyAgent(root, chain, m, peers)
	}
	tryService := func() error {
		chain, err := issueForSubject(root, caPEM, pub, tlsutil.Subject{Datacenter: t.Datacenter, Service: trialName}, t.Domain, trialLifetime)
		if err != nil {
			return err
		}
		return tlsutil.VerifyIssued(chain, trusted)
	}
	for _, kind := range []struct {
		bit    Kinds
		holder string
		try    func() error
	}{
		{ForServers, "a server", func() error { return tryAgent(Member{Role: tlsutil.RoleServer}) }},
		{ForClients, "a client agent", func() error { return tryAgent(Member{Role: tlsutil.RoleClient, DNSNames: t.DNSNames, IPs: t.IPs}) }},
		{ForAutoClients, "a client with auto_encrypt or auto_config", func() error {
			return tryAgent(Member{Role: tlsutil.RoleClient, Open: true, IPs: []net.IP{net.IPv6loopback}}) // such a client always asks for that address
		}},
		{ForServices, "a service", tryService},
	} {
		if t.Kinds&kind.bit == 0 {
			continue
		}
		if err := kind.try(); err != nil {
			return fmt.Errorf("the CA %.64q cannot issue a working certificate for %s: %w", root.Name, kind.holder, err)
		}
	}
	return nil
}

// verifyAgent verifies the certificate of the agent m, which uses it for RPC and for HTTPS.
func (t Trial) verifyAgent(root *wire.CARoot, chain []byte, m Member, peers tlsutil.Peers) error {
	if err := peers.CheckRPC(chain, m.Role); err != nil {
		return err
	}
	if err := tlsutil.VerifyIssued(chain, peers.CAs); err != nil {
		return err
	}
	agentCAs, _ := tlsutil.ParseCertificates(t.AgentCAs)
	if m.Open || !tlsutil.TrustsCA(root.Bundle(), agentCAs, time.Now()) { // servers verify an open certificate with root itself
		return nil
	}
	peers.CAs = t.AgentCAs
	if err := peers.CheckRPC(chain, m.Role); err != nil {
		return fmt.Errorf("with the CAs that the agents have now, %w", err)
	}
	return nil
}
