package enroll

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/lifetimes"
	"lictor/internal/atomicfile"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file reads the stored files of an agent that is a member already, and renews its certificate.

// Certificate describes the certificate of a member.
func (a Agent) Certificate() (*tlsutil.Report, error) {
	b, err := os.ReadFile(a.CertFile())
	if err != nil {
		return nil, err
	}
	r, err := tlsutil.Inspect(b, nil, a.Datacenter, a.Domain, time.Now())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", a.CertFile(), err)
	}
	return r, nil
}

// CertificateLacksAddr reports whether programs cannot verify the agent by its advertised address. A loopback address identifies no machine,
// so no certificate needs it.
func (a Agent) CertificateLacksAddr() bool {
	if !a.Addr.IsValid() || a.Addr.IsLoopback() {
		return false
	}
	certs, err := a.readCertificates(certName)
	return err == nil && !slices.ContainsFunc(certs[0].IPAddresses, net.IP(a.Addr.AsSlice()).Equal)
}

// FormerName returns the node name in the agent's certificate if the agent has been renamed since it joined, and otherwise "".
func (a Agent) FormerName() (string, error) {
	certs, err := a.readCertificates(certName)
	if err != nil {
		return "", err
	}
	if name := authority.NodeName(certs[0], authority.AgentRole(a.Server), a.Datacenter, a.Domain); !wire.SameName(name, a.Node) {
		return name, nil
	}
	return "", nil
}

// KeySince returns when the cluster began to use the gossip key that the agent got with its membership, or the zero time.
func (a Agent) KeySince() time.Time {
	b, _ := os.ReadFile(a.path(keySinceName))
	since, err := time.Parse(time.RFC3339, strings.TrimSpace(string(b)))
	if err != nil { // an earlier build has stored the membership
		return time.Time{}
	}
	return since
}

// RenewAt returns when to renew a certificate: between 50% and 60% of its lifetime, or of lifetimes.BaseTTL if that is shorter. If that time
// has passed, for example after a power failure, it returns a time before OverdueAt, so that the agents do not all renew at once. An
// overdue certificate is renewed now. jitter is a random number from 0 to 1.
func RenewAt(notBefore, notAfter, now time.Time, jitter float64) time.Time {
	period := renewalPeriod(notBefore, notAfter)
	due := notBefore.Add(period/2 + time.Duration(jitter*float64(period/10)))
	if due.After(now) {
		return due
	}
	return now.Add(time.Duration(jitter * float64(max(0, OverdueAt(notBefore, notAfter).Sub(now))/4)))
}

// OverdueAt returns the time by which a certificate should have been renewed, even if the first attempts have failed.
func OverdueAt(notBefore, notAfter time.Time) time.Time {
	return notBefore.Add(renewalPeriod(notBefore, notAfter) * 2 / 3)
}

// renewalPeriod returns the part of a certificate's lifetime that decides about its renewal. The rest is a reserve for outages.
func renewalPeriod(notBefore, notAfter time.Time) time.Duration {
	return min(notAfter.Sub(notBefore), lifetimes.BaseTTL)
}

// IssueSelf renews the certificate of a server with the key of the CA in its files, and needs no Raft state. It returns false if the agent
// must ask a server instead: it is a client, has no such key, or has the key of a CA that has expired or that it no longer trusts.
func (a Agent) IssueSelf(lifetime time.Duration) (bool, error) {
	if !a.Server {
		return false, nil
	}
	ca := authority.New(a.DataDir, "")
	root, err := ca.Current()
	if errors.Is(err, authority.ErrNoKey) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	trustedCAs, err := a.roots()
	if err != nil {
		return false, err
	}
	// A cross-signature is enough: a server gets the key of a new CA before the CA is among those that it trusts.
	if !tlsutil.TrustsCA(root.Bundle(), trustedCAs, time.Now()) || authority.HasExpired(root) {
		return false, nil // the cluster may use another CA
	}
	oldCerts, err := a.readCertificates(certName)
	if err != nil {
		return false, err
	}
	certAndKey, err := os.ReadFile(a.CertFile())
	if err != nil {
		return false, err
	}
	key, request, err := tlsutil.RequestFor(certAndKey)
	if err != nil {
		return false, fmt.Errorf("%s: %w", a.CertFile(), err)
	}
	// As in every renewal, the new certificate keeps the key, the node name and the join time, so that a revocation still applies.
	old := oldCerts[0]
	server := authority.Member{Node: authority.NameToKeep(old, a.Node, a.Datacenter, a.Domain), Since: tlsutil.MemberSince(old)}
	cert, err := a.issue(ca, root, request, server, lifetime)
	if err != nil {
		return false, err
	}
	return true, a.saveCertificate(string(cert), key)
}

// saveCertificate replaces the agent's certificate, and no other file.
func (a Agent) saveCertificate(cert string, key []byte) error {
	return atomicfile.Write(a.CertFile(), slices.Concat([]byte(cert), key), tlsutil.KeyMode)
}

// Renew gets a new certificate from a server. It stores the certificate, and the CAs, revocations and settings that come with it.
// The old certificate may have expired. At its next start, the agent joins through the addresses in retryJoin. If retryJoin is
// empty, the stored addresses stay.
func (a Agent) Renew(ctx context.Context, servers Servers, retryJoin []string) (*wire.Membership, error) {
	return a.renewFrom(ctx, servers, a.storedTarget, retryJoin) // servers.Find may store newer statements
}

// storedTarget returns the JoinTarget for the servers that the stored CAs, statements and revocations accept.
func (a Agent) storedTarget() tlsutil.JoinTarget { return a.Survey().TargetFor(a.Statement()) }

// RenewFrom is like Renew, at a server whose certificate matches target.
func (a Agent) RenewFrom(ctx context.Context, servers Servers, target tlsutil.JoinTarget, retryJoin []string) (*wire.Membership, error) {
	return a.renewFrom(ctx, servers, func() tlsutil.JoinTarget { return target }, retryJoin)
}

func (a Agent) renewFrom(ctx context.Context, servers Servers, target func() tlsutil.JoinTarget, retryJoin []string) (*wire.Membership, error) {
	return a.renew(retryJoin, func(certAndKey []byte, req *wire.RenewRequest) (*wire.Membership, error) {
		m, _, err := servers.tryEach(ctx, func(addr string) (*wire.Membership, error) {
			return a.askToRenew(ctx, servers, addr, target(), certAndKey, req)
		})
		return m, err
	})
}

// askToRenew asks the server at addr for a new certificate. It prefers the agent's session. If there is none, or the call fails
// there, it opens a connection for joining agents: that also works with an expired certificate.
func (a Agent) askToRenew(
	ctx context.Context, servers Servers, addr string, target tlsutil.JoinTarget, certAndKey []byte, req *wire.RenewRequest,
) (*wire.Membership, error) {
	if servers.Conns != nil {
		m := &wire.Membership{}
		err := servers.Conns.CallOnSession(ctx, addr, target, wire.MethodAuthorityRenewOnSession, req, m)
		if err == nil {
			return m, a.checkStatement(m)
		}
	}
	m, err := servers.call(ctx, addr, target, certAndKey, wire.MethodAuthorityRenew, req)
	if err != nil {
		return nil, rewordWithoutToken(err)
	}
	return m, a.checkStatement(m)
}

// RenewWith is like Renew, for a server that issues its certificate itself. issue gets the
// certificate to replace, and a certificate request in DER. The error is ErrOtherStatement while the server's log is behind its statement.
func (a Agent) RenewWith(issue func(own []*x509.Certificate, request []byte) (*wire.Membership, error)) (*wire.Membership, error) {
	return a.renew(nil, func(certAndKey []byte, req *wire.RenewRequest) (*wire.Membership, error) {
		own, err := tlsutil.ParseCertificates(certAndKey)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", a.CertFile(), err)
		}
		m, err := issue(own, req.Request)
		if err == nil && m.Statement != nil && statementIn(m).Ref().Number < a.Statement().Ref().Number {
			return nil, a.checkStatement(m)
		}
		return m, err
	})
}

// renew gets a new certificate for the agent's key from issue, and stores it. certAndKey is the old certificate with its key, in PEM.
func (a Agent) renew(
	retryJoin []string, issue func(certAndKey []byte, req *wire.RenewRequest) (*wire.Membership, error),
) (*wire.Membership, error) {
	certAndKey, err := os.ReadFile(a.CertFile())
	if err != nil {
		return nil, err
	}
	s, err := a.settings()
	if err != nil {
		return nil, err
	}
	if s.Access, err = a.readAccess(); err != nil {
		return nil, err
	}
	key, request, err := tlsutil.RequestFor(certAndKey)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", a.CertFile(), err)
	}
	// A token that works stays, because the operator may have given it further permissions.
	wantsToken := a.AutoConfig && (s.Access.ACL.Tokens.Agent == "" || a.ReplacesToken)
	m, err := issue(certAndKey, &wire.RenewRequest{Request: request, Node: a.Node, Addr: a.addrText(), WantsToken: wantsToken})
	if err != nil {
		return nil, err
	}
	if isCertificateAlone(m) {
		if err := a.checkCertificateAlone(m, key); err != nil {
			return nil, err
		}
		return m, a.saveCertificate(m.Certificate, key)
	}
	if err := a.peers(m.Roots).CheckExchange(certAndKey, []byte(m.Certificate), authority.AgentRole(a.Server)); err != nil {
		return nil, err
	}
	// An agent that has joined with a token follows the servers' ACL settings only if it has got such settings before.
	if a.AutoConfig || s.Access.ACL.Enabled {
		s.Access.copyFrom(m)
	}
	if len(retryJoin) > 0 {
		s.RetryJoin = retryJoin
	}
	keepHigherStep(m, s)
	return m, a.saveWith(m, key, s, func() error {
		_, err := a.TakeRevocations(cmp.Or(statementIn(m), a.Statement()), m.Revoked)
		return err
	})
}

// keepHigherStep makes sure that a renewal does not lower the agent's step of "lictor secure", because the answering server may lag.
// Only TakeStep lowers the step. If the stored step is higher than the step in answer, keepHigherStep writes the stored step and its
// encryption settings into answer. The decision about the HTTP API remains the server's, unless the server knows no step.
func keepHigherStep(answer *wire.Membership, stored *settings) {
	storedStep := wire.ParseSecureStep(stored.ClusterStep)
	if storedStep <= answer.Step {
		return
	}
	api := answer.Settings.API
	if answer.Step == wire.SecureUnknown { // the server has just started
		api, _ = wire.ParseSecureAPI(stored.ClusterAPI)
	}
	answer.Step, answer.Settings = storedStep, storedStep.Settings()
	answer.Settings.API = api
}

// settings reads member.json.
func (a Agent) settings() (*settings, error) {
	text, err := os.ReadFile(a.path(settingsName))
	if err != nil {
		return nil, err
	}
	s := &settings{}
	if err := json.Unmarshal(text, s); err != nil {
		return nil, fmt.Errorf("%s is damaged", a.path(settingsName)) // the JSON error is left out, because it may quote the gossip key
	}
	return s, nil
}

// roots returns the CAs that the agent trusts.
func (a Agent) roots() ([]*x509.Certificate, error) { return a.readCertificates(rootsName) }

// readCertificates returns the certificates in the file with this name.
func (a Agent) readCertificates(name string) ([]*x509.Certificate, error) {
	text, err := os.ReadFile(a.path(name))
	if err != nil {
		return nil, err
	}
	certs, err := tlsutil.ParseCertificates(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", a.path(name), err)
	}
	return certs, nil
}

// IsMember reports whether data_dir holds a membership.
func (a Agent) IsMember() bool {
	s, err := a.settings()
	return err == nil && s.TLS.Defaults.CertFile != ""
}

// JoinAddrs returns the stored addresses through which the agent joins, unless its configuration has retry_join.
func (a Agent) JoinAddrs() []string {
	s, err := a.settings()
	if err != nil {
		return nil
	}
	return s.RetryJoin
}

// StoreJoinAddrs replaces the addresses of JoinAddrs, unless addrs is empty.
func (a Agent) StoreJoinAddrs(addrs []string) error {
	if len(addrs) == 0 {
		return nil
	}
	return a.editSettings(func(s *settings) { s.RetryJoin = addrs })
}

// EndBootstrap removes bootstrap_expect from the settings of the server that has created the cluster, once that cluster has other
// servers. If this server then loses its Raft data, it waits for them, and does not create a second cluster.
func (a Agent) EndBootstrap() (changed bool, err error) {
	if s := a.Statement(); s == nil || len(s.Servers) < 2 {
		return false, nil
	}
	err = a.editSettings(func(s *settings) { changed, s.BootstrapExpect = s.BootstrapExpect != 0, 0 })
	return changed, err
}
