package membership

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/config"
	"lictor/agent/membership/enroll"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// AutoEncrypt has the certificate that the servers have issued to a client agent with auto_encrypt.tls. It has none
// for other agents. Nothing is written to the disk.
type AutoEncrypt struct {
	tls    *tlsutil.Configurator
	update func(*config.Config) error // see Config.UpdateTLS
	token  func() string
	log    hclog.Logger
	issued atomic.Pointer[issued]
}

// NewAutoEncrypt returns an AutoEncrypt without a certificate. update puts a new one in force: it calls Apply.
// token returns the token of the agent, without which servers of Consul with access control issue nothing.
func NewAutoEncrypt(conf *tlsutil.Configurator, update func(*config.Config) error, token func() string, log hclog.Logger) *AutoEncrypt {
	return &AutoEncrypt{tls: conf, update: update, token: token, log: log}
}

// Apply adds the certificate to TLS settings, if there is one. e may be nil.
func (e *AutoEncrypt) Apply(tc *tlsutil.Config, cfg config.TLS) {
	if e == nil {
		return
	}
	if i := e.issued.Load(); i != nil {
		i.apply(tc, cfg)
	}
}

// issued is what the servers have given to this client agent.
type issued struct {
	cert, key          []byte // PEM
	roots              []byte // PEM; CAs that the servers trust, besides those in ca_file
	issuers            []byte // PEM; CAs of the cluster, of which one has signed cert
	verifyName         bool   // the servers have verify_server_hostname
	notBefore, expires time.Time
	trustDomain        string
}

// apply adds the certificate to the TLS settings of cfg.
func (i *issued) apply(tc *tlsutil.Config, cfg config.TLS) {
	rpc, https := &tc.InternalRPC, &tc.HTTPS
	rpc.CertPEM, rpc.KeyPEM, rpc.Issued, rpc.MoreCAs, rpc.Issuers = i.cert, i.key, true, i.roots, i.issuers
	rpc.VerifyIncoming = cfg.InternalRPC.VerifyIncoming
	rpc.VerifyServerHostname = rpc.VerifyServerHostname || i.verifyName
	if https.CertFile == "" {
		https.CertPEM, https.KeyPEM, https.VerifyIncoming = i.cert, i.key, cfg.HTTPS.VerifyIncoming
	}
}

// First gets the first certificate. It tries again until a server answers or ctx ends. It calls waits, which may be
// nil, if it has to wait.
func (e *AutoEncrypt) First(ctx context.Context, cfg *config.Config, waits func()) error {
	find := servers(cfg, nil).Find
	for pause := time.Second; ; pause = min(2*pause, cfg.Join.RetryIntervalLAN) {
		next, err := e.askForCertificate(ctx, cfg, find)
		if err == nil {
			return e.use(cfg, next)
		}
		if ctx.Err() == nil {
			if waits != nil {
				waits()
			}
			e.log.Warn("no server has issued a certificate, will try again", "in", pause, "error", err)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(pause):
		}
	}
}

// use puts a certificate in force. If it cannot be used, the one before stays.
func (e *AutoEncrypt) use(cfg *config.Config, next *issued) error {
	before := e.issued.Swap(next)
	if err := e.update(cfg); err != nil {
		e.issued.Store(before)
		return fmt.Errorf("use the certificate from the servers (auto_encrypt): %w", err)
	}
	e.log.Info("got a certificate from the servers (auto_encrypt)", "expires", next.expires.UTC().Format(time.RFC3339))
	return nil
}

// askForCertificate asks one server after the other until one issues a certificate.
func (e *AutoEncrypt) askForCertificate(ctx context.Context, cfg *config.Config, find func(context.Context) ([]enroll.Server, error)) (*issued, error) {
	list, err := find(ctx)
	asked := map[string]bool{} // retry_join may name a server twice
	for _, s := range list {
		if asked[s.Addr] {
			continue
		}
		asked[s.Addr] = true
		next, refused := e.certificateFrom(ctx, cfg, s)
		if refused == nil {
			return next, nil
		}
		err = errors.Join(err, fmt.Errorf("%s: %w", s.Addr, refused))
	}
	if err == nil {
		err = errors.New("there is no server to ask: see retry_join")
	}
	return nil, err
}

func (e *AutoEncrypt) certificateFrom(ctx context.Context, cfg *config.Config, s enroll.Server) (*issued, error) {
	trustDomain := "unknown"
	if before := e.issued.Load(); before != nil {
		trustDomain = before.trustDomain
	}
	key, request, err := enrolled(cfg).NamedRequest(trustDomain, cfg.AutoEncrypt.DNSNames, cfg.AutoEncrypt.IPs)
	if err != nil {
		return nil, err
	}
	conf, err := e.tls.OutgoingRPC(cfg.Node.Datacenter)
	if err != nil {
		return nil, err
	}
	var reply wire.AutoEncryptReply
	args := &wire.SignRequest{Datacenter: cfg.Node.Datacenter, CSR: string(request), WriteRequest: wire.WriteRequest{Token: e.token()}}
	if err := rpc.CallJoining(ctx, cfg.Network.Source(), s.Addr, conf, wire.MethodAutoEncryptSign, args, &reply); err != nil {
		return nil, err
	}
	cert := reply.IssuedCert
	var issuers strings.Builder
	for _, ca := range reply.ConnectCARoots.Roots {
		issuers.WriteString(ca.RootCert)
	}
	return &issued{
		cert: []byte(cert.CertPEM), key: key, roots: []byte(strings.Join(reply.ManualCARoots, "\n")), issuers: []byte(issuers.String()), verifyName: reply.VerifyServerHostname,
		notBefore: cert.ValidAfter, expires: cert.ValidBefore, trustDomain: reply.ConnectCARoots.TrustDomain,
	}, nil
}

// renewIssued returns a function that renews the certificate of auto_encrypt if it is time for that. The
// function must be called regularly.
func (k *Keeper) renewIssued() func(context.Context) {
	e := k.cfg.AutoEncrypt
	if e.issued.Load() == nil {
		return func(context.Context) {}
	}
	schedule := func() time.Time {
		i := e.issued.Load()
		return enroll.RenewAt(i.notBefore, i.expires, time.Now(), rand.Float64())
	}
	due, cas := schedule(), &trustWatch{k: k}
	return func(ctx context.Context) {
		if cas.changed() {
			due = k.afterOthers()
		}
		if !k.isMember() && k.mustRenew.Swap(false) {
			due = time.Now()
		}
		if time.Now().Before(due) {
			return
		}
		cfg := k.cfg.Settings()
		next, err := e.askForCertificate(ctx, cfg, k.anyServer(cfg).Find)
		if err == nil {
			err = k.cfg.ReplaceTLS(func(cfg *config.Config) error { return e.use(cfg, next) })
		}
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			due = time.Now().Add(minRenewalPause + rand.N(maxRenewalPause))
			k.log.Warn("could not renew the certificate of this agent, will try again", "at", due.UTC().Format(time.RFC3339), "error", err)
			return
		}
		due = schedule()
	}
}
