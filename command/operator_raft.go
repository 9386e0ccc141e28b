package command

import (
	"cmp"
	"flag"
	"fmt"
	"strconv"

	"github.com/hashicorp/consul/api"

	"lictor/plural"
)

var raftListPeersCommand = &command{
	name:     "operator raft list-peers",
	synopsis: "List the servers in the Raft configuration",
	about:    "Prints the servers in the Raft configuration: which one is the leader, which ones vote, and how far each is behind the leader.",
	example:  "operator raft list-peers\noperator raft list-peers -stale",
	reaches:  theServers,
	run: func(in *invocation) int {
		peers, err := in.api().Operator().RaftGetConfiguration(in.query())
		if err != nil {
			return in.fail("Error getting peers: Failed to retrieve raft configuration: %s", err)
		}
		return in.print(table(raftPeers(peers.Servers)))
	},
}

func raftPeers(servers []*api.RaftServer) [][]string {
	rows := [][]string{{"Node", "ID", "Address", "State", "Voter", "RaftProtocol", "Commit Index", "Trails Leader By"}}
	leader, known := uint64(0), false
	for _, s := range servers {
		if s.Leader {
			leader, known = s.LastIndex, true
		}
	}
	for _, s := range servers {
		state, trails := "follower", "-"
		switch {
		case s.Leader:
			state = "leader"
		case known && s.LastIndex <= leader:
			trails = plural.Count(leader-s.LastIndex, "commit")
		case known:
			trails = "0 commits" // the leader's index was read earlier than this server's
		}
		rows = append(rows, []string{
			s.Node, s.ID, s.Address, state, strconv.FormatBool(s.Voter),
			cmp.Or(s.ProtocolVersion, "<=1"), strconv.FormatUint(s.LastIndex, 10), trails,
		})
	}
	return rows
}

var raftRemovePeerCommand = &command{
	name:     "operator raft remove-peer",
	synopsis: "Remove a lost server from the Raft configuration",
	about: "Removes a server from the Raft configuration, by its id or its address. Use it for a server that is lost for good and that Autopilot has not removed. " +
		"Stop the server first: one that still runs is added again.",
	example: "operator raft remove-peer -id=673f5fe3-0c2a-4bef-9571-c9ddbbc7a1c5\noperator raft remove-peer -address=10.0.0.3:8300",
	reaches: theServers,
	define: func(fs *flag.FlagSet) action {
		id := fs.String("id", "", "`id` of the server.")
		addr := fs.String("address", "", "`address` of the server, with its port.")
		return func(in *invocation) int {
			switch {
			case *id == "" && *addr == "":
				return in.fail("Error removing peer: an address or id is required for the peer to remove")
			case *id != "" && *addr != "":
				return in.fail("Error removing peer: cannot give both an address and id")
			}
			op, done, err := in.api().Operator(), "", error(nil)
			if *id != "" {
				done, err = fmt.Sprintf("Removed peer with id %q", *id), op.RaftRemovePeerByID(*id, nil)
			} else {
				done, err = fmt.Sprintf("Removed peer with address %q", *addr), op.RaftRemovePeerByAddress(*addr, nil)
			}
			if err != nil {
				return in.fail("Error removing peer: %s", err)
			}
			return in.print(done)
		}
	},
}

var raftTransferLeaderCommand = &command{
	name:     "operator raft transfer-leader",
	synopsis: "Make another server the leader",
	about:    "Makes the leader hand over to another voting server, and waits until it has done so.",
	example:  "operator raft transfer-leader\noperator raft transfer-leader -id=673f5fe3-0c2a-4bef-9571-c9ddbbc7a1c5",
	reaches:  theServers,
	define: func(fs *flag.FlagSet) action {
		id := fs.String("id", "", "`id` of the new leader. The default is the server with the most recent log.")
		return func(in *invocation) int {
			res, err := in.api().Operator().RaftLeaderTransfer(*id, in.query())
			switch {
			case err != nil:
				return in.fail("Error transfering leadership: %s", err)
			case !res.Success:
				return in.fail("Error transfering leadership: the leader has not handed over")
			}
			return in.print("Success")
		}
	},
}
