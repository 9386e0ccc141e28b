package trust

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/trust/enroll"
	"lictor/internal/sleep"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file implements Consul's auto_encrypt: a client agent asks the servers for a certificate at each start, and keeps it only in
// memory. That certificate does not make the agent a member: a member has enrolled, and keeps its certificate in its data directory.
//
// An agent may also have a cert_file. With Settings.AutoEncryptFallback, it uses that file for RPC, and falls back to auto_encrypt only
// if the servers would refuse the file.

// AutoEncrypt holds the certificate that the servers have issued to a client agent with auto_encrypt.tls. On other agents, it holds
// none. It writes nothing to disk.
type AutoEncrypt struct {
	tls    *tlsutil.Configurator
	update func() error // see Config.UpdateTLS
	token  func() string
	log    hclog.Logger
	issued atomic.Pointer[issued]
}

// NewAutoEncrypt returns an AutoEncrypt without a certificate. update must activate a new certificate by calling Apply. token
// returns the agent's ACL token, which servers with access control require.
func NewAutoEncrypt(conf *tlsutil.Configurator, update func() error, token func() string, log hclog.Logger) *AutoEncrypt {
	return &AutoEncrypt{tls: conf, update: update, token: token, log: log}
}

// VerifyIncoming has the configured values of verify_incoming. They can take effect only when the agent has its certificate.
type VerifyIncoming struct{ RPC, HTTPS bool }

// Apply adds the certificate to TLS settings, if there is one. e may be nil.
func (e *AutoEncrypt) Apply(tc *tlsutil.Config, cfg *Settings, verify VerifyIncoming) {
	if e == nil {
		return
	}
	if i := e.issued.Load(); i != nil {
		i.apply(tc, cfg, verify)
	}
}

// hasCertificate reports whether the agent has got a certificate from auto_encrypt.
func (e *AutoEncrypt) hasCertificate() bool { return e.issued.Load() != nil }

// issued is the certificate and the CAs that the servers have sent to this client agent.
type issued struct {
	cert, key          []byte // PEM
	roots              []byte // PEM; CAs that the servers trust, besides those in ca_file
	issuers            []byte // PEM; CAs of the cluster, of which one has signed cert
	verifyName         bool   // the servers have verify_server_hostname
	notBefore, expires time.Time
	trustDomain        string
}

// apply adds the certificate and the CAs to tc. HTTPS uses the certificate unless HTTPS has a certificate file of its own. RPC uses
// it unless the agent is a member. A member keeps the certificate of its membership for RPC, because that one can be renewed even
// after the servers have turned off auto_encrypt.allow_tls.
func (i *issued) apply(tc *tlsutil.Config, cfg *Settings, verify VerifyIncoming) {
	rpc, https := &tc.InternalRPC, &tc.HTTPS
	if !cfg.isMember() {
		rpc.CertPEM, rpc.KeyPEM, rpc.Issued = i.cert, i.key, true
	}
	rpc.MoreCAs, rpc.Issuers = i.roots, i.issuers
	rpc.VerifyIncoming = verify.RPC
	rpc.VerifyServerHostname = rpc.VerifyServerHostname || i.verifyName
	if https.CertFile == "" {
		https.CertPEM, https.KeyPEM, https.VerifyIncoming = i.cert, i.key, verify.HTTPS
	}
}

// First gets the first certificate. It retries until a server issues one or ctx ends. Before each pause it calls onWait, which may
// be nil.
func (e *AutoEncrypt) First(ctx context.Context, cfg *Settings, onWait func()) error {
	find := retryJoinServers(cfg, nil).Find
	backoff := sleep.Backoff{First: time.Second, Limit: cfg.RetryInterval}
	for pause := backoff.First; ; pause = backoff.After(pause) {
		next, err := e.askForCertificate(ctx, cfg, find)
		if err == nil {
			return e.use(cfg, next)
		}
		if ctx.Err() == nil {
			if onWait != nil {
				onWait()
			}
			e.log.Warn("no server has issued a certificate, will try again", "in", pause, "error", err)
		}
		if !sleep.For(ctx, pause) {
			return context.Cause(ctx)
		}
	}
}

const (
	fallbackLead    = 5 * time.Minute // how long before the expiry of cert_file the agent falls back to auto_encrypt
	fallbackTimeout = 5 * time.Second // how long TryFallback may delay the start
)

// mayFallBack reports whether auto_encrypt may replace cert_file. A member renews its cert_file instead.
func (s *Settings) mayFallBack() bool { return s.AutoEncryptFallback && !s.isMember() }

// certFileIsValid reports whether servers that trust serverCAs will accept cert_file for RPC. It is false if the file expires within
// fallbackLead, is valid only for HTTPS, or is from another CA. serverCAs is nil if no server has sent them.
func (e *AutoEncrypt) certFileIsValid(serverCAs []byte) bool {
	return e.tls.ValidAsClient(serverCAs, time.Now().Add(fallbackLead))
}

// TryFallback asks the servers once for a certificate, and uses it if they would refuse cert_file. Unlike First, it does not retry,
// because the servers may well accept the file. The Reconciler asks again if the file expires, or if calls fail.
func (e *AutoEncrypt) TryFallback(ctx context.Context, cfg *Settings) {
	if !cfg.mayFallBack() {
		return
	}
	askCtx, cancel := context.WithTimeout(ctx, fallbackTimeout)
	defer cancel()
	cert, err := e.askForCertificate(askCtx, cfg, retryJoinServers(cfg, nil).Find)
	if err == nil && !e.certFileIsValid(cert.roots) {
		err = e.use(cfg, cert)
	}
	if err != nil && ctx.Err() == nil && !e.certFileIsValid(nil) {
		e.log.Warn("cert_file is not valid for RPC, and no server has issued a certificate, will try again", "error", err)
	}
}

// use activates a certificate. If that fails, the previous certificate stays active.
func (e *AutoEncrypt) use(cfg *Settings, next *issued) error {
	previous := e.issued.Load()
	if previous != nil {
		servers := tlsutil.Peers{CAs: next.issuers, Datacenter: cfg.Self.Datacenter, Domain: cfg.Self.Domain}
		if err := servers.CheckExchange(previous.cert, next.cert, tlsutil.RoleClient); err != nil {
			return err
		}
	}
	e.issued.Store(next)
	if err := e.update(); err != nil {
		e.issued.Store(previous)
		return fmt.Errorf("use the certificate from the servers (auto_encrypt): %w", err)
	}
	e.log.Info("got a certificate from the servers (auto_encrypt)", "expires", next.expires.UTC().Format(time.RFC3339))
	if missing := missingNames(next.cert, cfg.AutoEncryptNames.DNS, cfg.AutoEncryptNames.IPs); missing != "" {
		e.log.Warn("the certificate lacks names of auto_encrypt.dns_san or ip_san: "+whyMissing, "names", missing)
	}
	return nil
}

// whyMissing explains why the servers leave additional names out of a certificate.
const whyMissing = "the servers do not issue wildcards, or names that belong to other agents or need a different token. " +
	"Server and operator names are never requested; for other names, see the server logs for the reason"

// missingNames lists the names and addresses that a certificate in PEM is not valid for. It returns "" if there are none.
func missingNames(cert []byte, names []string, ips []net.IP) string {
	chain, err := tlsutil.ParseCertificates(cert)
	if err != nil {
		return "" // loading the certificate reports this error
	}
	wanted := slices.Clone(names)
	for _, ip := range ips {
		wanted = append(wanted, ip.String())
	}
	return strings.Join(slices.DeleteFunc(wanted, func(name string) bool { return chain[0].VerifyHostname(name) == nil }), ", ")
}

// askForCertificate asks one server after the other until one issues a certificate.
func (e *AutoEncrypt) askForCertificate(
	ctx context.Context, cfg *Settings, find func(context.Context) ([]enroll.Server, error),
) (*issued, error) {
	servers, err := find(ctx)
	asked := map[string]bool{} // retry_join may name a server twice
	for _, s := range servers {
		if asked[s.Addr] {
			continue
		}
		asked[s.Addr] = true
		cert, askErr := e.certificateFrom(ctx, cfg, s)
		if askErr == nil {
			return cert, nil
		}
		err = errors.Join(err, fmt.Errorf("%s: %w", s.Addr, askErr))
	}
	if err == nil {
		err = errors.New("there is no server to ask: see retry_join")
	}
	return nil, err
}

// certificateFrom makes a new private key, and asks the server s to issue a certificate for it.
func (e *AutoEncrypt) certificateFrom(ctx context.Context, cfg *Settings, s enroll.Server) (*issued, error) {
	trustDomain := "unknown" // a placeholder: the agent learns the trust domain from the first answer
	if previous := e.issued.Load(); previous != nil {
		trustDomain = previous.trustDomain
	}
	key, request, err := cfg.Self.NamedRequest(trustDomain, cfg.AutoEncryptNames.DNS, cfg.AutoEncryptNames.IPs)
	if err != nil {
		return nil, err
	}
	conf, err := e.tls.OutgoingRPC(cfg.Self.Datacenter)
	if err != nil {
		return nil, err
	}
	var reply wire.AutoEncryptReply
	args := &wire.SignRequest{Datacenter: cfg.Self.Datacenter, CSR: string(request), WriteRequest: wire.WriteRequest{Token: e.token()}}
	if err := rpcclient.CallJoining(ctx, cfg.Source, s.Addr, conf, wire.MethodAutoEncryptSign, args, &reply); err != nil {
		return nil, err
	}
	cert := reply.IssuedCert
	var issuers strings.Builder
	for _, ca := range reply.ConnectCARoots.Roots {
		issuers.WriteString(ca.RootCert)
	}
	return &issued{
		cert: []byte(cert.CertPEM), key: key, roots: []byte(strings.Join(reply.ManualCARoots, "\n")),
		issuers: []byte(issuers.String()), verifyName: reply.VerifyServerHostname,
		notBefore: cert.ValidAfter, expires: cert.ValidBefore, trustDomain: reply.ConnectCARoots.TrustDomain,
	}, nil
}

func (rec *Reconciler) autoEncryptDuties() []*duty {
	e := rec.cfg.AutoEncrypt
	validity := func() (notBefore, notAfter time.Time) { return e.issued.Load().notBefore, e.issued.Load().expires }
	r := &renewal{rec: rec, inUse: e.hasCertificate, validity: validity, renew: rec.renewAutoEncrypt, overdue: &rec.overdue.autoEncrypt}
	check := func() *need {
		n := cmp.Or(r.check(), rec.checkAutoEncryptRescue())
		if n != nil && rec.isMember() {
			n.backoff = patient
		}
		return n
	}
	attempt := func(ctx context.Context) error {
		if !e.hasCertificate() {
			return rec.renewAutoEncrypt(ctx)
		}
		return r.attempt(ctx)
	}
	logFailure := func(args ...any) {
		level := hclog.Warn
		if rec.isMember() { // a member asks only to learn the CAs of the servers
			level = hclog.Debug
		}
		rec.log.Log(level, renewalFailed, args...)
	}
	return []*duty{{check: check, attempt: attempt, logFailure: logFailure}}
}

// checkAutoEncryptRescue returns a need if the servers may be refusing the agent's certificate: they have dropped its CA, or it is from a
// cert_file that is not valid. auto_encrypt helps then, because it needs no valid certificate.
func (rec *Reconciler) checkAutoEncryptRescue() *need {
	cfg, e := rec.cfg.Settings(), rec.cfg.AutoEncrypt
	usesFile, usesIssued := cfg.mayFallBack() && !e.hasCertificate(), e.hasCertificate() && !cfg.isMember()
	switch {
	case usesFile && !e.certFileIsValid(nil):
		return &need{cause: "cert_file", backoff: every(cfg.RetryInterval), cost: handshakeCost}
	case (usesFile || usesIssued) && rec.answers.missingFor() > cutOffAfter:
		return &need{backoff: patient, cost: handshakeCost, isCommon: true}
	}
	return nil
}

// renewAutoEncrypt gets a certificate, and uses it unless the servers accept cert_file.
func (rec *Reconciler) renewAutoEncrypt(ctx context.Context) error {
	cfg, e := rec.cfg.Settings(), rec.cfg.AutoEncrypt
	next, err := e.askForCertificate(ctx, cfg, rec.renewalServers(cfg).Find)
	if err != nil {
		return err
	}
	if needsNoFallback := !e.hasCertificate() && e.certFileIsValid(next.roots); needsNoFallback {
		return nil
	}
	return rec.cfg.ReplaceTLS(func() error { return e.use(rec.cfg.Settings(), next) })
}
