package agent

import (
	"context"
	"net"
	"net/http"
	"os"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/agent/encryption/proof"
	"lictor/agent/httpapi"
	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/sockets"
	"lictor/agent/localrpc"
	"lictor/agent/ui"
	"lictor/gossip"
	"lictor/internal/peercred"
	"lictor/rpc/wire"
	"lictor/version"
)

func (a *Agent) apiConfig(cfg *config.Config) httpapi.Config {
	return httpapi.Config{
		Backend:            a,
		Log:                a.log.Named("http"),
		OwnProblems:        a.checkup.Problems,
		KnownProblems:      a.reports.KnownProblems,
		UnansweredSince:    a.checkup.UnansweredSince,
		OnLimit:            a.checkup.NoteLimit,
		Audit:              a.audit,
		TLS:                a.tls,
		MaxConnsPerClient:  cfg.Limits.HTTPMaxConnsPerClient,
		Conns:              a.openConns,
		Calls:              a.openCalls,
		HandshakeTimeout:   cfg.Limits.HTTPSHandshakeTimeout,
		HeaderTimeout:      cfg.HTTP.ReadHeaderTimeout,
		IdleTimeout:        cfg.HTTP.IdleTimeout,
		MaxBodyBytes:       int64(cfg.Limits.HTTPMaxBodySize),
		MaxHeaderBytes:     cfg.HTTP.MaxHeaderBytes,
		Memory:             a.memory,
		BlockEndpoints:     cfg.HTTP.BlockEndpoints,
		ResponseHeaders:    cfg.HTTP.ResponseHeaders,
		AllowWriteHTTPFrom: cfg.HTTP.AllowWriteHTTPFrom,
		SocketOwners:       socketOwners(cfg),
		Hosts:              httpapi.Hosts{Own: ownHosts(cfg), Allowed: cfg.HTTP.AllowedHosts},
		DisablePathFilter:  cfg.HTTP.DisablePathFilter,
		EnableDebug:        cfg.HTTP.EnableDebug,
		Pretty:             cfg.Node.Dev,
		Metrics:            a.metrics.Memory,
		Addrs:              a.apiAddrs,
		Proofs:             &a.proofs,
		Prometheus:         a.metrics.Gatherer(),
		Data: httpapi.Data{
			Datacenter:        cfg.Node.Datacenter,
			Node:              cfg.Node.Name,
			DefaultQueryTime:  cfg.Limits.DefaultQueryTime,
			MaxQueryTime:      cfg.Limits.MaxQueryTime,
			HoldTimeout:       cfg.Limits.RPCHoldTimeout,
			KVMaxValueSize:    int64(cfg.Limits.KVMaxValueSize),
			TxnMaxReqLen:      int64(cfg.Limits.TxnMaxReqLen),
			MaxResponse:       maxResponse(cfg.Limits),
			MaxCheckOutput:    cfg.Health.OutputMaxSize,
			CheckKeys:         cfg.HTTP.CheckKeys,
			ConfirmAfter:      rightsTTL(cfg),
			NoCache:           !cfg.HTTP.UseCache,
			CacheRate:         cfg.HTTP.CacheFetchRate,
			CacheBurst:        cfg.HTTP.CacheFetchBurst,
			NoCoordinates:     cfg.HTTP.DisableCoordinates,
			TranslateWAN:      cfg.HTTP.TranslateWAN,
			DiscoveryMaxStale: cfg.HTTP.DiscoveryMaxStale,
		},
	}
}

// apiAddrs returns the addresses of the HTTP and HTTPS listeners.
func (a *Agent) apiAddrs() (plain, secure []string) {
	return a.listeners.Addrs(sockets.HTTP), a.listeners.Addrs(sockets.HTTPS)
}

// socketOwners returns the user and the group that get rights from unix_sockets. With access control, the result is empty,
// because only tokens give rights then.
func socketOwners(cfg *config.Config) peercred.SocketOwners {
	if cfg.ACL.Enabled {
		return peercred.SocketOwners{}
	}
	return localrpc.SocketOptions(cfg.Network.UnixSockets).Owners()
}

// ownHosts returns the names of this agent and its machine, in lower case.
func ownHosts(cfg *config.Config) []string {
	machine, _ := os.Hostname() // on an error the name is empty
	names := []string{machine, cfg.Node.Name, "*." + cfg.Node.Domain, "*." + cfg.Node.AltDomain}
	for i, name := range names {
		names[i] = wire.Fold(name)
	}
	return names
}

// localBackend adds to the agent the methods that only the local RPC needs.
type localBackend struct{ *Agent }

// VerifyDatacenter implements localrpc.Backend.
func (b localBackend) VerifyDatacenter(ctx context.Context, req wire.VerifyEncryptionRequest) (*proof.Report, error) {
	var reply wire.VerifyEncryptionReply
	if err := b.RPC(ctx, wire.MethodOperatorVerifyEncryption, &req, &reply); err != nil {
		return nil, err
	}
	return proof.ParseReport(req.Datacenter, &reply)
}

// CheckKeyRemoval implements localrpc.Backend.
func (b localBackend) CheckKeyRemoval(ctx context.Context, key string) error {
	hasLeader := func() bool {
		var leader string
		return b.RPC(ctx, wire.MethodStatusLeader, &wire.DCSpecificRequest{}, &leader) == nil && leader != ""
	}
	return b.trust.Statement().CheckKeyRemoval(gossip.KeyName(key), b.cfg.Load().Node.Datacenter, hasLeader)
}

// Describe implements localrpc.Backend.
func (b localBackend) Describe() *localrpc.Agent {
	return &localrpc.Agent{
		Name: b.cfg.Load().Node.Name, ID: b.nodeID, PID: os.Getpid(),
		HTTP: b.listeners.Addrs(sockets.HTTP), HTTPS: b.listeners.Addrs(sockets.HTTPS),
	}
}

// newAPIs creates the servers for programs on this machine: the HTTP API with the web UI, and the local RPC.
func (a *Agent) newAPIs(cfg *config.Config) (err error) {
	ac := a.apiConfig(cfg)
	if a.views != nil { // an interface with a nil pointer would not be nil
		ac.Views = a.views
	}
	ac.PagesPath = cfg.HTTP.UIPath
	if ac.PagesPath != "" {
		pages := ui.New(ui.Config{
			// The API serves the pages, and the pages call the API. a.api is not set yet, so each request looks it up.
			API:  http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { a.api.Handler().ServeHTTP(w, r) }),
			Path: cfg.HTTP.UIPath, Log: a.log.Named("ui"), OnLimit: a.checkup.NoteLimit,
			Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Domain: cfg.Node.Domain, DNSPort: cfg.Ports.DNS,
			Version: version.String(), Program: "lictor",
			NoACLs: !cfg.ACL.Enabled, AllowWriteFrom: cfg.HTTP.AllowWriteHTTPFrom,
			LeftAt: a.lan.LeftAt, Reports: a.gatherer.Latest, ParseDuration: config.ParseFlagDuration,
		})
		ac.Pages, ac.PageToken = pages, pages.Token
	}
	if a.api, err = httpapi.New(ac); err != nil {
		return err
	}
	var authorize func(context.Context, string) (*acl.Caller, error)
	if cfg.ACL.Enabled {
		authorize = a.Authorize
	}
	a.localRPC, err = localrpc.New(localrpc.Config{
		Backend:      localBackend{a},
		API:          a.api,
		Node:         cfg.Node.Name,
		Datacenter:   cfg.Node.Datacenter,
		Authorize:    authorize,
		SocketOwners: socketOwners(cfg),
		AuthKey:      cfg.HTTP.RPCAuthKey.Bytes(),
		Log:          a.log.Named("local_rpc"),
		OnLimit:      a.checkup.NoteLimit,
		Audit:        a.audit,
		DefaultToken: func() (string, string) {
			secret, slot := a.TokenFor(tokens.Default)
			if secret == "" {
				return "", ""
			}
			return secret, string(slot)
		},
	})
	return err
}

// serveAPIs serves the HTTP API and the local RPC.
func (a *Agent) serveAPIs() {
	a.listeners.ServeAPI(func(ln net.Listener, kind sockets.Kind) *listener.Listener {
		served := a.api.Listener(ln, kind == sockets.HTTPS)
		a.lifecycle.Go(string(kind), served.Serve)
		return served
	})
	for _, ln := range a.listeners.Sockets(sockets.LocalRPC) {
		a.lifecycle.Go(string(sockets.LocalRPC), func(ctx context.Context) error { return a.localRPC.Serve(ctx, ln) })
	}
}
