package cli

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/agent/encryption/proof"
	"lictor/gossip"
	"lictor/internal/text/textfile"
	"lictor/rpc/wire"
)

// This file decides how a command reaches its agent: over the local RPC or the HTTP API, at which address, and with which
// credentials. TargetFlags turns flags and environment variables into a Target, and Dial connects to it.

// AgentClient is a connection to a running agent. Every method blocks until the agent has
// answered or ctx is done. The caller must call Close.
type AgentClient interface {
	Members(ctx context.Context, kind gossip.Kind) ([]*api.AgentMember, error)
	// Join makes the agent join the agent at addr.
	Join(ctx context.Context, addr string, kind gossip.Kind) error
	Leave(ctx context.Context) error
	ForceLeave(ctx context.Context, node string, prune bool, kind gossip.Kind) error
	// Reload returns after the agent has reloaded. The report is nil if the agent sends none,
	// as Consul's agents do.
	Reload(ctx context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error)
	Stats(ctx context.Context) (map[string]map[string]string, error)
	// Keyring runs one operation. It returns an error if any node reports one.
	Keyring(ctx context.Context, req *wire.KeyringRequest) ([]*wire.KeyringResponse, error)
	// Encryption returns how the agents that req selects encrypt their traffic.
	Encryption(ctx context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error)
	// OwnEncryption returns only the report of the connected agent.
	OwnEncryption(ctx context.Context) (*wire.EncryptionStatus, error)
	// VerifyEncryption makes the agent test what the ports of every live member accept. If dc is not "", a server of that
	// datacenter runs the test.
	VerifyEncryption(ctx context.Context, dc string, pools proof.Pools) (*proof.Report, error)
	// FireEvent returns the event's id.
	FireEvent(ctx context.Context, dc string, ev *wire.UserEvent) (string, error)
	// Monitor calls onLine for each log line. It returns nil when ctx is done, and
	// localrpc.ErrStreamEnded if the agent ends the stream.
	Monitor(ctx context.Context, level string, onLine func(string)) error
	// MonitorJSON is like Monitor, and each line is a JSON object.
	MonitorJSON(ctx context.Context, level string, onLine func(string)) error
	io.Closer
}

const (
	DefaultRPCAddr  = "127.0.0.1:8400"
	defaultRPCPort  = "8400"
	DefaultHTTPAddr = "127.0.0.1:8500"

	// MaxSecretFile is the largest file that is read as an auth key, a token or a gossip key.
	MaxSecretFile = 64 << 10
)

// Target says how to reach one agent: over the HTTP API if HTTP is set, else over its local
// RPC.
type Target struct {
	RPCAddr string
	RPCAuth string // a secret
	Token   string // a secret; the token for the local RPC
	HTTP    *HTTPTarget
	// Fallback returns the HTTP API to use if no local RPC listens at RPCAddr, or if that local RPC and the HTTP API belong
	// to different agents. Fallback is nil if the user chose the local RPC.
	Fallback func() (*HTTPTarget, error)
}

// HTTPTarget is the address of an HTTP API and the credentials for it.
type HTTPTarget struct {
	Addr, Token, BasicAuth string // the last two are secrets
	// Agent is the local RPC that the user chose. It is set only if the user gave no address of an HTTP API: DialHTTP then
	// asks that agent for the address.
	Agent      *Target
	OnlyAgent  bool     // if Agent does not answer, fail, and do not fall back to the default address
	TokenFrom  string   // the flag or the variable that Token comes from
	Datacenter string   // for every request; "" is the agent's own
	Omit       []string // query parameters to remove: Consul's api module sets them from the environment, but a flag overrides them
	SSL        bool
	TLS        api.TLSConfig
	pipes      *pipeCache // has the content of TLS files that are pipes, and so can be read only once; may be nil
}

// Dial connects to the agent at t. If t has a Fallback, Dial uses that HTTP API in place of the local RPC in two cases: if the
// two belong to different programs, and if no local RPC listens at the address.
func Dial(ctx context.Context, t Target) (AgentClient, error) {
	if t.HTTP != nil {
		return DialHTTP(ctx, t.HTTP)
	}
	if t.Fallback != nil {
		// Commands for data, such as kv, always use the HTTP API. If the local RPC belongs to another agent, prefer the HTTP
		// API here too, so that all commands reach the same agent.
		if h, err := t.Fallback(); err == nil && apiIsOfOtherAgent(ctx, t, h) {
			return DialHTTP(ctx, h)
		}
	}
	c, err := DialRPC(ctx, t)
	if err == nil || t.Fallback == nil || !noLocalRPC(err) {
		return c, err
	}
	// The local RPC is off, or another program uses its port.
	h, httpErr := t.Fallback()
	if httpErr != nil {
		return nil, errors.Join(err, httpErr)
	}
	client, httpErr := DialHTTP(ctx, h)
	if httpErr != nil {
		return nil, errors.Join(err, httpErr)
	}
	client.rpcTried = t.RPCAddr
	return client, nil
}

// Addresses are the default addresses of an agent, for a user who gives none.
type Addresses struct{ RPC, HTTP string }

// TargetFlags are the flags that say how to reach the agent.
type TargetFlags struct {
	defaults Addresses
	fs       *flag.FlagSet // has the flags; nil if the command has none of them

	rpcAddr, httpAddr string
	pipes             pipeCache
}

// TargetFlagNames maps the name of each flag of TargetFlags to true if it is for the HTTP API,
// and to false if it is for the local RPC.
var TargetFlagNames = map[string]bool{
	"rpc-addr": false, "rpc-auth": false, "rpc-auth-file": false,
	"http-addr": true, "token": true, "token-file": true, "ca-file": true, "ca-path": true,
	"client-cert": true, "client-key": true, "tls-server-name": true,
}

func isTargetFlag(name string) bool { _, ok := TargetFlagNames[name]; return ok }

// registerAgent registers the flags of the local RPC and of the HTTP API.
func (f *TargetFlags) registerAgent(fs *flag.FlagSet) {
	fs.StringVar(&f.rpcAddr, "rpc-addr", "",
		"`address` of the agent's local RPC: host:port or unix:///path. Also LICTOR_RPC_ADDR or CONSUL_RPC_ADDR. The default is "+
			DefaultRPCAddr+".")
	fs.String("rpc-auth", "",
		"Auth `key` for the local RPC. Other users of this machine may see it in the process list: prefer -rpc-auth-file, "+
			"LICTOR_RPC_AUTH or CONSUL_RPC_AUTH.")
	fs.String("rpc-auth-file", "", "`file` that contains the auth key for the local RPC.")
	f.registerAPI(fs)
}

// registerAPI registers the flags of the HTTP API.
func (f *TargetFlags) registerAPI(fs *flag.FlagSet) {
	f.fs = fs
	fs.StringVar(&f.httpAddr, "http-addr", "",
		"`address` of the HTTP API: host:port, http://, https:// or unix://. Also LICTOR_HTTP_ADDR or CONSUL_HTTP_ADDR. The default is "+
			DefaultHTTPAddr+".")
	fs.String("token", "",
		"ACL `token` to use. Other users of this machine may see it in the process list: prefer -token-file, "+
			"LICTOR_HTTP_TOKEN or CONSUL_HTTP_TOKEN.")
	fs.String("token-file", "", "`file` that contains the token. Also LICTOR_HTTP_TOKEN_FILE or CONSUL_HTTP_TOKEN_FILE.")
	fs.String("ca-file", "", "CA `file` for verifying the agent's HTTPS certificate. Also LICTOR_CACERT or CONSUL_CACERT.")
	fs.String("ca-path", "", "`folder` of CA files. Also LICTOR_CAPATH or CONSUL_CAPATH.")
	fs.String("client-cert", "", "Certificate `file` to present over HTTPS. Also LICTOR_CLIENT_CERT or CONSUL_CLIENT_CERT.")
	fs.String("client-key", "", "Private key `file` for -client-cert. Also LICTOR_CLIENT_KEY or CONSUL_CLIENT_KEY.")
	fs.String("tls-server-name", "", "`name` to expect in the server's certificate. Also LICTOR_TLS_SERVER_NAME or CONSUL_TLS_SERVER_NAME.")
}

// resolve chooses between the local RPC and the HTTP API, and finds the address. The first of these rules that applies decides:
//  1. A flag that only one protocol has, such as -rpc-addr or -ca-file, selects that protocol.
//  2. -token and -token-file select the HTTP API, although both protocols accept a token.
//  3. The first of these variables that is set selects its protocol: LICTOR_HTTP_ADDR, LICTOR_RPC_ADDR, CONSUL_HTTP_ADDR, CONSUL_RPC_ADDR.
//  4. The command uses the local RPC at its default address, with the HTTP API as the fallback.
func (f *TargetFlags) resolve(getenv func(string) string) (Target, error) {
	var rpcFlag, httpFlag string // the name of a given flag that is only for that protocol, or ""
	tokenFlag := false
	f.fs.Visit(func(fl *flag.Flag) {
		if fl.Name == "token" || fl.Name == "token-file" {
			tokenFlag = true
		} else if isForHTTP, ok := TargetFlagNames[fl.Name]; ok && isForHTTP {
			httpFlag = fl.Name
		} else if ok {
			rpcFlag = fl.Name
		}
	})
	if rpcFlag != "" && httpFlag != "" {
		return Target{}, fmt.Errorf("-%s is for the local RPC and -%s is for the HTTP API: use only one of them", rpcFlag, httpFlag)
	}
	usesHTTP := httpFlag != ""
	if rpcFlag == "" && httpFlag == "" {
		usesHTTP = tokenFlag || envSelectsHTTP(getenv)
	}
	if usesHTTP {
		h, err := f.HTTP(getenv)
		return Target{HTTP: h}, err
	}
	t, err := f.LocalRPC(getenv)
	if err == nil && t.RPCAddr == "" {
		t.RPCAddr = f.defaults.RPC
		if rpcFlag == "" { // the user has chosen neither protocol
			t.Fallback = func() (*HTTPTarget, error) { return f.HTTP(getenv) }
		}
	}
	return t, err
}

// LocalRPC returns the local RPC that the flags and the environment select. RPCAddr is "" if they give no address.
func (f *TargetFlags) LocalRPC(getenv func(string) string) (t Target, err error) {
	s := f.sources(getenv)
	t.RPCAddr = socketURL(s.choose(rpcAddrSetting).value)
	if strings.HasPrefix(t.RPCAddr, "http://") || strings.HasPrefix(t.RPCAddr, "https://") {
		return Target{}, fmt.Errorf("%s is the address of an HTTP API, not of a local RPC: use -http-addr", t.RPCAddr)
	}
	if t.RPCAddr != "" && !strings.Contains(t.RPCAddr, "://") {
		if _, _, err := net.SplitHostPort(t.RPCAddr); err != nil {
			t.RPCAddr = net.JoinHostPort(strings.Trim(t.RPCAddr, "[]"), defaultRPCPort)
		}
	}
	if s.flags["rpc-auth"] != "" && s.flags["rpc-auth-file"] != "" {
		return Target{}, errors.New("use either -rpc-auth or -rpc-auth-file, not both")
	}
	t.RPCAuth, _ = s.secret(rpcAuthSetting)
	t.Token, _ = s.secret(tokenSetting)
	return t, s.err
}

// hasAddress reports whether a flag or a variable gives the address of an agent.
func (f *TargetFlags) hasAddress(getenv func(string) string) bool {
	s := f.sources(getenv)
	return s.choose(httpAddrSetting).value != "" || s.choose(rpcAddrSetting).value != ""
}

// socketURL returns the unix:// URL of an absolute path. It returns other addresses unchanged.
func socketURL(addr string) string {
	if strings.HasPrefix(addr, "/") {
		return "unix://" + addr
	}
	return addr
}

// envSelectsHTTP reports whether the environment selects the HTTP API.
func envSelectsHTTP(getenv func(string) string) bool {
	for _, prefix := range EnvPrefixes {
		if getenv(prefix+"HTTP_ADDR") != "" {
			return true
		}
		if getenv(prefix+"RPC_ADDR") != "" {
			return false
		}
	}
	return false
}

// HTTP returns the HTTP API that the flags and the environment name. If they give only the address of a local RPC, the result
// has that agent in its field Agent, and DialHTTP asks the agent for the address of its API.
func (f *TargetFlags) HTTP(getenv func(string) string) (*HTTPTarget, error) {
	s := f.sources(getenv)
	var addr settingValue
	if f.rpcAddr == "" { // with -rpc-addr, HTTP_ADDR is ignored, and that agent is asked for the address of its API
		addr = s.choose(httpAddrSetting)
	}
	if addr.value != "" {
		var err error
		if addr.value, err = cleanHTTPAddr(addr); err != nil {
			return nil, err
		}
	}
	h := &HTTPTarget{Addr: socketURL(cmp.Or(addr.value, f.defaults.HTTP)), SSL: s.boolean("HTTP_SSL", false), TLS: chooseTLS(s), pipes: s.pipes}
	if strings.HasPrefix(strings.ToLower(s.flags["http-addr"]), "http://") {
		h.SSL = false // the scheme in the flag overrides the variable HTTP_SSL
	}
	h.BasicAuth, _ = lookupEnv(getenv, "HTTP_AUTH")
	h.Token, h.TokenFrom = s.secret(tokenSetting)
	// -namespace and -partition are accepted for compatibility, and their values are ignored. But like all flags they override
	// environment variables. So if such a flag is given, omit the query parameter that the API module makes from the variable.
	for _, f := range []struct{ flag, parameter string }{{"namespace", "ns"}, {"partition", "partition"}} {
		if _, given := s.flags[f.flag]; given {
			h.Omit = append(h.Omit, f.parameter)
		}
	}
	if s.err != nil { // one of the settings above could not be read
		return nil, s.err
	}
	if addr.value == "" {
		rpc, err := f.LocalRPC(getenv)
		if err != nil {
			return nil, err
		}
		if rpc.RPCAddr != "" {
			h.Agent = &rpc
		}
	}
	return h, nil
}

// chooseTLS returns the settings for HTTPS.
func chooseTLS(s *sources) api.TLSConfig {
	ca, cert, key := s.choose(caSetting), s.choose(clientCertSetting), s.choose(clientKeySetting)
	c := api.TLSConfig{Address: s.choose(serverNameSetting).value, CertFile: cert.value, KeyFile: key.value}
	if ca.form == "ca-path" { // the CA was given as a folder
		c.CAPath = ca.value
	} else {
		c.CAFile = ca.value
	}
	// HTTP_SSL_VERIFY=false turns verification off, unless a flag names a CA: flags take precedence over variables.
	c.InsecureSkipVerify = !s.boolean("HTTP_SSL_VERIFY", true) && !ca.isFlag
	return c
}

var errEmptySecret = errors.New("it is empty")

// ReadSecret reads a file that contains one secret, and trims white space around it. An empty
// file is an error.
func ReadSecret(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	s, err := ReadSecretFrom(f)
	if err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	return s, nil
}

// ReadSecretFrom is like ReadSecret, and reads from r.
func ReadSecretFrom(r io.Reader) (string, error) {
	b, err := io.ReadAll(io.LimitReader(r, MaxSecretFile+1))
	if err != nil {
		return "", err
	}
	if len(b) > MaxSecretFile {
		return "", fmt.Errorf("larger than %d bytes", MaxSecretFile)
	}
	s := strings.TrimSpace(string(textfile.Decode(b)))
	if s == "" {
		return "", errEmptySecret
	}
	return s, nil
}
