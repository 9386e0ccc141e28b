package command

import (
	"flag"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
)

var maintCommand = &command{
	name:     "maint",
	synopsis: "Put a node or a service into maintenance mode",
	about: "Puts the agent's node, or one of its services, into maintenance mode, or ends it. During maintenance the node or service counts as critical, " +
		"so DNS and queries for healthy services leave it out. The mode survives a restart of the agent.\n" +
		"Without flags, maint prints what is in maintenance on this agent, and why.",
	example:      "maint -enable -reason='new disk'\nmaint -enable -service=web\nmaint -disable",
	reaches:      theAPI,
	changesAgent: true,
	names:        nameSources{"-service": localServiceIDs},
	define: func(fs *flag.FlagSet) action {
		enable := fs.Bool("enable", false, "Enter maintenance mode.")
		disable := fs.Bool("disable", false, "Leave maintenance mode.")
		reason := fs.String("reason", "", "`text` that says why, for -enable.")
		service := fs.String("service", "", "Apply to the service with this `id`, not to the whole node.")
		return func(in *invocation) int {
			switch {
			case *enable && *disable:
				return in.fail("Only one of -enable or -disable may be provided")
			case !*enable && *reason != "":
				return in.fail("Reason may only be provided with -enable")
			case !*enable && !*disable && *service != "":
				return in.fail("-service needs -enable or -disable")
			}
			agent := in.api().Agent()
			var err error
			switch {
			case *enable && *service != "":
				err = agent.EnableServiceMaintenance(*service, *reason)
			case *disable && *service != "":
				err = agent.DisableServiceMaintenance(*service)
			case *enable:
				err = agent.EnableNodeMaintenance(*reason)
			case *disable:
				err = agent.DisableNodeMaintenance()
			default:
				return showMaintenance(in)
			}
			doing, done := "enabling", "enabled"
			if *disable {
				doing, done = "disabling", "disabled"
			}
			switch {
			case err != nil:
				return in.fail("Error %s maintenance: %s", doing, err)
			case *service != "":
				return in.printf(`Service maintenance is now %s for "%s"`, done, *service)
			}
			return in.print("Node maintenance is now " + done)
		}
	},
}

// showMaintenance prints the node if it is in maintenance, and then the services that are, sorted by id.
func showMaintenance(in *invocation) int {
	checks, err := in.api().Agent().Checks()
	if err != nil {
		return in.fail("Error getting checks: %s", err)
	}
	if check := checks[api.NodeMaint]; check != nil {
		in.ui.Output("Node:\n  Name:   " + clean(check.Node) + "\n  Reason: " + clean(check.Notes) + "\n")
	}
	for _, id := range slices.Sorted(maps.Keys(checks)) {
		if check := checks[id]; check != nil && strings.HasPrefix(id, api.ServiceMaintPrefix) {
			in.ui.Output("Service:\n  ID:     " + clean(check.ServiceID) + "\n  Reason: " + clean(check.Notes) + "\n")
		}
	}
	return 0
}
