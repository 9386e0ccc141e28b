package agent

import (
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/serf/coordinate"

	"lictor/command/cli"
)

var rttCommand = &cli.Command{
	Name:    "rtt",
	Args:    "NODE1 [NODE2]",
	Summary: "Estimate the round-trip time between two nodes",
	About: "Estimates the round-trip time between two nodes from their network coordinates. It sends nothing between the nodes. " +
		"Without NODE2, the second node is the agent's own. " +
		"With -wan, the nodes are servers of any datacenter and are named NODE.DATACENTER.",
	Example: "rtt web-1 web-2\nrtt -wan s1.dc1 s1.dc2",
	Reaches: cli.TheAPI,
	Names:   cli.NameSources{"1": cli.NodeNames, "2": cli.NodeNames},
	Takes:   cli.Between(1, 2, "One or two node names must be specified"),
	Define: func(fs *flag.FlagSet) cli.Action {
		wan := fs.Bool("wan", false, "Use the coordinates of the WAN pool.")
		return func(in *cli.Invocation) int {
			for _, name := range in.Args {
				if *wan && !isWANName(name) {
					return in.Fail("Node name %q must have the form NODE.DATACENTER for -wan", name)
				}
			}
			nodes := in.Args
			if len(nodes) == 1 {
				self, err := nodeName(in.API(), *wan)
				if err != nil {
					return in.Fail("Unable to look up the agent's own node: %s", err)
				}
				nodes = append(nodes, self)
			}
			find, pool := lanCoordinates, "LAN"
			if *wan {
				find, pool = wanCoordinates, "WAN"
			}
			all, err := find(in.API())
			if err != nil {
				return in.Fail("Error getting coordinates: %s", err)
			}
			rtt, err := estimate(all, nodes[0], nodes[1])
			if err != nil {
				return in.Fail("%s", err)
			}
			return in.Printf("Estimated %s <-> %s rtt: %.3f ms (using %s coordinates)",
				nodes[0], nodes[1], float64(rtt)/float64(time.Millisecond), pool)
		}
	},
}

func isWANName(name string) bool {
	node, dc, _ := strings.CutLast(name, ".")
	return node != "" && dc != ""
}

// nodeName returns the name of the agent's node, in the WAN pool if wan is set.
func nodeName(c *cli.HTTPClient, wan bool) (string, error) {
	self, err := c.Agent().Self()
	if err != nil {
		return "", err
	}
	name, _ := self["Config"]["NodeName"].(string)
	dc, _ := self["Config"]["Datacenter"].(string)
	switch {
	case name == "", wan && dc == "":
		return "", errors.New("the agent did not return its name")
	case wan:
		return name + "." + dc, nil
	}
	return name, nil
}

// location is a coordinate of a node. It can only be compared with those of the same area,
// which is a network segment of the LAN or an area of the WAN.
type location struct {
	area  string
	coord *coordinate.Coordinate
}

// lanCoordinates returns the locations of each node in the LAN pool, by name.
func lanCoordinates(c *cli.HTTPClient) (map[string][]location, error) {
	entries, _, err := c.Coordinate().Nodes(nil)
	all := map[string][]location{}
	for _, e := range entries {
		all[e.Node] = append(all[e.Node], location{e.Segment, e.Coord})
	}
	return all, err
}

// wanCoordinates returns the locations of each server in the WAN pool, by name.
func wanCoordinates(c *cli.HTTPClient) (map[string][]location, error) {
	dcs, err := c.Coordinate().Datacenters()
	all := map[string][]location{}
	for _, dc := range dcs {
		for _, e := range dc.Coordinates {
			name := e.Node
			if !strings.HasSuffix(name, "."+dc.Datacenter) {
				name += "." + dc.Datacenter
			}
			all[name] = append(all[name], location{dc.AreaID, e.Coord})
		}
	}
	return all, err
}

// estimate returns the round-trip time between nodes a and b.
func estimate(all map[string][]location, a, b string) (time.Duration, error) {
	for _, node := range []string{a, b} {
		if len(all[node]) == 0 {
			return 0, fmt.Errorf("Could not find a coordinate for node %q\n"+
				"A new node gets one after a few seconds. To list the nodes: %s catalog nodes",
				node, cli.Program)
		}
	}
	for _, pa := range all[a] {
		for _, pb := range all[b] {
			if pa.area == pb.area && pa.coord != nil && pb.coord != nil && pa.coord.IsCompatibleWith(pb.coord) {
				return pa.coord.DistanceTo(pb.coord), nil
			}
		}
	}
	return 0, fmt.Errorf("The coordinates of %q and %q cannot be compared: the nodes are in different network segments", a, b)
}
