package command

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"lictor/agent/members"
	"lictor/plural"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
	"lictor/version"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/go-bexpr"
	"github.com/hashicorp/serf/serf"
	"github.com/mitchellh/pointerstructure"
	"github.com/posener/complete"
)

var membersCommand = &command{
	name:     "members",
	synopsis: "List the members of the cluster",
	example:  "members -status=failed\nmembers -detailed -wan",
	about: "Lists the members that the agent knows, and the status of each. If traffic with a member fails, the reason is printed below the table. " +
		"The exit status is 2 if no member matches.",
	reaches: anAgent,
	values:  complete.Flags{"-status": complete.PredictSet("alive", "leaving", "left", "failed")},
	takes:   anyNumber,
	define: func(fs *flag.FlagSet) action {
		o := &membersOptions{}
		fs.BoolVar(&o.detailed, "detailed", false, "Show all tags of each member.")
		fs.BoolVar(&o.wan, "wan", false, "List the WAN pool: the servers of all datacenters. Only servers know this pool.")
		fs.StringVar(&o.status, "status", ".*", "Only members whose status matches this regular `expression`.")
		fs.StringVar(&o.segment, "segment", "", "Only members of this network `segment`, and servers.")
		fs.StringVar(&o.filter, "filter", "", "Only members that match this filter `expression`, such as 'Tags.dc == dc1'.")
		enterpriseFlags(fs)
		return o.run
	},
}

type membersOptions struct {
	detailed, wan           bool
	status, segment, filter string
}

func (o *membersOptions) run(in *invocation) int {
	status, err := regexp.Compile(o.status)
	if err != nil {
		return in.fail("-status=%s is not a regular expression: %s", o.status, err)
	}
	var matches *bexpr.Evaluator
	if o.filter != "" {
		if matches, err = filter.Parse(o.filter); err != nil {
			return in.fail("-filter=%s is not a filter expression such as 'Tags.dc == dc1': %s", o.filter, err)
		}
	}
	c := in.agent()
	all, err := c.Members(in.ctx, o.wan)
	if err != nil {
		return in.fail("Error retrieving members: %s", err)
	}
	var shown []*api.AgentMember
	for _, m := range all {
		if m == nil || !status.MatchString(statusName(m)) || !o.inSegment(m) {
			continue
		}
		if matches != nil {
			// A member without a tag that the expression uses does not match.
			ok, err := matches.Evaluate(m)
			if err != nil && !errors.Is(err, pointerstructure.ErrNotFound) && !errors.Is(err, pointerstructure.ErrInvalidKind) {
				return in.fail("Error evaluating -filter: %s", err)
			}
			if err != nil || !ok {
				continue
			}
		}
		shown = append(shown, m)
	}
	if len(shown) == 0 {
		return 2
	}
	slices.SortStableFunc(shown, compareMembers)
	if o.detailed {
		in.ui.Output(detailedMembers(shown))
	} else {
		in.ui.Output(standardMembers(shown))
	}
	for _, line := range o.troubles(in.ctx, c, all, shown) {
		in.ui.Error(line)
	}
	return 0
}

// How long failed traffic with a live member, and with an address that is not a member's, is
// shown. For a failed member it is always shown.
const (
	maxTroubleAge         = time.Minute
	maxStrangerTroubleAge = 10 * time.Minute
)

// troubles returns a line for each member shown with which the agent's gossip or RPC
// failed, and for each agent that it refused, which is not in the list of members. The
// lines go to standard error, because scripts read the table. If the agent does not say,
// there are none.
func (o *membersOptions) troubles(ctx context.Context, c agentClient, all, shown []*api.AgentMember) []string {
	status, err := c.Encryption(ctx, wire.EncryptionRequest{}, true)
	if err != nil || status == nil || len(status.Rows) != 1 || status.Rows[0].Report == nil {
		return nil
	}
	var out []string
	for _, t := range status.Rows[0].Report.Troubles {
		isPeer := func(m *api.AgentMember) bool { return m != nil && m.Addr == t.Peer }
		ago := maxStrangerTroubleAge
		if t.Last != nil && t.Last.AgoSeconds >= 0 {
			ago = time.Duration(t.Last.AgoSeconds) * time.Second
		}
		name := ""
		for _, m := range shown {
			if isPeer(m) && (serf.MemberStatus(m.Status) == serf.StatusFailed || ago < maxTroubleAge) {
				name = m.Name
			}
		}
		if name == "" && o.showsAll() && !slices.ContainsFunc(all, isPeer) && ago < maxStrangerTroubleAge {
			if name = t.Peer + " (not a member)"; t.Node != "" {
				name = t.Node + " (not in this list)" // a member of the WAN pool
			}
		}
		if name != "" {
			out = append(out, clean(fmt.Sprintf("%s: %s with %s failed (%s, last %s ago): %s", name, t.Traffic, t.Peer, plural.Count(t.Count, "time"), ago, t.Reason)))
		}
	}
	return out
}

// showsAll reports whether the command lists the whole LAN pool.
func (o *membersOptions) showsAll() bool {
	return o.status == ".*" && o.segment == "" && o.filter == "" && !o.wan
}

func (o *membersOptions) inSegment(m *api.AgentMember) bool {
	return o.segment == "" || o.segment == api.AllSegments || isServer(m) || m.Tags["segment"] == o.segment
}

func isServer(m *api.AgentMember) bool { return m.Tags["role"] == members.RoleServer }

// segment returns the member's network segment as it is printed.
func segment(m *api.AgentMember) string {
	if isServer(m) {
		return "<all>"
	}
	return cmp.Or(m.Tags["segment"], "<default>")
}

// compareMembers sorts servers first, then by segment and by name.
func compareMembers(a, b *api.AgentMember) int {
	if as, bs := isServer(a), isServer(b); as != bs {
		if as {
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
		if asConsul { // scripts expect a bare version
			build = tags.Release()
		}
		rows = append(rows, []string{
			m.Name, memberAddr(m), statusName(m), kind,
			cmp.Or(build, "unknown"), cmp.Or(tags.Protocol, "unknown"), cmp.Or(tags.Datacenter, "unknown"),
			cmp.Or(tags.Partition, "default"), segment(m),
		})
	}
	return table(rows)
}

func detailedMembers(list []*api.AgentMember) string {
	rows := [][]string{{"Node", "Address", "Status", "Tags"}}
	for _, m := range list {
		tags := map[string]string{}
		maps.Copy(tags, m.Tags)
		tags["ap"] = cmp.Or(tags["ap"], "default")
		if _, ok := tags["segment"]; ok {
			tags["segment"] = segment(m)
		}
		rows = append(rows, []string{m.Name, memberAddr(m), statusName(m), joinPairs(tags, ",")})
	}
	return table(rows)
}
