package operator

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

var healthCommand = &cli.Command{
	Name:    "health",
	Args:    "[SERVICE]",
	Summary: "Show what is not healthy, since when, and why",
	About: "Shows why writes fail, servers that are lost or do not follow the leader, backups that are overdue, and the nodes and " +
		"services that have a check that fails, the worst and the newest first. With SERVICE, shows the instances of that service; " +
		"with -node, the checks of that node and of what runs there.\n" +
		"The exit status is 0 if everything passes, 2 if something fails or if the token may not read everything, and 1 if the agent " +
		"or the leader could not be asked, or if there is no such service or node. Maintenance mode counts only with SERVICE or -node.",
	Example: "health\nhealth web\nhealth -node=web-3\nhealth -watch",
	Reaches: cli.TheServers,
	Names:   cli.NameSources{"1": cli.ServiceNames, "-node": cli.NodeNames},
	Takes:   cli.AtMost(1, "at most 1"),
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &healthOptions{}
		fs.StringVar(&o.node, "node", "", "Show the checks of this `node`.")
		fs.BoolVar(&o.all, "all", false,
			"Show all that fails and whole lines, even if they do not fit on a screen. This is the default if the output is no terminal.")
		fs.BoolVar(&o.json, "json", false, "Print the answer of the HTTP API.")
		fs.BoolVar(&o.watch, "watch", false, "Show each change until interrupted.")
		return o.run
	},
}

type healthOptions struct {
	node             string
	all, json, watch bool
}

// Intervals of -watch.
const (
	healthRedraw = 10 * time.Second // redraw this often even without a change, because the report has relative times
	healthPause  = time.Second      // between two requests, so that frequent changes do not flood the screen
)

// run prints the report once or, with -watch, after each change. The report is about one node, one service, or the whole
// datacenter. Each has its own route, and its own function that parses the answer.
func (o *healthOptions) run(in *cli.Invocation) int {
	if len(in.Args) == 1 && o.node != "" {
		return in.Misuse("Give either a service or -node, not both")
	}
	c := in.API()
	if c.Err != nil { // -watch would try again for ever
		return in.Fail("%s", c.Err)
	}
	path, parse := cli.FailingPath, readFailing
	switch {
	case o.node != "":
		path, parse = "/v1/internal/ui/node/"+o.node, readNodeHealth
	case len(in.Args) == 1:
		path, parse = "/v1/health/service/"+in.Args[0], readServiceHealth
	}
	q := in.QueryOptions()
	if path == cli.FailingPath {
		q = cli.WithProblems(q)
	}
	var lastPrinted []byte // the answer that was printed last
	for {
		term := in.Env.Terminal() // its width may change
		if o.all {
			term.Width = 0
		}
		var problems wire.Problems
		var body json.RawMessage
		// While writes fail, the checks in the catalog are out of date. So a report on a node or a service first asks for the
		// problems of the servers, and shows only those if they stop writes.
		if path != cli.FailingPath {
			problems, body = c.Problems(in.QueryOptions())
		}
		c.Filtered.Store(false) // the token may have gained rights since the last request
		parse := parse          // a copy, because this round may choose another parser
		meta := &api.QueryMeta{}
		var err error
		if problems.StopWrites() {
			parse = readProblems
		} else {
			body = nil
			meta, err = c.Raw().Query(path, &body, q)
		}
		if in.Ctx.Err() != nil && o.watch {
			return 0 // interrupted
		}
		if o.node != "" && cli.StatusCode(err) == http.StatusNotFound {
			// The catalog lacks the node. It may be a lost server, which only the report on the whole datacenter lists.
			meta, err = c.Raw().Query(cli.FailingPath, &body, in.QueryOptions())
			parse = o.readLostServer
		}
		exitStatus := 0
		var report *healthReport
		if err == nil {
			report, err = parse(body, time.Now())
		}
		switch {
		case err != nil:
			exitStatus, q.WaitIndex = in.Fail("Error asking for the health: %s", err), 0
		case report.unanswered:
			exitStatus = 1
		case report.fails():
			exitStatus = 2
		case c.Filtered.Load(): // checks that the token may not read could be failing
			exitStatus, report.title = 2, "Nothing that this token may read is failing."
		}
		needsPrinting := term.Redraw || !bytes.Equal(body, lastPrinted)
		if err == nil && needsPrinting {
			text := string(body)
			if !o.json {
				text = report.text(term.Width)
			}
			if o.watch && term.Redraw {
				fmt.Fprint(in.Env.Stdout, cli.ClearScreen)
			}
			in.UI.Output(text)
			lastPrinted = body
		}
		if !o.watch {
			return exitStatus
		}
		if err == nil {
			// The next request is a blocking query, which returns at the next change.
			q.WaitIndex, q.WaitTime = meta.LastIndex, healthRedraw
		}
		if !sleep.For(in.Ctx, healthPause) {
			return 0
		}
	}
}
