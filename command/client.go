package command

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"

	"lictor/agent/encryption/proof"
	"lictor/rpc/wire"
	"lictor/textfile"

	"github.com/hashicorp/consul/api"
)

// agentClient is a connection to a running agent. Every method blocks until the agent has
// answered or ctx is done. The caller must call Close.
type agentClient interface {
	Members(ctx context.Context, wan bool) ([]*api.AgentMember, error)
	// Join makes the agent join the agent at addr.
	Join(ctx context.Context, addr string, wan bool) error
	Leave(ctx context.Context) error
	ForceLeave(ctx context.Context, node string, prune, wan bool) error
	// Reload returns after the agent has reloaded. The report is nil if the agent sends none,
	// as Consul's agents do.
	Reload(ctx context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error)
	Stats(ctx context.Context) (map[string]map[string]string, error)
	// Keyring runs one operation. It returns an error if any node reports one.
	Keyring(ctx context.Context, req *wire.KeyringRequest) ([]*wire.KeyringResponse, error)
	// Encryption returns how the agents that req selects encrypt their traffic. If self is
	// set, it returns only the report of the connected agent.
	Encryption(ctx context.Context, req wire.EncryptionRequest, self bool) (*wire.EncryptionStatus, error)
	// VerifyEncryption makes the agent test what the ports of every live member accept. Unless dc
	// is "", a server of that datacenter does it.
	VerifyEncryption(ctx context.Context, dc string, lanOnly bool) (*proof.Report, error)
	// FireEvent returns the event's id.
	FireEvent(ctx context.Context, dc string, ev *wire.UserEvent) (string, error)
	// Monitor calls line for each log line. It returns nil when ctx is done, and
	// localrpc.ErrStreamEnded if the agent ends the stream.
	Monitor(ctx context.Context, level string, json bool, line func(string)) error
	io.Closer
}

const (
	defaultRPCAddr  = "127.0.0.1:8400"
	defaultRPCPort  = "8400"
	defaultHTTPAddr = "127.0.0.1:8500"

	// maxSecretFile is the largest file that is read as an auth key, a token or a gossip key.
	maxSecretFile = 64 << 10
)

// target says how to reach one agent: over the HTTP API if HTTP is set, else over its local
// RPC.
type target struct {
	RPCAddr string
	RPCAuth string // a secret
	Token   string // a secret; the token for the local RPC
	HTTP    *httpTarget
	// Fallback returns the HTTP API to use if there is no local RPC at RPCAddr, or if it is
	// another agent's. It is nil if the user chose the local RPC.
	Fallback func() (*httpTarget, error)
}

// httpTarget is the address of an HTTP API and the credentials for it.
type httpTarget struct {
	Addr, Token, BasicAuth string // the last two are secrets
	// Agent is the local RPC that the user chose, if there is no address of an HTTP API. Its agent
	// then says where its API is. Else Agent is nil.
	Agent      *target
	OnlyAgent  bool   // if Agent does not answer, the agent at the default address must not take its place
	TokenFrom  string // the flag or the variable that Token comes from
	Datacenter string // for every request; "" is the agent's own
	SSL        bool
	TLS        api.TLSConfig
}

// dial connects to the agent at t.
func dial(ctx context.Context, t target) (agentClient, error) {
	if t.HTTP != nil {
		return dialHTTP(ctx, t.HTTP)
	}
	if t.Fallback != nil {
		// Commands for data use this API.
		if h, err := t.Fallback(); err == nil && apiIsElsewhere(ctx, t, h) {
			return dialHTTP(ctx, h)
		}
	}
	c, err := dialRPC(ctx, t)
	if err == nil || t.Fallback == nil || !noLocalRPC(err) {
		return c, err
	}
	// The local RPC is off, or another program uses its port.
	h, httpErr := t.Fallback()
	if httpErr != nil {
		return nil, errors.Join(err, httpErr)
	}
	client, httpErr := dialHTTP(ctx, h)
	if httpErr != nil {
		return nil, errors.Join(err, httpErr)
	}
	client.rpcTried = t.RPCAddr
	return client, nil
}

// addresses are those of an agent for which the user gives no address.
type addresses struct{ rpc, http string }

// targetFlags are the flags that say how to reach the agent.
type targetFlags struct {
	usual addresses

	rpcAddr, rpcAuth, rpcAuthFile                 string
	httpAddr, token, tokenFile                    string
	caFile, caPath, clientCert, clientKey, tlsSNI string
}

// targetFlagNames maps the name of each flag of targetFlags to true if it is for the HTTP API,
// and to false if it is for the local RPC.
var targetFlagNames = map[string]bool{
	"rpc-addr": false, "rpc-auth": false, "rpc-auth-file": false,
	"http-addr": true, "token": true, "token-file": true, "ca-file": true, "ca-path": true,
	"client-cert": true, "client-key": true, "tls-server-name": true,
}

func isTargetFlag(name string) bool { _, ok := targetFlagNames[name]; return ok }

// registerAgent registers the flags of the local RPC and of the HTTP API.
func (f *targetFlags) registerAgent(fs *flag.FlagSet) {
	fs.StringVar(&f.rpcAddr, "rpc-addr", "", "`address` of the agent's local RPC: host:port or unix:///path. Also LICTOR_RPC_ADDR or CONSUL_RPC_ADDR. The default is "+defaultRPCAddr+".")
	fs.StringVar(&f.rpcAuth, "rpc-auth", "", "auth `key` of the local RPC. Other users of this machine may see it in the process list: prefer -rpc-auth-file, LICTOR_RPC_AUTH or CONSUL_RPC_AUTH.")
	fs.StringVar(&f.rpcAuthFile, "rpc-auth-file", "", "`file` that holds the auth key of the local RPC.")
	f.registerHTTP(fs, "`address` of an HTTP API to use instead of the local RPC: host:port, http://, https:// or unix://. Also LICTOR_HTTP_ADDR or CONSUL_HTTP_ADDR. Any other flag for the HTTP API, such as -token or -ca-file, selects the HTTP API too, at "+defaultHTTPAddr+" by default.")
}

// registerAPI registers the flags of the HTTP API.
func (f *targetFlags) registerAPI(fs *flag.FlagSet) {
	f.registerHTTP(fs, "`address` of the HTTP API: host:port, http://, https:// or unix://. Also LICTOR_HTTP_ADDR or CONSUL_HTTP_ADDR. The default is "+defaultHTTPAddr+".")
}

func (f *targetFlags) registerHTTP(fs *flag.FlagSet, addrUsage string) {
	fs.StringVar(&f.httpAddr, "http-addr", "", addrUsage)
	fs.StringVar(&f.token, "token", "", "`token` that says what you may do. Other users of this machine may see it in the process list: prefer -token-file, LICTOR_HTTP_TOKEN or CONSUL_HTTP_TOKEN.")
	fs.StringVar(&f.tokenFile, "token-file", "", "`file` that holds the token. Also LICTOR_HTTP_TOKEN_FILE or CONSUL_HTTP_TOKEN_FILE.")
	fs.StringVar(&f.caFile, "ca-file", "", "`file` of the CA that signed the agent's HTTPS certificate. Also LICTOR_CACERT or CONSUL_CACERT.")
	fs.StringVar(&f.caPath, "ca-path", "", "`folder` of CA files. Also LICTOR_CAPATH or CONSUL_CAPATH.")
	fs.StringVar(&f.clientCert, "client-cert", "", "`file` of the certificate to present over HTTPS. Also LICTOR_CLIENT_CERT or CONSUL_CLIENT_CERT.")
	fs.StringVar(&f.clientKey, "client-key", "", "`file` of the private key for -client-cert. Also LICTOR_CLIENT_KEY or CONSUL_CLIENT_KEY.")
	fs.StringVar(&f.tlsSNI, "tls-server-name", "", "`name` to expect in the server's certificate. Also LICTOR_TLS_SERVER_NAME or CONSUL_TLS_SERVER_NAME.")
}

// resolve chooses between the local RPC and the HTTP API and finds the address. Flags take
// precedence over the environment, variables that begin with LICTOR_ over those that begin
// with CONSUL_, and HTTP_ADDR over RPC_ADDR with the same prefix. A token can be used with both,
// but a flag with a token selects the HTTP API if no other flag selects the local RPC.
func (f *targetFlags) resolve(fs *flag.FlagSet, getenv func(string) string) (target, error) {
	var rpcFlag, httpFlag string
	tokenFlag := false
	fs.Visit(func(fl *flag.Flag) {
		if fl.Name == "token" || fl.Name == "token-file" {
			tokenFlag = true
		} else if http, ok := targetFlagNames[fl.Name]; ok && http {
			httpFlag = fl.Name
		} else if ok {
			rpcFlag = fl.Name
		}
	})
	if rpcFlag != "" && httpFlag != "" {
		return target{}, fmt.Errorf("-%s is for the local RPC and -%s is for the HTTP API: give only one of them", rpcFlag, httpFlag)
	}
	if httpFlag != "" || rpcFlag == "" && (tokenFlag || httpByEnv(getenv)) {
		h, err := f.http(getenv)
		return target{HTTP: h}, err
	}
	t, err := f.localRPC(getenv)
	if err == nil && t.RPCAddr == "" {
		t.RPCAddr = f.usual.rpc
		if rpcFlag == "" {
			t.Fallback = func() (*httpTarget, error) { return f.http(getenv) }
		}
	}
	return t, err
}

// localRPC returns the local RPC that the flags and the environment name. The address is "" if
// they name none.
func (f *targetFlags) localRPC(getenv func(string) string) (t target, err error) {
	t.RPCAddr = socketURL(cmp.Or(f.rpcAddr, env(getenv, "RPC_ADDR")))
	if strings.HasPrefix(t.RPCAddr, "http://") || strings.HasPrefix(t.RPCAddr, "https://") {
		return target{}, fmt.Errorf("%s is the address of an HTTP API, not of a local RPC: use -http-addr", t.RPCAddr)
	}
	if t.RPCAddr != "" && !strings.Contains(t.RPCAddr, "://") {
		if _, _, err := net.SplitHostPort(t.RPCAddr); err != nil {
			t.RPCAddr = net.JoinHostPort(strings.Trim(t.RPCAddr, "[]"), defaultRPCPort)
		}
	}
	switch {
	case f.rpcAuth != "" && f.rpcAuthFile != "":
		return target{}, errors.New("give either -rpc-auth or -rpc-auth-file, not both")
	case f.rpcAuthFile != "":
		if t.RPCAuth, err = readSecret(f.rpcAuthFile); err != nil {
			return target{}, fmt.Errorf("-rpc-auth-file: %w", err)
		}
	default:
		t.RPCAuth = cmp.Or(f.rpcAuth, env(getenv, "RPC_AUTH"))
	}
	t.Token, _, err = f.findToken(getenv)
	return t, err
}

// socketURL returns the unix:// URL of an absolute path. It returns other addresses unchanged.
func socketURL(addr string) string {
	if strings.HasPrefix(addr, "/") {
		return "unix://" + addr
	}
	return addr
}

// httpByEnv reports whether the environment selects the HTTP API.
func httpByEnv(getenv func(string) string) bool {
	for _, prefix := range envPrefixes {
		if getenv(prefix+"HTTP_ADDR") != "" {
			return true
		}
		if getenv(prefix+"RPC_ADDR") != "" {
			return false
		}
	}
	return false
}

func (f *targetFlags) http(getenv func(string) string) (*httpTarget, error) {
	h := &httpTarget{
		Addr:      socketURL(cmp.Or(f.httpAddr, env(getenv, "HTTP_ADDR"), f.usual.http)),
		BasicAuth: env(getenv, "HTTP_AUTH"),
		TLS: api.TLSConfig{
			Address:  cmp.Or(f.tlsSNI, env(getenv, "TLS_SERVER_NAME")),
			CAFile:   cmp.Or(f.caFile, env(getenv, "CACERT")),
			CAPath:   cmp.Or(f.caPath, env(getenv, "CAPATH")),
			CertFile: cmp.Or(f.clientCert, env(getenv, "CLIENT_CERT")),
			KeyFile:  cmp.Or(f.clientKey, env(getenv, "CLIENT_KEY")),
		},
	}
	var err error
	if h.SSL, err = envBool(getenv, "HTTP_SSL", false); err != nil {
		return nil, err
	}
	verify, err := envBool(getenv, "HTTP_SSL_VERIFY", true)
	if err != nil {
		return nil, err
	}
	h.TLS.InsecureSkipVerify = !verify
	if h.Token, h.TokenFrom, err = f.findToken(getenv); err != nil {
		return nil, err
	}
	if f.httpAddr == "" && (f.rpcAddr != "" || env(getenv, "HTTP_ADDR") == "") {
		if rpc, err := f.localRPC(getenv); err != nil {
			return nil, err
		} else if rpc.RPCAddr != "" {
			h.Agent = &rpc
		}
	}
	return h, nil
}

// findToken returns the token to use, and the flag or the variable that it comes from. As in
// Consul, a file has precedence over a token, whether it comes from a flag or the environment.
func (f *targetFlags) findToken(getenv func(string) string) (secret, from string, err error) {
	file, from := f.tokenFile, "-token-file"
	if file == "" {
		file, from = lookupEnv(getenv, "HTTP_TOKEN_FILE")
	}
	if file != "" {
		if secret, err = readSecret(file); err != nil {
			return "", "", fmt.Errorf("%s: %w", from, err)
		}
		return secret, from, nil
	}
	if f.token != "" {
		return f.token, "-token", nil
	}
	secret, from = lookupEnv(getenv, "HTTP_TOKEN")
	return secret, from, nil
}

// envPrefixes are the prefixes of environment variables; the first has precedence.
var envPrefixes = []string{"LICTOR_", "CONSUL_"}

// env returns the variable with the given name after its prefix, or "".
func env(getenv func(string) string, name string) string {
	value, _ := lookupEnv(getenv, name)
	return value
}

// lookupEnv is like env, and also returns the whole name of the variable.
func lookupEnv(getenv func(string) string, name string) (value, variable string) {
	for _, prefix := range envPrefixes {
		if v := getenv(prefix + name); v != "" {
			return v, prefix + name
		}
	}
	return "", ""
}

func envBool(getenv func(string) string, name string, def bool) (bool, error) {
	value, variable := lookupEnv(getenv, name)
	b, err := strconv.ParseBool(cmp.Or(value, strconv.FormatBool(def)))
	if err != nil {
		return false, fmt.Errorf("%s must be true or false, not %q", variable, value)
	}
	return b, nil
}

// readSecret reads a file that contains one secret, and trims white space around it. An empty
// file is an error.
func readSecret(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	s, err := readSecretFrom(f)
	if err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	return s, nil
}

func readSecretFrom(r io.Reader) (string, error) {
	b, err := io.ReadAll(io.LimitReader(r, maxSecretFile+1))
	if err != nil {
		return "", err
	}
	if len(b) > maxSecretFile {
		return "", fmt.Errorf("larger than %d bytes", maxSecretFile)
	}
	s := strings.TrimSpace(string(textfile.Decode(b)))
	if s == "" {
		return "", errors.New("it is empty")
	}
	return s, nil
}
