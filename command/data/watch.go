package data

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/posener/complete"

	"lictor/agent/services/watches"
	"lictor/command/cli"
)

var watchCommand = &cli.Command{
	Name:       "watch",
	DashedArgs: true,
	Args:       "[CHILD...]",
	Summary:    "Run a program each time data changes",
	About: "Without CHILD, prints the data as JSON once. With CHILD, runs that program now and after each change, until interrupted. " +
		"CHILD gets the data as JSON on standard input, and the index of the change in LICTOR_INDEX and CONSUL_INDEX. " +
		"If CHILD fails, the watch continues, unless this program is called as consul.",
	Details: "Only one CHILD runs at a time. When it exits, watch does not wait for its background jobs or stop them. If the agent " +
		"is down, watch retries after 5 seconds, backing off to at most 3 minutes. Signals stop watch and CHILD in the same way as " +
		"for lock.",
	Example:        "watch -type=service -service=web\nwatch -type=key -key=redis/config 'cat > /etc/redis.json'",
	Reaches:        cli.TheServers,
	HandlesSignals: true,
	FlagValues:     complete.Flags{"-type": complete.PredictSet("key", "keyprefix", "services", "nodes", "service", "checks", "event")},
	Positional:     complete.PredictFiles("*"),
	Names:          cli.NameSources{"-key": cli.KeyNames, "-prefix": cli.KeyNames, "-service": cli.ServiceNames},
	Takes:          cli.AnyNumber,
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &watchOptions{}
		fs.StringVar(&o.query.Type, "type", "", "The `type` of data: key, keyprefix, services, nodes, service, checks or event; required.")
		fs.StringVar(&o.query.Key, "key", "", "The `key` to watch, for type key.")
		fs.StringVar(&o.query.Prefix, "prefix", "", "The `prefix` to watch, for type keyprefix.")
		fs.StringVar(&o.query.Service, "service", "", "The `service` to watch, for types service and checks.")
		fs.Var(&o.tags, "tag", "Only instances with this `tag`, for type service. If given several times, all must match.")
		fs.BoolVar(&o.query.PassingOnly, "passingonly", false, "Only healthy instances, for type service: true or false.")
		fs.StringVar(&o.query.State, "state", "", "The `state` of the checks to watch, for type checks: any, passing, warning or critical.")
		fs.StringVar(&o.query.Name, "name", "", "Only events with this `name`, for type event.")
		fs.StringVar(&o.query.Filter, "filter", "",
			"Only data that matches this filter `expression`, for types services, nodes, service and checks.")
		fs.BoolVar(&o.shell, "shell", true,
			"Run CHILD as a shell command, which is the default. With -shell=false, CHILD is a program and its arguments.")
		return withChild(o.run)
	},
}

type watchOptions struct {
	query watches.Query // run fills in Tags and Stale
	tags  cli.ListFlag
	shell bool
}

// watchTypes returns the values of -type, sorted.
func watchTypes() []string {
	names := slices.Sorted(maps.Keys(watches.Kinds))
	return slices.DeleteFunc(names, func(name string) bool { return watches.Kinds[name].AgentOnly })
}

// check returns an error if the flags do not fit together. The flags have the names of the parameters of a watch.
func (o *watchOptions) check(in *cli.Invocation) error {
	watchType := o.query.Type
	kind, known := watches.Kinds[watchType]
	switch {
	case watchType == "":
		return errors.New("Watch type must be specified")
	case kind.AgentOnly, watchType == "connect_leaf":
		return fmt.Errorf("Type %s is not supported in the CLI tool", watchType)
	case !known:
		return fmt.Errorf("Unsupported watch type: %s. The types are %s", watchType, strings.Join(watchTypes(), ", "))
	case kind.Required != "" && in.Flags.Lookup(kind.Required).Value.String() == "":
		return fmt.Errorf("Type %s needs the -%s flag", watchType, kind.Required)
	case o.query.HasServiceAndState():
		return errors.New("Cannot specify service and state")
	}
	for _, name := range []string{"key", "prefix", "service", "tag", "passingonly", "state", "name", "filter"} {
		if in.Given(name) && !slices.Contains(kind.Parameters, name) {
			return fmt.Errorf("Invalid parameter for type %s: -%s", watchType, name)
		}
	}
	return nil
}

// run prints the data once, or runs the child after each change. If ctx ends, the child gets SIGTERM and time to exit. If
// killCtx ends, the child is killed at once.
func (o *watchOptions) run(ctx, killCtx context.Context, in *cli.Invocation) int {
	if err := o.check(in); err != nil {
		return in.Misuse("%s", err)
	}
	c := in.ConnectAPI(ctx)
	if c.Err != nil { // the watch would try again for ever
		return in.Fail("%s", c.Err)
	}
	query := o.query
	query.Key, query.Prefix = kvKey(query.Key), kvKey(query.Prefix)
	query.Tags, query.Stale = o.tags, in.Stale
	if len(in.Args) == 0 {
		data, _, err := query.Read(ctx, c.Client, watches.Version{})
		if err != nil {
			return in.Fail("Error querying agent: %s", err)
		}
		return in.PrintJSON(data, 4)
	}
	out := in.QueueOutput()
	defer out.Close()
	loop := watches.NewLoop(query, c.Client, func(err error, wait time.Duration) {
		in.UI.Error(fmt.Sprintf("Watch errored, retrying in %s: %s", wait, c.Explain(err)))
	})
	err := loop.Run(ctx, func(version watches.Version, data []byte) error {
		out.Flush()
		index := version.String()
		err := child{
			args: in.Args, shell: o.shell, stdin: bytes.NewReader(data),
			env: []string{"LICTOR_INDEX=" + index, "CONSUL_INDEX=" + index}, killCtx: killCtx,
		}.run(ctx, in.Env)
		switch _, hasRun := errors.AsType[*exec.ExitError](err); {
		case hasRun && ctx.Err() != nil: // the watch has stopped the child
			return nil
		case hasRun && !cli.AsConsul: // Consul's watch exits, and supervisors rely on that to run the child again
			in.UI.Error(fmt.Sprintf("Error executing handler: %s", err))
			return nil
		}
		return err
	})
	if err != nil {
		return in.Fail("Error executing handler: %s", err)
	}
	return 0
}
