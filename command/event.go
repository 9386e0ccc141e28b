package command

import (
	"flag"
	"regexp"

	"lictor/rpc/wire"
)

var eventCommand = &command{
	name:       "event",
	dashedArgs: true,
	args:       "[PAYLOAD]",
	synopsis:   "Send an event to agents",
	example:    "event -name=deploy -service=web 1.4.2",
	about:      "Sends an event with an optional payload to the agents of a datacenter and prints the event's id. -node, -service and -tag are regular expressions; agents that do not match ignore the event.",
	reaches:    anAgent,
	names:      nameSources{"-node": nodeNames, "-service": serviceNames},
	takes:      anyNumber,
	define: func(fs *flag.FlagSet) action {
		ev := &wire.UserEvent{Version: 1}
		dc := fs.String("datacenter", "", "Send the event to this `datacenter`. The default is the agent's own.")
		fs.Bool("stale", false, "accepted, without effect")
		fs.StringVar(&ev.Name, "name", "", "`name` of the event; required.")
		fs.StringVar(&ev.NodeFilter, "node", "", "Only nodes whose name matches this `expression`.")
		fs.StringVar(&ev.ServiceFilter, "service", "", "Only nodes with a service that matches this `expression`.")
		fs.StringVar(&ev.TagFilter, "tag", "", "Only services with a tag that matches this `expression`; needs -service.")
		return func(in *invocation) int {
			if ev.Name == "" {
				return in.misuse("Event name must be specified (-name)")
			}
			for name, expr := range map[string]string{"node": ev.NodeFilter, "service": ev.ServiceFilter, "tag": ev.TagFilter} {
				if _, err := regexp.Compile(expr); err != nil {
					return in.fail("Failed to compile %s filter regexp: %s", name, err)
				}
			}
			if ev.TagFilter != "" && ev.ServiceFilter == "" {
				return in.misuse("Cannot provide tag filter without service filter.")
			}
			if len(in.args) > 1 {
				return in.misuse("Too many command line arguments.")
			}
			if len(in.args) == 1 {
				ev.Payload = []byte(in.args[0])
			}
			id, err := in.agent().FireEvent(in.ctx, *dc, ev)
			if err != nil {
				return in.fail("Error firing event: %s", err)
			}
			return in.print("Event ID: " + clean(id))
		}
	},
}
