package cli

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

// Several agents can run on one machine. One of them may then have the default port of the local RPC, and another the
// default port of the HTTP API. The functions in this file make all commands use the same agent, and print which agent a
// command is about to change.

// IdentifyTimeout limits a request to a local agent, because another program may have the port and never answer.
const IdentifyTimeout = time.Second

// IdentifyAgent returns which agent serves the local RPC at t. It gives up after IdentifyTimeout.
func IdentifyAgent(ctx context.Context, t Target) (*localrpc.Agent, error) {
	ctx, cancel := context.WithTimeout(ctx, IdentifyTimeout)
	defer cancel()
	return queryIdentity(ctx, t)
}

// queryIdentity is like IdentifyAgent, without its timeout. Older agents do not support this request, and return an error.
func queryIdentity(ctx context.Context, t Target) (*localrpc.Agent, error) {
	c, err := localrpc.Dial(ctx, t.RPCAddr, localrpc.Options{AuthKey: t.RPCAuth})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Agent(ctx)
}

// nodeIDAt returns the node ID of the agent whose HTTP API is at h, or "" if the agent does not report one.
func nodeIDAt(ctx context.Context, h *HTTPTarget) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, IdentifyTimeout)
	defer cancel()
	c, err := DialHTTP(ctx, h)
	if err != nil {
		return "", err
	}
	defer c.Close()
	self, err := c.Agent().Self()
	id, _ := self["Config"]["NodeID"].(string)
	return id, err
}

// agentAnswers reports whether there is an agent at h, even if it answers with an error.
func agentAnswers(ctx context.Context, h *HTTPTarget) bool {
	_, err := nodeIDAt(ctx, h)
	code := StatusCode(err)
	isErrorOfAgent := code != 0 && code != http.StatusNotFound && code != http.StatusBadRequest
	return err == nil || isErrorOfAgent
}

// apiIsOfOtherAgent reports whether the HTTP API at h belongs to another agent than the local RPC
// at t.
func apiIsOfOtherAgent(ctx context.Context, t Target, h *HTTPTarget) bool {
	a, err := IdentifyAgent(ctx, t)
	return err == nil && !servesAPI(a, h.Addr) && agentAnswers(ctx, h)
}

// findAPI is for a user who gave the address of a local RPC (h.Agent), but none of an HTTP API. It asks that agent where its
// API is, and returns a copy of h with that address.
//
// If the agent gives no address, findAPI returns h, which has the default address. But another agent may listen there, so
// findAPI fails instead in these cases:
//   - The agent does not answer in time.
//   - The agent is down, and the command would change it (h.OnlyAgent).
//   - The agent says that it serves no API.
func findAPI(ctx context.Context, h *HTTPTarget) (*HTTPTarget, error) {
	a, err := queryIdentity(ctx, *h.Agent)
	requiredAgentIsDown := h.OnlyAgent && isDialError(err)
	if requiredAgentIsDown || errors.Is(err, context.DeadlineExceeded) {
		return nil, unreachable(h.Agent.RPCAddr, httpAddressHint, err)
	}
	if err != nil {
		return h, nil
	}
	if !h.SSL && servesAPI(a, h.Addr) {
		return h, nil
	}
	scheme, addrs := "", a.HTTP
	if h.SSL || len(addrs) == 0 {
		scheme, addrs = "https://", a.HTTPS
	}
	if len(addrs) == 0 {
		return nil, advise(nil, fmt.Sprintf("The agent at %s serves no HTTP API.", h.Agent.RPCAddr),
			"Set ports.http or ports.https in its configuration, or "+httpAddressHint+".")
	}
	found := *h
	found.Addr = addrs[0]
	if strings.HasPrefix(found.Addr, "unix://") {
		return &found, nil
	}
	// If the API listens on all addresses, use the host at which the local RPC was reached.
	if listenAddr, err := netip.ParseAddrPort(found.Addr); err == nil && listenAddr.Addr().IsUnspecified() {
		found.Addr = net.JoinHostPort(hostOfRPC(h.Agent.RPCAddr), fmt.Sprint(listenAddr.Port()))
	}
	found.Addr = scheme + found.Addr
	return &found, nil
}

// hostOfRPC returns the host in the address of a local RPC. For a unix socket, it returns the loopback address.
func hostOfRPC(addr string) string {
	host, _, err := net.SplitHostPort(strings.TrimPrefix(addr, "tcp://"))
	if err != nil || strings.HasPrefix(addr, "unix://") {
		return "127.0.0.1"
	}
	return host
}

// servesAPI reports whether the agent a serves its HTTP or HTTPS API at addr, which is a loopback address or a unix socket.
func servesAPI(a *localrpc.Agent, addr string) bool {
	want, _ := netip.ParseAddrPort(addr)
	return slices.ContainsFunc(slices.Concat(a.HTTP, a.HTTPS), func(s string) bool {
		listenAddr, _ := netip.ParseAddrPort(s)
		onAllAddresses := listenAddr.Addr().IsUnspecified() && listenAddr.Port() == want.Port()
		return s == addr || onAllAddresses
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
	// Dialing UDP sends nothing, but makes the kernel choose a source address. For an address of this machine, the source is
	// that same address.
	c, err := net.Dial("udp", net.JoinHostPort(u.Hostname(), "1"))
	if err != nil {
		return false
	}
	defer c.Close()
	from, to := c.LocalAddr().(*net.UDPAddr), c.RemoteAddr().(*net.UDPAddr)
	return to.IP.IsLoopback() || to.IP.Equal(from.IP)
}

// Identity returns the node name and the node ID of the agent that answers. Both are "" if the agent does not report them.
func (h *HTTPClient) Identity() (name, id string) {
	self, _ := h.Agent().Self()
	name, _ = self["Config"]["NodeName"].(string)
	id, _ = self["Config"]["NodeID"].(string)
	return name, id
}

// defaultAgentIDs asks the two default addresses of this machine for the node IDs of their agents. announceAgent uses the IDs to
// find out whether an agent other than the command's own runs here. So the ID of the command's own agent may be left out, where
// that saves a request. addr is the HTTP API that the command uses, or "" if it uses the local RPC.
func (in *Invocation) defaultAgentIDs(ctx context.Context, addr string) []string {
	if AsConsul { // announce nothing: scripts for Consul may read standard error together with the output
		return nil
	}
	var ids []string
	defaultHTTP := in.Env.Defaults.HTTP
	a, err := IdentifyAgent(ctx, Target{RPCAddr: in.Env.Defaults.RPC})
	if err == nil {
		if servesAPI(a, addr) && servesAPI(a, defaultHTTP) { // the command's own agent has both default addresses
			return nil
		}
		if a.ID != "" {
			ids = append(ids, a.ID)
		}
	}
	if addr == defaultHTTP { // the agent at the default HTTP address is the one that the command uses
		return ids
	}
	if id, _ := nodeIDAt(ctx, &HTTPTarget{Addr: defaultHTTP}); id != "" {
		ids = append(ids, id)
	}
	return ids
}

// announceAgent prints which agent a command is about to change, if the command changes a single agent, or if other agents run on
// this machine. It prints to standard error, because scripts read the output. variable is the environment variable that has
// selected the agent, or "". localIDs is the result of defaultAgentIDs, and may include id.
func (in *Invocation) announceAgent(localIDs []string, name, id, addr, variable string) {
	if variable != "" {
		addr += " (" + variable + ")"
	}
	switch {
	case id != "" && slices.ContainsFunc(localIDs, func(other string) bool { return other != id }):
		in.UI.Warn(Escape(fmt.Sprintf("Several agents run on this machine. This command goes to %s at %s.", name, addr)))
	case name != "" && in.cmd.ChangesAgent && !AsConsul:
		in.UI.Warn(Escape(fmt.Sprintf("This command goes to %s at %s.", name, addr)))
	}
}

// announceHTTPAgent calls announceAgent for the agent whose API c uses.
func (in *Invocation) announceHTTPAgent(ctx context.Context, c *HTTPClient) {
	var localIDs []string
	if isOnThisMachine(c.Addr) {
		localIDs = in.defaultAgentIDs(ctx, strings.TrimPrefix(c.Addr, "http://"))
	}
	alwaysAnnounces := in.cmd.ChangesAgent && !AsConsul
	if len(localIDs) > 0 || alwaysAnnounces {
		name, id := c.Identity()
		in.announceAgent(localIDs, name, id, c.Addr, cmp.Or(in.addressVariable("HTTP_ADDR"), in.addressVariable("RPC_ADDR")))
	}
}

// announceRPCAgent calls announceAgent for the agent whose local RPC is at t.
func (in *Invocation) announceRPCAgent(ctx context.Context, t Target) {
	if a, err := IdentifyAgent(ctx, t); err == nil {
		in.announceAgent(in.defaultAgentIDs(ctx, ""), cmp.Or(a.Name, "the agent"), a.ID, t.RPCAddr, in.addressVariable("RPC_ADDR"))
	}
}

// addressVariable returns the full name of the environment variable that sets an address, such as LICTOR_HTTP_ADDR for the
// name HTTP_ADDR. It returns "" if no such variable is set, or if a flag gives the address.
func (in *Invocation) addressVariable(name string) string {
	if in.Target.httpAddr != "" || in.Target.rpcAddr != "" {
		return ""
	}
	_, variable := lookupEnv(in.Env.Getenv, name)
	return variable
}

// warnOfTwoAgents warns if HTTP_ADDR and RPC_ADDR point to different agents, and says which variable the command uses.
// People set one variable for a command, and forget that they have exported the other.
func (in *Invocation) warnOfTwoAgents(ctx context.Context, usesHTTP bool) {
	rpcVariable, httpVariable := in.addressVariable("RPC_ADDR"), in.addressVariable("HTTP_ADDR")
	if rpcVariable == "" || httpVariable == "" || AsConsul || !in.namesTwoAgents(ctx) {
		return
	}
	used, unused := rpcVariable, httpVariable
	if usesHTTP {
		used, unused = httpVariable, rpcVariable
	}
	in.UI.Warn(Escape(fmt.Sprintf("%s and %s name different agents. This command uses %[1]s (%[3]s). To use the other agent, unset it.",
		used, unused, in.Env.Getenv(used))))
}

// namesTwoAgents reports whether an agent answers at the local RPC, and the HTTP API is not that agent's.
func (in *Invocation) namesTwoAgents(ctx context.Context) bool {
	t, rpcErr := in.Target.LocalRPC(in.Env.Getenv)
	h, httpErr := in.Target.HTTP(in.Env.Getenv)
	if rpcErr != nil || httpErr != nil {
		return false
	}
	a, err := IdentifyAgent(ctx, t)
	if err != nil {
		return false
	}
	if a.ID != "" {
		if id, _ := nodeIDAt(ctx, h); id != "" {
			return id != a.ID
		}
	}
	// One of the two node IDs is unknown. Compare the addresses instead, in the form in which the agent lists them.
	return !servesAPI(a, strings.NewReplacer("http://", "", "https://", "", "localhost:", "127.0.0.1:").Replace(h.Addr))
}
