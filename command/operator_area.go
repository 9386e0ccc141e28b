package command

import (
	"cmp"
	"flag"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/rpc/wire"
)

// noneHere is what a table shows for an empty value.
const noneHere = "(none)"

var areaCreateCommand = &command{
	name:     "operator area create",
	synopsis: "Create this datacenter's side of a network area",
	about: "A network area links the servers of this datacenter with those of another one, over the port of server RPC alone (8300). " +
		"Requests to the other datacenter then work as with a WAN pool. Each of the two datacenters has to create its side. " +
		"-retry-join is needed on at least one of them.",
	example: "operator area create -peer-datacenter=dc2 -retry-join=10.1.2.3 -retry-join=10.1.2.4 -use-tls",
	reaches: theServers,
	define: func(fs *flag.FlagSet) action {
		var join list
		peer := fs.String("peer-datacenter", "", "Name of the other `datacenter`.")
		fs.Var(&join, "retry-join", "`Address` of a server in the other datacenter, with or without a port. May be given several times.")
		useTLS := fs.Bool("use-tls", false, "Encrypt the gossip of the area with TLS. Without it, the area does so when verify_outgoing is on.")
		return func(in *invocation) int {
			if *peer == "" {
				return in.misuse("Must provide -peer-datacenter")
			}
			id, _, err := in.api().Operator().AreaCreate(&api.Area{PeerDatacenter: *peer, RetryJoin: join, UseTLS: *useTLS}, nil)
			if err != nil {
				return in.fail("Error creating area: %s", err)
			}
			return in.printf("Created area %q with peer datacenter %q!", id, *peer)
		}
	},
}

// areaFlags select a network area.
type areaFlags struct{ id, peer *string }

func defineArea(fs *flag.FlagSet) areaFlags {
	return areaFlags{
		fs.String("id", "", "`ID` of the area."),
		fs.String("peer-datacenter", "", "The other `datacenter` of the area."),
	}
}

// find returns the selected area.
func (f areaFlags) find(in *invocation) (*api.Area, error) {
	switch {
	case *f.id == "" && *f.peer == "":
		return nil, usageError("Must provide -id or -peer-datacenter")
	case *f.id != "" && *f.peer != "":
		return nil, usageError("Cannot give both -id and -peer-datacenter")
	}
	all, _, err := in.api().Operator().AreaList(nil)
	if err != nil {
		return nil, fmt.Errorf("Error listing areas: %w", err)
	}
	for _, a := range all {
		if a.ID == *f.id || *f.peer != "" && wire.SameName(a.PeerDatacenter, *f.peer) {
			return a, nil
		}
	}
	if *f.peer != "" {
		return nil, fmt.Errorf("There is no network area with datacenter %q. To see all: %s operator area list", *f.peer, program)
	}
	return nil, fmt.Errorf("There is no network area with the ID %q. To see all: %s operator area list", *f.id, program)
}

var areaDeleteCommand = &command{
	name:     "operator area delete",
	synopsis: "Delete this datacenter's side of a network area",
	about:    "The servers of this datacenter leave the area. Requests to the other datacenter then fail, unless the WAN pool links the two as well.",
	example:  "operator area delete -peer-datacenter=dc2",
	reaches:  theServers,
	define: func(fs *flag.FlagSet) action {
		which := defineArea(fs)
		return func(in *invocation) int {
			a, err := which.find(in)
			if err != nil {
				return in.fail("%s", err)
			}
			if _, err := in.api().Operator().AreaDelete(a.ID, nil); err != nil {
				return in.fail("Error deleting area: %s", err)
			}
			return in.printf("Deleted area %q!", a.ID)
		}
	},
}

var areaJoinCommand = &command{
	name:     "operator area join",
	synopsis: "Join servers of the other datacenter into a network area",
	about:    "The addresses are used once. The servers remember each other afterwards. The exit status is 1 if no address could be joined.",
	args:     "ADDRESS...",
	example:  "operator area join -peer-datacenter=dc2 10.1.2.3 10.1.2.4:8300",
	reaches:  theServers,
	takes:    atLeast(1, "Must provide at least one address to join"),
	define: func(fs *flag.FlagSet) action {
		which := defineArea(fs)
		return func(in *invocation) int {
			a, err := which.find(in)
			if err != nil {
				return in.fail("%s", err)
			}
			results, _, err := in.api().Operator().AreaJoin(a.ID, in.args, nil)
			if err != nil {
				return in.fail("Error joining area: %s", err)
			}
			rows := [][]string{{"Address", "Joined", "Error"}}
			for _, r := range results {
				rows = append(rows, []string{r.Address, strconv.FormatBool(r.Joined), cmp.Or(r.Error, noneHere)})
			}
			in.ui.Output(table(rows))
			if !slices.ContainsFunc(results, func(r *api.AreaJoinResponse) bool { return r.Joined }) {
				return 1
			}
			return 0
		}
	},
}

var areaListCommand = &command{
	name:     "operator area list",
	synopsis: "List network areas",
	about:    "Lists the network areas of the agent's datacenter. Each links it with another one. Whether they use TLS is in the output of encryption status.",
	reaches:  theServers,
	run: func(in *invocation) int {
		all, _, err := in.api().Operator().AreaList(in.query())
		if err != nil {
			return in.fail("Error listing areas: %s", err)
		}
		rows := [][]string{{"Area", "PeerDC", "RetryJoin"}}
		for _, a := range all {
			rows = append(rows, []string{a.ID, a.PeerDatacenter, cmp.Or(strings.Join(a.RetryJoin, ","), noneHere)})
		}
		return in.print(table(rows))
	},
}

var areaMembersCommand = &command{
	name:     "operator area members",
	synopsis: "List the servers in network areas",
	about:    "Lists the servers of both datacenters in one network area or, without -id and -peer-datacenter, in all areas of the agent's datacenter. RTT is the time to a server and back, from the server that answers.",
	example:  "operator area members\noperator area members -peer-datacenter=dc2",
	reaches:  theServers,
	define: func(fs *flag.FlagSet) action {
		which := defineArea(fs)
		return func(in *invocation) int {
			var some []*api.Area
			if *which.id == "" && *which.peer == "" {
				var err error
				if some, _, err = in.api().Operator().AreaList(in.query()); err != nil {
					return in.fail("Error listing areas: %s", err)
				}
			} else {
				a, err := which.find(in)
				if err != nil {
					return in.fail("%s", err)
				}
				some = []*api.Area{a}
			}
			rows := [][]string{{"Area", "Node", "Address", "Status", "Build", "Protocol", "DC", "RTT"}}
			for _, a := range some {
				members, _, err := in.api().Operator().AreaMembers(a.ID, in.query())
				if err != nil {
					return in.fail("Error listing the members of area %s: %s", a.ID, err)
				}
				for _, m := range members {
					rtt := "unknown"
					if m.RTT >= 0 {
						rtt = m.RTT.Round(time.Microsecond).String()
					}
					rows = append(rows, []string{
						a.ID, m.Name, net.JoinHostPort(m.Addr.String(), strconv.Itoa(int(m.Port))), m.Status, m.Build, strconv.Itoa(m.Protocol), m.Datacenter, rtt,
					})
				}
			}
			return in.print(table(rows))
		}
	},
}

var areaUpdateCommand = &command{
	name:     "operator area update",
	synopsis: "Turn TLS on or off in a network area",
	about: "Changes how the servers of this datacenter send the gossip of a network area. No server is seen as failed meanwhile. " +
		"If a server could not use TLS, the area stays as it is. Run the command in both datacenters. Whether plaintext is still accepted is decided by verify_incoming.",
	example: "operator area update -peer-datacenter=dc2 -use-tls=true",
	reaches: theServers,
	define: func(fs *flag.FlagSet) action {
		which := defineArea(fs)
		useTLS := fs.Bool("use-tls", false, "Encrypt the gossip of the area with TLS.")
		return func(in *invocation) int {
			if !in.given("use-tls") {
				return in.misuse("Must provide -use-tls=true or -use-tls=false")
			}
			a, err := which.find(in)
			if err != nil {
				return in.fail("%s", err)
			}
			id, _, err := in.api().Operator().AreaUpdate(a.ID, &api.Area{UseTLS: *useTLS}, nil) // the agent keeps the other fields
			if err != nil {
				return in.fail("Error updating area: %s", err)
			}
			return in.printf("Updated area %q", id)
		}
	},
}
