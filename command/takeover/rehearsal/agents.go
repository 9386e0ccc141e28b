package rehearsal

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"
	"golang.org/x/sync/errgroup"

	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/version"
)

// This file asks the agents of Consul for their settings.

// agent is a live agent of Consul.
type agent struct {
	name, addr        string
	isServer, hasACLs bool
	settings          config.InForce // nil if the agent has not answered
	checks            []checkTarget  // those in the configuration that Consul has loaded
	dataDir           string
	tokenSecret       string // the token in its files with which it asks for a certificate; "" if that is unknown
	isContact         bool   // the command talks to this agent
}

// setting returns the value that Consul reports for a key, or "".
func (a *agent) setting(key string) string { return strings.Join(a.settings[key], "") }

// hasOn reports whether Consul reports a key as true.
func (a *agent) hasOn(key string) bool { return a.setting(key) == "true" }

// selfAnswer is the part of /v1/agent/self that is needed here.
type selfAnswer struct {
	Config      struct{ NodeName string }
	DebugConfig map[string]any
}

const (
	parallelAgents = 128
	// agentsTimeout is one timeout for all calls of askOther together, because a firewall may silently drop the packets to
	// thousands of agents.
	agentsTimeout = 10 * time.Second
	maxSelfBytes  = 16 << 20
)

// consulAgents returns the live agents of Consul, servers first, with the settings of those that report them.
func (r *run) consulAgents(ctx context.Context) ([]*agent, error) {
	var list []api.AgentMember
	if err := r.decode(ctx, "/v1/agent/members", &list); err != nil {
		return nil, err
	}
	slices.SortFunc(list, func(a, b api.AgentMember) int { return cmp.Compare(a.Name, b.Name) })
	var servers, clients []*agent
	for _, m := range list {
		tags := members.ParseTags(m.Tags)
		a := &agent{name: m.Name, addr: m.Addr, isServer: tags.Role != members.RoleClient, hasACLs: tags.ACLs}
		if serf.MemberStatus(m.Status) != serf.StatusAlive {
			continue
		}
		r.live = append(r.live, serf.Member{Name: m.Name, Addr: net.ParseIP(m.Addr), Tags: m.Tags, Status: serf.StatusAlive})
		switch {
		case version.OfMember(tags.Build) != "": // it runs Lictor already
		case a.isServer:
			servers = append(servers, a)
		default:
			clients = append(clients, a)
		}
	}
	agents := append(servers, clients...)
	if len(agents) == 0 {
		return nil, nil
	}
	return agents, r.askAgents(ctx, agents)
}

// askAgents asks each agent for its settings, and stores the answers in agents. The agent that the command talks to is asked
// with the command's token; see askOther for the others. An agent that refuses or does not answer keeps nil settings.
func (r *run) askAgents(ctx context.Context, agents []*agent) error {
	var contactAnswer selfAnswer
	if err := r.decode(ctx, "/v1/agent/self", &contactAnswer); err != nil && status(err) != http.StatusForbidden {
		return err
	}
	var raft api.RaftConfiguration
	if err := r.decode(ctx, "/v1/operator/raft/configuration", &raft); err != nil {
		return err
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, agentsTimeout)
	defer cancel()
	var g errgroup.Group
	g.SetLimit(parallelAgents)
	for _, a := range agents {
		g.Go(func() error {
			self := contactAnswer
			a.isContact = a.name == contactAnswer.Config.NodeName
			if !a.isContact {
				self = r.askOther(timeoutCtx, a.addr, hasServerAt(raft, a.addr))
			}
			if self.Config.NodeName == a.name { // another agent, or another program, may have that port
				a.settings, a.dataDir = config.ReadDebugConfig(self.DebugConfig), text(self.DebugConfig, "DataDir")
				a.checks = checksInDebugConfig(self.DebugConfig)
			}
			return nil
		})
	}
	return cmp.Or(g.Wait(), ctx.Err())
}

func hasServerAt(raft api.RaftConfiguration, addr string) bool {
	return slices.ContainsFunc(raft.Servers, func(s *api.RaftServer) bool {
		host, _, _ := net.SplitHostPort(s.Address)
		return host == addr
	})
}

// askOther requests /v1/agent/self from the agent at addr, and returns the zero value if that fails. Gossip does not
// announce the HTTP API, so askOther assumes the scheme and the port of the agent that the command talks to.
//
// Any program may listen on that port. So credentials are sent only to Raft servers, which store all tokens anyway, and
// only over verified HTTPS, which authenticates the listener.
func (r *run) askOther(ctx context.Context, addr string, isRaftServer bool) (self selfAnswer) {
	port := r.cluster.URL.Port()
	if port == "" { // a unix socket, or a proxy
		return self
	}
	other := r.cluster
	other.URL.Host, other.URL.Path = net.JoinHostPort(addr, port), ""
	if mayGetToken := isRaftServer && other.URL.Scheme == "https" && !other.Unverified; !mayGetToken {
		other.Header = nil
	}
	if other.decode(ctx, "/v1/agent/self", &self, maxSelfBytes) != nil {
		return selfAnswer{}
	}
	return self
}

// decode asks the cluster, and decodes its answer into v.
func (r *run) decode(ctx context.Context, path string, v any) error {
	const maxBytes = 1 << 30
	if err := retry(ctx, func() error { return r.cluster.decode(ctx, path, v, maxBytes) }); err != nil {
		return fmt.Errorf("GET %s: %w", path, err)
	}
	return nil
}

func (a API) decode(ctx context.Context, path string, v any, maxBytes int64) error {
	resp, err := a.open(ctx, path, "")
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return json.NewDecoder(io.LimitReader(resp.Body, maxBytes)).Decode(v)
}
