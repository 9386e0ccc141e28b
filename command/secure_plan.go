package command

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"lictor/agent/encryption"
	"lictor/rpc/wire"
)

// foundCluster is what the command secure has found before the first change.
type foundCluster struct {
	*encryption.Survey
	refused string // why the servers would not begin
}

// look asks all agents how they encrypt now, and the servers whether they would begin. It looks for problems.
func (s *securing) look(ctx context.Context) (*foundCluster, error) {
	agents, err := s.c.Encryption(ctx, wire.EncryptionRequest{}, false)
	if err != nil {
		return nil, err
	}
	servers, err := s.status()
	if isKind(err, wire.ErrMayGoBack) { // a server of Consul leads
		servers.Datacenters = []wire.SecureSummary{{Refused: string(wire.ErrMayGoBack)}}
	} else if err != nil {
		return nil, s.in.reason(err)
	}
	f := &foundCluster{Survey: encryption.NewSurvey(agents.Rows, s.except, time.Now())}
	for i := range f.Obstacles {
		f.Obstacles[i].Fix = strings.ReplaceAll(f.Obstacles[i].Fix, "lictor ", program+" ")
	}
	for i, dc := range servers.Datacenters {
		if dc.Refused != "" {
			f.Obstacles = append(f.Obstacles, encryption.Obstacle{Datacenter: dc.Datacenter, Why: dc.Refused})
		}
		if i == 0 { // the others get the target later
			f.refused = dc.Refused
		}
	}
	return f, nil
}

// reached reports whether all agents have taken the step already.
func (f *foundCluster) reached(target wire.SecureStep) bool {
	return len(f.Agents) > 0 && f.Lowest == target && f.Highest == target
}

// unknown returns those names that belong to no agent and to no datacenter.
func (f *foundCluster) unknown(names []string) []string {
	return slices.DeleteFunc(f.noAgents(names), func(name string) bool {
		return slices.ContainsFunc(f.All, func(r wire.EncryptionRow) bool { return r.Datacenter == name })
	})
}

// noAgents returns those names that belong to no agent: datacenters. The servers have to hear if one of them is excepted, because
// they wait for it, and trust its CA.
func (f *foundCluster) noAgents(names []string) (list []string) {
	for _, name := range names {
		if !slices.ContainsFunc(f.All, func(r wire.EncryptionRow) bool { return r.Node == name }) {
			list = append(list, name)
		}
	}
	return list
}

// isClient reports whether the agent that answers is known as a client.
func (f *foundCluster) isClient(c *httpClient) bool {
	name, _ := c.identity()
	return slices.ContainsFunc(f.All, func(r wire.EncryptionRow) bool { return r.Node == name && !r.Server })
}

// datacenters returns the names of the datacenters, sorted.
func (f *foundCluster) datacenters() []string {
	var list []string
	for _, r := range f.Agents {
		list = append(list, r.Datacenter)
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// start returns the step from which the cluster goes to the target.
func (f *foundCluster) start(target wire.SecureStep) wire.SecureStep {
	if f.Highest > target {
		return f.Highest
	}
	return f.Lowest
}

// text describes the cluster, what is going to happen and what is in the way.
func (f *foundCluster) text(target wire.SecureStep) string {
	var b strings.Builder
	rows := [][]string{{"Datacenter", "Servers", "Clients", "Gossip", "RPC"}}
	var servers []string
	for _, dc := range f.datacenters() {
		var counts [2]int
		var gossip, rpc []string
		for _, r := range f.Agents {
			if r.Datacenter != dc {
				continue
			}
			if r.Server {
				host, _, _ := net.SplitHostPort(r.Address)
				counts[0], servers = counts[0]+1, append(servers, fmt.Sprintf("%s (%s)", r.Node, host))
			} else {
				counts[1]++
			}
			gossip, rpc = append(gossip, cmp.Or(r.Gossip, "unknown")), append(rpc, cmp.Or(r.RPC, "unknown"))
		}
		rows = append(rows, []string{dc, fmt.Sprint(counts[0]), fmt.Sprint(counts[1]), distinct(gossip), distinct(rpc)})
	}
	b.WriteString(table(rows) + "\n")
	if f.reached(target) {
		return b.String()
	}
	if f.Lowest < wire.SecureReady && target > wire.SecurePlain {
		fmt.Fprintf(&b, "\nServers: %s.\nEach of them gets the key of the cluster's new CA, and each client gets a certificate.\n"+
			"Make sure that you know them all: somebody who is in the cluster now stays in it.\n", strings.Join(servers, ", "))
	}
	b.WriteString("\nThe way to " + target.String() + ":\n")
	for step := f.start(target); step != target; {
		step = step.Towards(target)
		b.WriteString("  " + stepText(step, step < f.Highest && target < f.Highest) + "\n")
	}
	if len(f.Obstacles) == 0 {
		b.WriteString("\nNothing is in the way.")
		return b.String()
	}
	b.WriteString("\nIn the way:")
	for _, p := range f.Obstacles {
		b.WriteString("\n  " + p.String())
	}
	return b.String()
}

// distinct returns the different values of a list, sorted.
func distinct(list []string) string {
	slices.Sort(list)
	return strings.Join(slices.Compact(list), ", ")
}

// stepText says what agents do at a step.
func stepText(step wire.SecureStep, down bool) string {
	switch {
	case step == wire.SecurePlain:
		return "All agents forget the key and certificates, and use plaintext"
	case step == wire.SecureServers:
		return "The servers have a CA, certificates and a gossip key"
	case step == wire.SecureReady && down:
		return "All agents send plaintext, and accept both"
	case step == wire.SecureReady:
		return "All agents have certificates and the key, and accept both"
	case step == wire.SecureSending && down:
		return "All agents accept plaintext again"
	case step == wire.SecureSending:
		return "All agents encrypt what they send, and verify the servers"
	}
	return "All agents refuse plaintext"
}
