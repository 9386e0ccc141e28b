package agent

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"
	"github.com/posener/complete"

	"lictor/agent/members"
	"lictor/command/cli"
	"lictor/gossip"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
	"lictor/version"
)

var membersCommand = &cli.Command{
	Name:    "members",
	Summary: "List the members of the cluster",
	Example: "members -status=failed\nmembers -detailed -wan",
	About: "Lists the members that the agent knows about, and the status of each. Refused peers, and the problems that the " +
		"health command shows, are printed below the table. The exit status is 2 if no member matches.",
	Reaches:    cli.AnAgent,
	FlagValues: complete.Flags{"-status": complete.PredictSet("alive", "leaving", "left", "failed")},
	Takes:      cli.AnyNumber,
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &membersOptions{}
		fs.BoolVar(&o.detailed, "detailed", false, "Show all tags for each member.")
		fs.BoolVar(&o.wan, "wan", false, "List the WAN pool: the servers of all datacenters. Only servers are in this pool.")
		fs.StringVar(&o.status, "status", ".*", "Only members whose status matches this regular `expression`.")
		fs.StringVar(&o.segment, "segment", "", "Only members of this network `segment`, and servers.")
		fs.StringVar(&o.filter, "filter", "", "Only members that match this filter `expression`, such as 'Tags.dc == dc1'.")
		cli.EnterpriseFlags(fs)
		return o.run
	},
}

type membersOptions struct {
	detailed, wan           bool
	status, segment, filter string
}

func (o *membersOptions) run(in *cli.Invocation) int {
	status, err := regexp.Compile(o.status)
	if err != nil {
		return in.Fail("-status=%s is not a regular expression: %s", o.status, err)
	}
	if err := filter.Validate[*api.AgentMember](o.filter); err != nil {
		return in.Fail("-filter=%s is not a filter expression such as 'Tags.dc == dc1': %s", o.filter, err)
	}
	c := in.Agent()
	all, err := c.Members(in.Ctx, gossip.LANOrWAN(o.wan))
	if _, overRPC := c.(*cli.RPCClient); overRPC && cli.IsKind(err, wire.ErrPermissionDenied) {
		// The local RPC trusts root and the user that runs the agent. It refuses any other user whose token may not read
		// all members. Try the HTTP API, which shows the members that the token may read.
		if readable, httpErr := in.API().Members(in.Ctx, gossip.LANOrWAN(o.wan)); httpErr == nil && len(readable) > 0 {
			all, err = readable, nil
		}
	}
	if err != nil {
		return in.Fail("Error retrieving members: %s", err)
	}
	selected, err := filter.List(o.filter, slices.DeleteFunc(slices.Clone(all), func(m *api.AgentMember) bool {
		return m == nil || !status.MatchString(statusName(m)) || !o.inSegment(m)
	}))
	if err != nil {
		return in.Fail("Error evaluating -filter: %s", err)
	}
	if len(selected) == 0 {
		return 2
	}
	slices.SortStableFunc(selected, compareMembers)
	if o.detailed {
		in.UI.Output(detailedMembers(selected))
	} else {
		in.UI.Output(standardMembers(selected))
	}
	for _, line := range o.notes(in, c, all, selected) {
		in.UI.Error(line)
	}
	return 0
}

// notes returns the lines below the table: the peers that this agent cannot talk to and, if the table has all members, the other
// problems that lictor health shows.
func (o *membersOptions) notes(in *cli.Invocation, c cli.AgentClient, all, selected []*api.AgentMember) []string {
	lines, faults := o.faults(in.Ctx, c, all, selected)
	if !o.showsAll() {
		return lines
	}
	var problems wire.Problems
	for _, p := range in.ProblemsIfKnown() {
		hasSameCause := func(t wire.EncryptionTrouble) bool { return t.Fix != "" && strings.HasSuffix(p.Advice, t.Fix) }
		if slices.ContainsFunc(faults, hasSameCause) { // the lines above have both
			p.Detail, p.Advice = "", ""
		}
		if !slices.ContainsFunc(faults, func(t wire.EncryptionTrouble) bool { return t.Peer == p.Address }) {
			problems = append(problems, p)
		}
	}
	return append(lines, cli.ProblemLines(problems, time.Now())...)
}

// faults returns a line for each listed member with which the agent's gossip or RPC has failed, and for each refused peer
// that is not a member. The caller prints the lines to standard error, because scripts parse the table. faults returns
// nil if the agent does not report such failures.
func (o *membersOptions) faults(
	ctx context.Context, c cli.AgentClient, all, selected []*api.AgentMember,
) (lines []string, shown []wire.EncryptionTrouble) {
	// The agent's report on its own encryption also lists the peers with which traffic has failed.
	status, err := c.OwnEncryption(ctx)
	if err != nil || status == nil || len(status.Rows) != 1 || status.Rows[0].Report == nil {
		return nil, nil
	}
	for _, t := range status.Rows[0].Report.Troubles {
		var age time.Duration
		if t.Last != nil && t.Last.AgoSeconds >= 0 {
			age = time.Duration(t.Last.AgoSeconds) * time.Second
		}
		if name := o.faultyPeerName(t, all, selected); name != "" {
			shown = append(shown, t)
			lines = append(lines, cli.Escape(fmt.Sprintf("%s: %s with %s failed (%s, last %s ago): %s",
				name, t.Traffic, t.Peer, plural.Count(t.Count, "time"), age, t.Reason)))
		}
	}
	return lines, shown
}

// faultyPeerName returns the name under which a failure is reported, or "" if it is not reported.
// all has the members of the pool, and selected has those in the table.
func (o *membersOptions) faultyPeerName(t wire.EncryptionTrouble, all, selected []*api.AgentMember) string {
	isPeer := func(m *api.AgentMember) bool { return m != nil && m.Addr == t.Peer }
	if isMember := slices.ContainsFunc(all, isPeer); isMember {
		name := ""
		for _, m := range selected {
			if isPeer(m) {
				name = m.Name
			}
		}
		return name
	}
	// A peer that is not a member is reported only if the table shows the whole LAN pool.
	if !o.showsAll() {
		return ""
	}
	if t.Node != "" { // a member of the WAN pool
		return t.Node + " (not in this list)"
	}
	return t.Peer + " (not a member)"
}

// showsAll reports whether the command lists the whole LAN pool.
func (o *membersOptions) showsAll() bool {
	return o.status == ".*" && o.segment == "" && o.filter == "" && !o.wan
}

func (o *membersOptions) inSegment(m *api.AgentMember) bool {
	return o.segment == "" || o.segment == api.AllSegments || cli.IsServer(m) || m.Tags["segment"] == o.segment
}

// segment returns the member's network segment as it is printed.
func segment(m *api.AgentMember) string {
	if cli.IsServer(m) {
		return "<all>"
	}
	return cmp.Or(m.Tags["segment"], "<default>")
}

// compareMembers sorts servers first, then by segment and by name.
func compareMembers(a, b *api.AgentMember) int {
	if aIsServer, bIsServer := cli.IsServer(a), cli.IsServer(b); aIsServer != bIsServer {
		if aIsServer {
			return -1
		}
		return 1
	}
	return cmp.Or(strings.Compare(segment(a), segment(b)), strings.Compare(a.Name, b.Name))
}

// statusName returns the member's status as it is printed. It checks the range because
// serf.MemberStatus.String panics for an unknown status.
func statusName(m *api.AgentMember) string {
	if s := serf.MemberStatus(m.Status); s >= serf.StatusNone && s <= serf.StatusFailed {
		return s.String()
	}
	return "unknown"
}

func memberAddr(m *api.AgentMember) string {
	return net.JoinHostPort(m.Addr, strconv.Itoa(int(m.Port)))
}

func standardMembers(list []*api.AgentMember) string {
	rows := [][]string{{"Node", "Address", "Status", "Type", "Build", "Protocol", "DC", "Partition", "Segment"}}
	for _, m := range list {
		tags, kind := members.ParseTags(m.Tags), "unknown"
		switch tags.Role {
		case members.RoleServer:
			kind = "server"
		case members.RoleClient:
			kind = "client"
		}
		build := version.MemberBuild(tags.Build)
		if cli.AsConsul { // scripts expect a bare version
			build, _, _ = strings.Cut(tags.Build, ":")
		}
		rows = append(rows, []string{
			m.Name, memberAddr(m), statusName(m), kind,
			cmp.Or(build, "unknown"), cmp.Or(tags.Protocol, "unknown"), cmp.Or(tags.Datacenter, "unknown"),
			cmp.Or(tags.Partition, "default"), segment(m),
		})
	}
	return cli.Table(rows)
}

func detailedMembers(list []*api.AgentMember) string {
	rows := [][]string{{"Node", "Address", "Status", "Tags"}}
	for _, m := range list {
		tags := map[string]string{}
		maps.Copy(tags, m.Tags)
		tags["ap"] = cmp.Or(tags["ap"], "default") // Consul's tag for the admin partition
		if _, ok := tags["segment"]; ok {
			tags["segment"] = segment(m)
		}
		rows = append(rows, []string{m.Name, memberAddr(m), statusName(m), cli.JoinPairs(tags, ",")})
	}
	return cli.Table(rows)
}
