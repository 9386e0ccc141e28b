package command

import (
	"cmp"
	"context"
	"crypto/rand"
	"net/http"
	"sync"

	"github.com/hashicorp/consul/api"
)

// api returns the client of the HTTP API that the flags and the environment name. If there is none, because a file
// cannot be read, say, it returns a client whose requests all fail. So a command handles only the errors of its requests.
func (in *invocation) api() *httpClient {
	if in.http == nil {
		in.connectAPI(in.ctx)
	}
	return in.http
}

// connectAPI makes a new client for api, whose requests end with ctx.
func (in *invocation) connectAPI(ctx context.Context) *httpClient {
	c, err := in.dialAPI(ctx)
	if err != nil {
		return in.notConnected(err)
	}
	c.elsewhere = elsewhereHTTP
	return in.useHTTP(ctx, c)
}

// dialAPI returns a client of the HTTP API, and prints nothing.
func (in *invocation) dialAPI(ctx context.Context) (*httpClient, error) {
	h, err := in.target.http(in.env.getenv)
	if err != nil {
		return nil, err
	}
	h.Datacenter, h.OnlyAgent = in.datacenter, in.cmd.changesAgent
	return dialHTTP(ctx, h)
}

// agent connects to the agent that the flags and the environment name. If that fails, it returns a client whose
// requests all fail, as api does. A command calls it once.
func (in *invocation) agent() agentClient {
	c, t, err := in.dialAgent(in.ctx)
	if err != nil {
		return in.notConnected(err)
	}
	in.client = c
	switch c := c.(type) {
	case *httpClient:
		in.useHTTP(in.ctx, c)
	case *rpcClient:
		c.BeforeChange = sync.OnceFunc(func() { in.nameRPC(in.ctx, t) })
		in.warnOfTwoAgents(in.ctx, false)
	}
	return c
}

// dialAgent connects to the agent, and prints nothing. The caller closes the client.
func (in *invocation) dialAgent(ctx context.Context) (agentClient, target, error) {
	t, err := in.target.resolve(in.fs, in.env.getenv)
	if err != nil {
		return nil, t, err
	}
	if t.HTTP != nil {
		t.HTTP.OnlyAgent = in.cmd.changesAgent
	}
	c, err := in.env.dial(ctx, t)
	return c, t, err
}

func (in *invocation) useHTTP(ctx context.Context, c *httpClient) *httpClient {
	in.http = c
	c.beforeChange = sync.OnceFunc(func() { in.nameHTTP(ctx, c) })
	in.warnOfTwoAgents(ctx, true)
	return c
}

// notConnected returns a client whose requests all fail with an advice that says why there is no connection.
func (in *invocation) notConnected(err error) *httpClient {
	why := cmp.Or(adviceIn(err), &advice{happened: "Error connecting to the agent: " + err.Error(), err: err})
	refuse := roundTripper(func(*http.Request) (*http.Response, error) { return nil, why })
	conf := &api.Config{Address: "localhost", Token: rand.Text(), HttpClient: &http.Client{Transport: refuse}}
	client, _ := api.NewClient(conf) // with an address and a token, it reads no file and cannot fail
	in.http = &httpClient{Client: client, conf: conf, transport: &http.Transport{}, err: why}
	return in.http
}

// close closes the clients. It tells the user if results were missing because of the token. Consul does not say
// that, and scripts for it may read the errors together with the output.
func (in *invocation) close() {
	if in.client != nil {
		in.client.Close()
	}
	if in.http == nil {
		return
	}
	in.http.Close()
	if in.http.filtered.Load() && !asConsul {
		in.ui.Warn("The token may not read everything, so some results are missing. To see what it may do: " + program + " acl whoami")
	}
}

// query returns the options of a read request.
func (in *invocation) query() *api.QueryOptions { return &api.QueryOptions{AllowStale: in.stale} }
