package cli

import (
	"cmp"
	"context"
	"net/http"
	"sync"

	"github.com/hashicorp/consul/api"
)

// API returns a client of the HTTP API that the flags and the environment select. If the client cannot be created, for
// example because a file cannot be read, API returns a client whose requests all fail. So a command only has to handle the
// errors of its requests.
func (in *Invocation) API() *HTTPClient {
	if in.http == nil {
		in.ConnectAPI(in.Ctx)
	}
	return in.http
}

// ConnectAPI creates a new client, which API returns from then on. The client's requests are cancelled when ctx ends.
func (in *Invocation) ConnectAPI(ctx context.Context) *HTTPClient {
	c, err := in.dialAPI(ctx)
	if err != nil {
		return in.useFailingClient(err)
	}
	c.addressHint = httpAddressHint
	return in.useHTTP(ctx, c)
}

// dialAPI returns a client of the HTTP API, and prints nothing.
func (in *Invocation) dialAPI(ctx context.Context) (*HTTPClient, error) {
	h, err := in.Target.HTTP(in.Env.Getenv)
	if err != nil {
		return nil, err
	}
	h.Datacenter, h.OnlyAgent = in.datacenter, in.needsNamedAgent()
	return DialHTTP(ctx, h)
}

// Agent connects to the agent that the flags and the environment name. If that fails, it returns a client whose
// requests all fail, as API does. A command calls it once.
func (in *Invocation) Agent() AgentClient {
	c, t, err := in.DialAgent(in.Ctx)
	if err != nil {
		return in.useFailingClient(err)
	}
	in.client = c
	switch c := c.(type) {
	case *HTTPClient:
		in.useHTTP(in.Ctx, c)
	case *RPCClient:
		c.BeforeChange = sync.OnceFunc(func() { in.announceRPCAgent(in.Ctx, t) })
		in.warnOfTwoAgents(in.Ctx, "RPC_ADDR", "HTTP_ADDR")
	}
	return c
}

// DialAgent connects to the agent, and prints nothing. The caller closes the client.
func (in *Invocation) DialAgent(ctx context.Context) (AgentClient, Target, error) {
	t, err := in.Target.resolve(in.Env.Getenv)
	if err != nil {
		return nil, t, err
	}
	if t.HTTP != nil {
		t.HTTP.OnlyAgent = in.needsNamedAgent()
	}
	c, err := in.Env.Dial(ctx, t)
	return c, t, err
}

// useHTTP makes c the client that API returns. It also arranges that announceHTTPAgent runs before the first write request, to
// tell the user which agent is about to be changed.
func (in *Invocation) useHTTP(ctx context.Context, c *HTTPClient) *HTTPClient {
	in.http = c
	c.beforeChange = sync.OnceFunc(func() { in.announceHTTPAgent(ctx, c) })
	in.warnOfTwoAgents(ctx, "HTTP_ADDR", "RPC_ADDR")
	return c
}

// useFailingClient returns a client whose requests all fail with the reason why there is no connection. API returns that client
// from then on.
func (in *Invocation) useFailingClient(err error) *HTTPClient {
	reason := cmp.Or(adviceIn(err), &advice{happened: "Error connecting to the agent: " + err.Error(), err: err})
	refuse := roundTripper(func(*http.Request) (*http.Response, error) { return nil, reason })
	conf := &api.Config{Address: "localhost", Token: tokenPlaceholder, HttpClient: &http.Client{Transport: refuse}}
	client, _ := api.NewClient(conf) // with an address and a token, it reads no file and cannot fail
	in.http = &HTTPClient{Client: client, Config: conf, transport: &http.Transport{}, Err: reason}
	return in.http
}

// close closes the clients. It warns if a change was not saved, or if ACLs have filtered a result. It omits the second warning if the
// program was called as consul: Consul prints none, and scripts for Consul may read standard error together with the output.
func (in *Invocation) close() {
	if in.client != nil {
		in.client.Close()
	}
	rpcClient, usesRPC := in.client.(*RPCClient)
	filtered := usesRPC && rpcClient.Filtered
	if in.http != nil {
		in.http.Close()
		filtered = filtered || in.http.Filtered.Load()
	}
	if in.http != nil && in.http.notSaved.Load() {
		in.UI.Warn("The change is in effect, but was not saved: the agent cannot write to its data_dir. Until it can, a restart " +
			"will undo the change.")
	}
	if filtered && !AsConsul {
		in.UI.Warn("Some results are missing, because the token is not allowed to read everything. " +
			"To see its permissions: " + Program + " acl whoami")
	}
}

// QueryOptions returns the options of a read request.
func (in *Invocation) QueryOptions() *api.QueryOptions {
	return &api.QueryOptions{AllowStale: in.Stale}
}
