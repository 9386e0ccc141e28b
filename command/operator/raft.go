package operator

import (
	"cmp"
	"flag"
	"fmt"
	"strconv"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/internal/text/plural"
)

var raftListPeersCommand = &cli.Command{
	Name:    "operator raft list-peers",
	Summary: "List the servers in the Raft configuration",
	About: "Prints the servers in the Raft configuration: which one is the leader, which ones vote, and how far each is behind the " +
		"leader.",
	Example: "operator raft list-peers\noperator raft list-peers -stale",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		fs.Bool("detailed", false, "accepted, without effect") // the table always has all columns
		return func(in *cli.Invocation) int {
			peers, err := in.API().Operator().RaftGetConfiguration(in.QueryOptions())
			if err != nil {
				return in.Fail("Error getting peers: Failed to retrieve raft configuration: %s", err)
			}
			return in.Print(cli.Table(raftPeers(peers.Servers)))
		}
	},
}

func raftPeers(servers []*api.RaftServer) [][]string {
	rows := [][]string{{"Node", "ID", "Address", "State", "Voter", "RaftProtocol", "Commit Index", "Trails Leader By"}}
	leaderIndex, hasLeader := uint64(0), false
	for _, s := range servers {
		if s.Leader {
			leaderIndex, hasLeader = s.LastIndex, true
		}
	}
	for _, s := range servers {
		state, trails := "follower", "-"
		switch {
		case s.Leader:
			state = "leader"
		case hasLeader && s.LastIndex <= leaderIndex:
			trails = plural.Count(leaderIndex-s.LastIndex, "commit")
		case hasLeader:
			trails = "0 commits" // the leader's index was read earlier than this server's
		}
		rows = append(rows, []string{
			s.Node, s.ID, s.Address, state, strconv.FormatBool(s.Voter),
			cmp.Or(s.ProtocolVersion, "<=1"), strconv.FormatUint(s.LastIndex, 10), trails,
		})
	}
	return rows
}

var raftRemovePeerCommand = &cli.Command{
	Name:    "operator raft remove-peer",
	Summary: "Remove a lost server from the Raft configuration",
	About: "Removes a server from the Raft configuration, by ID or address. Use it for a server that will not come back and " +
		"that Autopilot has not removed. Stop the server first: a server that is still running is added again.",
	Example: "operator raft remove-peer -id=673f5fe3-0c2a-4bef-9571-c9ddbbc7a1c5\noperator raft remove-peer -address=10.0.0.3:8300",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		id := fs.String("id", "", "`id` of the server.")
		addr := fs.String("address", "", "`address` of the server, with its port.")
		return func(in *cli.Invocation) int {
			switch {
			case *id == "" && *addr == "":
				return in.Fail("Error removing peer: an address or id is required for the peer to remove")
			case *id != "" && *addr != "":
				return in.Fail("Error removing peer: cannot give both an address and id")
			}
			op := in.API().Operator()
			var successText string
			var err error
			if *id != "" {
				err = op.RaftRemovePeerByID(*id, nil)
				successText = fmt.Sprintf("Removed peer with id %q", *id)
			} else {
				err = op.RaftRemovePeerByAddress(*addr, nil)
				successText = fmt.Sprintf("Removed peer with address %q", *addr)
			}
			if err != nil {
				return in.Fail("Error removing peer: %s", err)
			}
			return in.Print(successText)
		}
	},
}

var raftTransferLeaderCommand = &cli.Command{
	Name:    "operator raft transfer-leader",
	Summary: "Make another server the leader",
	About:   "Makes the leader transfer leadership to another voting server, and waits until the transfer is complete.",
	Example: "operator raft transfer-leader\noperator raft transfer-leader -id=673f5fe3-0c2a-4bef-9571-c9ddbbc7a1c5",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		id := fs.String("id", "", "`id` of the new leader. The default is the server with the most recent log.")
		return func(in *cli.Invocation) int {
			res, err := in.API().Operator().RaftLeaderTransfer(*id, in.QueryOptions())
			switch {
			case err != nil:
				return in.Fail("Error transfering leadership: %s", err)
			case !res.Success:
				return in.Fail("Error transfering leadership: the leader did not hand over")
			}
			return in.Print("Success")
		}
	},
}
