package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"lictor/agent/localrpc"
)

// Several agents can run on one machine. Then one may have the default port of the local RPC,
// and another that of the HTTP API. The functions in this file make all commands use the same
// agent, and name it before they change something.

// askTimeout limits a question to an agent of this machine, because another program may have
// the port and never answer.
const askTimeout = time.Second

// identify is like describe, and gives up after askTimeout.
func identify(ctx context.Context, t target) (*localrpc.Agent, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return describe(ctx, t)
}

// describe returns which agent serves the local RPC at t. Older agents do not say.
func describe(ctx context.Context, t target) (*localrpc.Agent, error) {
	c, err := localrpc.Dial(ctx, t.RPCAddr, localrpc.Options{AuthKey: t.RPCAuth})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Agent(ctx)
}

// idAt returns the ID of the agent whose HTTP API is at h, or "" if it does not say.
func idAt(ctx context.Context, h *httpTarget) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	c, err := dialHTTP(ctx, h)
	if err != nil {
		return "", err
	}
	defer c.Close()
	self, err := c.Agent().Self()
	id, _ := self["Config"]["NodeID"].(string)
	return id, err
}

// agentAnswers reports whether there is an agent at h, even if it answers with an error.
func agentAnswers(ctx context.Context, h *httpTarget) bool {
	_, err := idAt(ctx, h)
	code := statusCode(err)
	return err == nil || code != 0 && code != http.StatusNotFound && code != http.StatusBadRequest
}

// apiIsElsewhere reports whether the HTTP API at h belongs to another agent than the local RPC
// at t.
func apiIsElsewhere(ctx context.Context, t target, h *httpTarget) bool {
	a, err := identify(ctx, t)
	return err == nil && !servesAPI(a, h.Addr) && agentAnswers(ctx, h)
}

// findAPI sets the address of h to the HTTP API of the agent whose local RPC the user chose. If
// that agent does not say where its API is, h keeps the default address. An agent that is slow is
// waited for, because another one may have that address.
func findAPI(ctx context.Context, h *httpTarget) (*httpTarget, error) {
	a, err := describe(ctx, *h.Agent)
	if h.OnlyAgent && isDialError(err) || errors.Is(err, context.DeadlineExceeded) {
		return nil, unreachable(h.Agent.RPCAddr, elsewhereHTTP, err)
	}
	if err != nil || !h.SSL && servesAPI(a, h.Addr) {
		return h, nil
	}
	scheme, addrs := "", a.HTTP
	if h.SSL || len(addrs) == 0 {
		scheme, addrs = "https://", a.HTTPS
	}
	if len(addrs) == 0 {
		return nil, advise(nil, fmt.Sprintf("The agent at %s serves no HTTP API.", h.Agent.RPCAddr),
			"Set ports.http or ports.https in its configuration, or "+elsewhereHTTP+".")
	}
	found := *h
	if found.Addr = addrs[0]; strings.HasPrefix(found.Addr, "unix://") {
		return &found, nil
	}
	if listens, err := netip.ParseAddrPort(found.Addr); err == nil && listens.Addr().IsUnspecified() {
		host, _, err := net.SplitHostPort(strings.TrimPrefix(h.Agent.RPCAddr, "tcp://"))
		if err != nil { // a unix socket
			host = "127.0.0.1"
		}
		found.Addr = net.JoinHostPort(host, fmt.Sprint(listens.Port()))
	}
	found.Addr = scheme + found.Addr
	return &found, nil
}

// servesAPI reports whether a serves its HTTP or HTTPS API at a loopback address, or at a unix
// socket.
func servesAPI(a *localrpc.Agent, addr string) bool {
	want, _ := netip.ParseAddrPort(addr)
	return slices.ContainsFunc(slices.Concat(a.HTTP, a.HTTPS), func(s string) bool {
		listens, _ := netip.ParseAddrPort(s)
		return s == addr || listens.Addr().IsUnspecified() && listens.Port() == want.Port()
	})
}

// isOnThisMachine reports whether addr is the address of an HTTP API on this machine.
func isOnThisMachine(addr string) bool {
	if strings.HasPrefix(addr, "unix://") {
		return true
	}
	if !strings.Contains(addr, "://") {
		addr = "http://" + addr
	}
	u, err := url.Parse(addr)
	if err != nil {
		return false
	}
	c, err := net.Dial("udp", net.JoinHostPort(u.Hostname(), "1")) // sends nothing
	if err != nil {
		return false
	}
	defer c.Close()
	from, to := c.LocalAddr().(*net.UDPAddr), c.RemoteAddr().(*net.UDPAddr)
	return to.IP.IsLoopback() || to.IP.Equal(from.IP)
}

// identity returns the name and the ID of the agent that answers, or "" if it does not say.
func (h *httpClient) identity() (name, id string) {
	self, _ := h.Agent().Self()
	name, _ = self["Config"]["NodeName"].(string)
	id, _ = self["Config"]["NodeID"].(string)
	return name, id
}

// otherAgents returns the IDs of the agents that have the default addresses of this machine. It
// returns nothing if they are all those of the agent whose API is at addr, or if the program was
// called as consul: scripts for Consul may read the errors together with the output.
func (in *invocation) otherAgents(ctx context.Context, addr string) []string {
	if asConsul {
		return nil
	}
	var ids []string
	usual := in.env.usual.http
	a, err := identify(ctx, target{RPCAddr: in.env.usual.rpc})
	if err == nil {
		if servesAPI(a, addr) && servesAPI(a, usual) {
			return nil
		}
		if a.ID != "" {
			ids = append(ids, a.ID)
		}
	}
	if addr == usual {
		return ids
	}
	if id, _ := idAt(ctx, &httpTarget{Addr: usual}); id != "" {
		ids = append(ids, id)
	}
	return ids
}

// nameAgent prints which agent a command is about to change, if the command is for one agent, or if
// other agents run on this machine. It prints to standard error, because scripts read the output.
// variable is the one that has chosen the agent, or "".
func (in *invocation) nameAgent(others []string, name, id, addr, variable string) {
	if variable != "" {
		addr += " (" + variable + ")"
	}
	switch {
	case id != "" && slices.ContainsFunc(others, func(other string) bool { return other != id }):
		in.ui.Warn(clean(fmt.Sprintf("Several agents run on this machine. This command goes to %s at %s.", name, addr)))
	case name != "" && in.cmd.changesAgent && !asConsul:
		in.ui.Warn(clean(fmt.Sprintf("This command goes to %s at %s.", name, addr)))
	}
}

// nameHTTP calls nameAgent for the agent whose API c uses.
func (in *invocation) nameHTTP(ctx context.Context, c *httpClient) {
	var others []string
	if isOnThisMachine(c.addr) {
		others = in.otherAgents(ctx, strings.TrimPrefix(c.addr, "http://"))
	}
	if len(others) > 0 || in.cmd.changesAgent && !asConsul {
		name, id := c.identity()
		in.nameAgent(others, name, id, c.addr, cmp.Or(in.addressVariable("HTTP_ADDR"), in.addressVariable("RPC_ADDR")))
	}
}

// nameRPC calls nameAgent for the agent whose local RPC is at t.
func (in *invocation) nameRPC(ctx context.Context, t target) {
	if a, err := identify(ctx, t); err == nil {
		in.nameAgent(in.otherAgents(ctx, ""), cmp.Or(a.Name, "the agent"), a.ID, t.RPCAddr, in.addressVariable("RPC_ADDR"))
	}
}

// addressVariable returns the whole name of a variable with an address. It returns "" if none is set, or if a
// flag has the address.
func (in *invocation) addressVariable(name string) string {
	if in.target.httpAddr != "" || in.target.rpcAddr != "" {
		return ""
	}
	_, variable := lookupEnv(in.env.getenv, name)
	return variable
}

// warnOfTwoAgents says which variable counts, if those for the HTTP API and for the local RPC name
// different agents. People set one of them for a command, and forget that they have exported the other.
func (in *invocation) warnOfTwoAgents(ctx context.Context, usesHTTP bool) {
	used, unused := in.addressVariable("RPC_ADDR"), in.addressVariable("HTTP_ADDR")
	if used == "" || unused == "" || asConsul || !in.namesTwoAgents(ctx) {
		return
	}
	if usesHTTP {
		used, unused = unused, used
	}
	in.ui.Warn(clean(fmt.Sprintf("%s and %s name different agents. This command uses %[1]s (%[3]s). To use the other agent, unset it.", used, unused, in.env.getenv(used))))
}

// namesTwoAgents reports whether an agent answers at the local RPC, and the HTTP API is not its own.
func (in *invocation) namesTwoAgents(ctx context.Context) bool {
	t, rpcErr := in.target.localRPC(in.env.getenv)
	h, httpErr := in.target.http(in.env.getenv)
	if rpcErr != nil || httpErr != nil {
		return false
	}
	a, err := identify(ctx, t)
	if err != nil {
		return false
	}
	if a.ID != "" {
		if id, _ := idAt(ctx, h); id != "" {
			return id != a.ID
		}
	}
	return !servesAPI(a, strings.NewReplacer("http://", "", "https://", "", "localhost:", "127.0.0.1:").Replace(h.Addr))
}
