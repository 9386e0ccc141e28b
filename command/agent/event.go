package agent

import (
	"flag"
	"regexp"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

var eventCommand = &cli.Command{
	Name:       "event",
	DashedArgs: true,
	Args:       "[PAYLOAD]",
	Summary:    "Send an event to agents",
	Example:    "event -name=deploy -service=web 1.4.2",
	About: "Sends an event with an optional payload to the agents of a datacenter and prints the event's id. " +
		"-node, -service and -tag are regular expressions; agents that do not match ignore the event.",
	Reaches: cli.AnAgent,
	Names:   cli.NameSources{"-node": cli.NodeNames, "-service": cli.ServiceNames},
	Takes:   cli.AnyNumber,
	Define: func(fs *flag.FlagSet) cli.Action {
		ev := &wire.UserEvent{Version: 1}
		dc := fs.String("datacenter", "", "Send the event to this `datacenter`. The default is the agent's own.")
		fs.Bool("stale", false, "accepted, without effect")
		fs.StringVar(&ev.Name, "name", "", "`name` of the event; required.")
		fs.StringVar(&ev.NodeFilter, "node", "", "Only nodes whose name matches this `expression`.")
		fs.StringVar(&ev.ServiceFilter, "service", "", "Only nodes with a service whose ID or name matches this `expression`.")
		fs.StringVar(&ev.TagFilter, "tag", "", "Only services with a tag that matches this `expression`; needs -service.")
		return func(in *cli.Invocation) int {
			if ev.Name == "" {
				return in.Misuse("Event name must be specified (-name)")
			}
			for name, expr := range map[string]string{"node": ev.NodeFilter, "service": ev.ServiceFilter, "tag": ev.TagFilter} {
				if _, err := regexp.Compile(expr); err != nil {
					return in.Fail("Failed to compile %s filter regexp: %s", name, err)
				}
			}
			if ev.TagFilter != "" && ev.ServiceFilter == "" {
				return in.Misuse("Cannot provide tag filter without service filter.")
			}
			if len(in.Args) > 1 {
				return in.Misuse("Too many command line arguments.")
			}
			if len(in.Args) == 1 {
				ev.Payload = []byte(in.Args[0])
			}
			id, err := in.Agent().FireEvent(in.Ctx, *dc, ev)
			if err != nil {
				return in.Fail("Error firing event: %s", err)
			}
			return in.Print("Event ID: " + cli.Escape(id))
		}
	},
}
