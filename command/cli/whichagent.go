package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"lictor/agent/localrpc"
)

// Several agents can run on one machine. One of them may then have the default port of the local RPC, and another the
// default port of the HTTP API. The functions in this file make all commands use the same agent, and print which agent a
// command is about to change. They look for other agents only if the user has given no address.

// IdentifyTimeout limits a request to a local agent, because another program may have the port and never answer.
const IdentifyTimeout = time.Second

// IdentifyAgent returns which agent serves the local RPC at t. It gives up after IdentifyTimeout.
func IdentifyAgent(ctx context.Context, t Target) (*localrpc.Agent, error) {
	ctx, cancel := context.WithTimeout(ctx, IdentifyTimeout)
	defer cancel()
	return queryIdentity(ctx, t)
}

// queryIdentity is like IdentifyAgent, without its timeout. Agents of Serf and of Consul do not support this request, and return an error.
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

// apiIsOfOtherAgent reports whether the HTTP API at h belongs to an agent that is not the program at t, the address of a local RPC.
func apiIsOfOtherAgent(ctx context.Context, t Target, h *HTTPTarget) bool {
	a, err := IdentifyAgent(ctx, t)
	if err == nil {
		return !servesAPI(a, h.Addr) && agentAnswers(ctx, h)
	}
	if _, isRemote := errors.AsType[localrpc.RemoteError](err); isRemote || noLocalRPC(err) {
		return false
	}
	// The program is silent, or hangs up. It may also be a busy agent, so its API counts only if it answers in time and accepts the caller.
	id, _ := nodeIDAt(ctx, h)
	return id != ""
}

// findAPI is for a user who gave the address of a local RPC (h.Agent), but none of an HTTP API. It asks that agent where its
// API is, and returns a copy of h with that address.
//
// If the agent gives no address, findAPI returns h, which has the default address. But another agent may listen there, so
// findAPI fails instead in these cases:
//   - The agent does not answer in time.
//   - The agent is down, and a flag names it, or the command would change it (h.OnlyAgent).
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
		return nil, advise(nil, fmt.Sprintf("The agent at %s does not serve the HTTP API.", h.Agent.RPCAddr),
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

// Identity returns the node name and the node ID of the agent that answers. Both are "" if the agent does not report them.
func (h *HTTPClient) Identity() (name, id string) {
	self, _ := h.Agent().Self()
	name, _ = self["Config"]["NodeName"].(string)
	id, _ = self["Config"]["NodeID"].(string)
	return name, id
}

// otherAgentHasDefaultRPC reports whether the default local RPC belongs to another agent than the HTTP API that c uses. If the user
// has given an address, the choice is made: it calls nobody, and returns false.
func (in *Invocation) otherAgentHasDefaultRPC(ctx context.Context, c *HTTPClient) bool {
	if in.Target.hasAddress(in.Env.Getenv) {
		return false
	}
	a, err := IdentifyAgent(ctx, Target{RPCAddr: in.Env.Defaults.RPC})
	if err != nil || a.ID == "" || servesAPI(a, c.Addr) {
		return false
	}
	_, id := c.Identity()
	return id != "" && id != a.ID
}

// announceAgent prints which agent a command is about to change. It prints to standard error, because scripts read the output.
// variable is the environment variable that has selected the agent, or "".
func (in *Invocation) announceAgent(preface, name, addr, variable string) {
	if variable != "" {
		addr += " (" + variable + ")"
	}
	in.UI.Warn(Escape(fmt.Sprintf("%sThis command goes to %s at %s.", preface, name, addr)))
}

// announceHTTPAgent announces the agent whose API c uses, if the command changes a single agent, or if the user may have meant another.
func (in *Invocation) announceHTTPAgent(ctx context.Context, c *HTTPClient) {
	preface := ""
	switch {
	case AsConsul: // scripts for Consul may read standard error together with the output
		return
	case in.otherAgentHasDefaultRPC(ctx, c):
		preface = "Several agents run on this machine. "
	case !in.cmd.ChangesAgent:
		return
	}
	if name, _ := c.Identity(); name != "" {
		in.announceAgent(preface, name, c.Addr, cmp.Or(in.addressVariable("HTTP_ADDR"), in.addressVariable("RPC_ADDR")))
	}
}

// announceRPCAgent announces the agent whose local RPC is at t, if the command changes a single agent.
func (in *Invocation) announceRPCAgent(ctx context.Context, t Target) {
	if AsConsul || !in.cmd.ChangesAgent {
		return
	}
	if a, err := IdentifyAgent(ctx, t); err == nil {
		in.announceAgent("", cmp.Or(a.Name, "the agent"), t.RPCAddr, in.addressVariable("RPC_ADDR"))
	}
}

// needsNamedAgent reports whether the default HTTP API must not take the place of a local RPC that is down.
func (in *Invocation) needsNamedAgent() bool { return in.cmd.ChangesAgent || in.Target.rpcAddr != "" }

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
func (in *Invocation) warnOfTwoAgents(ctx context.Context, usedName, unusedName string) {
	used, unused := in.addressVariable(usedName), in.addressVariable(unusedName)
	if used == "" || unused == "" || AsConsul || !in.namesTwoAgents(ctx) {
		return
	}
	in.UI.Warn(Escape(fmt.Sprintf("%s and %s point to different agents. This command uses %[1]s (%[3]s). To use the other agent, unset it.",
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
