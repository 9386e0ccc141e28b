package command

import (
	"flag"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
)

var catalogDatacentersCommand = &command{
	name:     "catalog datacenters",
	synopsis: "List the datacenters",
	about:    "Prints the names of the datacenters that the agent knows, nearest first.",
	reaches:  theServers,
	run: func(in *invocation) int {
		dcs, err := in.api().Catalog().Datacenters()
		if err != nil {
			return in.fail("Error listing datacenters: %s", err)
		}
		for _, dc := range dcs {
			in.ui.Output(clean(dc))
		}
		return 0
	},
}

var catalogNodesCommand = &command{
	name:     "catalog nodes",
	synopsis: "List the nodes of a datacenter",
	about:    "Prints the nodes in the catalog. Flags select nodes by service, metadata or a filter. The exit status is 0 even if no node matches.",
	example:  "catalog nodes -service=web\ncatalog nodes -detailed -node-meta=rack=r1 -near=_agent",
	reaches:  theServers,
	names:    nameSources{"-near": nodeNames, "-service": serviceNames},
	define: func(fs *flag.FlagSet) action {
		detailed := fs.Bool("detailed", false, "Show whole ids, all addresses and the metadata.")
		near := fs.String("near", "", "Sort by round-trip time from this `node`. _agent means the node of the agent.")
		var meta pairs
		fs.Var(&meta, "node-meta", "Only nodes with this metadata, as `key=value`. If given several times, all must match.")
		service := fs.String("service", "", "Only nodes that run this `service`.")
		filter := fs.String("filter", "", "Only nodes that match this filter `expression`, such as 'Meta.rack == r1'.")
		return func(in *invocation) int {
			q := in.query()
			q.Near, q.NodeMeta, q.Filter = *near, meta, *filter
			var nodes []*api.Node
			var err error
			if *service == "" {
				nodes, _, err = in.api().Catalog().Nodes(q)
			} else {
				var instances []*api.CatalogService
				instances, _, err = in.api().Catalog().Service(*service, "", q)
				seen := map[string]bool{}
				for _, s := range instances {
					if !seen[s.Node] {
						seen[s.Node] = true
						nodes = append(nodes, &api.Node{
							ID: s.ID, Node: s.Node, Address: s.Address, Datacenter: s.Datacenter,
							TaggedAddresses: s.TaggedAddresses, Meta: s.NodeMeta,
						})
					}
				}
			}
			if err != nil {
				return in.fail("Error listing nodes: %s", err)
			}
			if len(nodes) == 0 {
				in.ui.Error("No nodes match the given query - try expanding your search.")
				return 0
			}
			rows := [][]string{{"Node", "ID", "Address", "DC"}}
			if *detailed {
				rows[0] = append(rows[0], "TaggedAddresses", "Meta")
			}
			for _, n := range nodes {
				if *detailed {
					rows = append(rows, []string{n.Node, n.ID, n.Address, n.Datacenter, joinPairs(n.TaggedAddresses, ", "), joinPairs(n.Meta, ", ")})
				} else {
					rows = append(rows, []string{n.Node, n.ID[:min(8, len(n.ID))], n.Address, n.Datacenter})
				}
			}
			return in.print(table(rows))
		}
	},
}

var catalogServicesCommand = &command{
	name:     "catalog services",
	synopsis: "List the services of a datacenter",
	about:    "Prints the names of the services in the catalog. Flags select services by node. The exit status is 0 even if no service matches.",
	example:  "catalog services -tags\ncatalog services -node=web-1",
	reaches:  theServers,
	names:    nameSources{"-node": nodeNames},
	define: func(fs *flag.FlagSet) action {
		var meta pairs
		node := fs.String("node", "", "Only services on the node with this `name` or id.")
		tags := fs.Bool("tags", false, "Show the tags of each service.")
		fs.Var(&meta, "node-meta", "Only services on nodes with this metadata, as `key=value`. If given several times, all must match.")
		return func(in *invocation) int {
			services, err := catalogServices(in.api(), in.query(), *node, meta)
			if err != nil {
				return in.fail("Error listing services: %s", err)
			}
			if len(services) == 0 {
				in.ui.Error("No services match the given query - try expanding your search.")
				return 0
			}
			var rows [][]string
			for _, name := range slices.Sorted(maps.Keys(services)) {
				row := []string{name}
				if t := services[name]; *tags && len(t) > 0 {
					slices.Sort(t)
					row = append(row, strings.Join(slices.Compact(t), ","))
				}
				rows = append(rows, row)
			}
			return in.print(table(rows))
		}
	},
}

// catalogServices returns the tags of each service, by the service's name.
func catalogServices(c *httpClient, q *api.QueryOptions, node string, meta map[string]string) (map[string][]string, error) {
	q.NodeMeta = meta
	if node == "" {
		services, _, err := c.Catalog().Services(q)
		return services, err
	}
	n, _, err := c.Catalog().Node(node, q)
	if err != nil || n == nil {
		return nil, err
	}
	for k, v := range meta {
		if got, ok := n.Node.Meta[k]; !ok || got != v {
			return nil, nil
		}
	}
	services := map[string][]string{}
	for _, s := range n.Services {
		services[s.Service] = append(services[s.Service], s.Tags...)
	}
	return services, nil
}
