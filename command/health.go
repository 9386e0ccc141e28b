package command

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"time"
)

var healthCommand = &command{
	name:     "health",
	args:     "[SERVICE]",
	synopsis: "Show what is not healthy, since when, and why",
	about: "Shows lost servers, backups that are overdue, and the nodes and services that have a check that fails, the worst and the newest first. With SERVICE, shows the instances of that service; with -node, the checks of that node and of what runs there.\n" +
		"The exit status is 0 if everything passes, 2 if something fails or if the token may not read everything, and 1 if the agent could not be asked, or if there is no such service or node. Maintenance mode counts only with SERVICE or -node.",
	example: "health\nhealth web\nhealth -node=web-3\nhealth -watch",
	reaches: theServers,
	names:   nameSources{"1": serviceNames, "-node": nodeNames},
	takes:   atMost(1, "at most 1"),
	define: func(fs *flag.FlagSet) action {
		o := &healthOptions{}
		fs.StringVar(&o.node, "node", "", "Show the checks of this `node`.")
		fs.BoolVar(&o.all, "all", false, "Show all that fails and whole lines, even if they do not fit on a screen. This is the default if the output is no terminal.")
		fs.BoolVar(&o.json, "json", false, "Print the answer of the HTTP API.")
		fs.BoolVar(&o.watch, "watch", false, "Show each change until interrupted.")
		return o.run
	},
}

type healthOptions struct {
	node             string
	all, json, watch bool
}

// Times of -watch.
const (
	healthRedraw = 10 * time.Second // without a change, the same is shown again, because it says how long ago things were
	healthPause  = time.Second      // between two answers, so that many changes do not fill the screen
)

func (o *healthOptions) run(in *invocation) int {
	if len(in.args) == 1 && o.node != "" {
		return in.misuse("Give either a service or -node, not both")
	}
	c := in.api()
	if c.err != nil { // -watch would try again for ever
		return in.fail("%s", c.err)
	}
	path, read := failingPath, readFailing
	switch {
	case o.node != "":
		path, read = "/v1/internal/ui/node/"+o.node, readNodeHealth
	case len(in.args) == 1:
		path, read = "/v1/health/service/"+in.args[0], readServiceHealth
	}
	q := in.query()
	var last []byte
	for {
		term := in.env.terminal() // its width may change
		if o.all {
			term.width = 0
		}
		c.filtered.Store(false) // the token may have got more rights since the last look
		var body json.RawMessage
		read := read
		meta, err := c.Raw().Query(path, &body, q)
		if in.ctx.Err() != nil && o.watch {
			return 0 // interrupted
		}
		if o.node != "" && statusCode(err) == http.StatusNotFound {
			// A lost server is not in the catalog.
			meta, err = c.Raw().Query(failingPath, &body, in.query())
			read = o.readLostServer
		}
		code := 0
		var report *healthReport
		if err == nil {
			report, err = read(body, time.Now())
		}
		switch {
		case err != nil:
			code, q.WaitIndex = in.fail("Error asking for the health: %s", err), 0
		case report.fails():
			code = 2
		case c.filtered.Load(): // the rest may fail
			code, report.title = 2, "Nothing that this token may read is failing."
		}
		if err == nil && (term.redraw || !bytes.Equal(body, last)) {
			text := string(body)
			if !o.json {
				text = report.text(term.width)
			}
			if o.watch && term.redraw {
				fmt.Fprint(in.env.stdout, clearScreen)
			}
			in.ui.Output(text)
			last = body
		}
		if !o.watch {
			return code
		}
		if err == nil {
			q.WaitIndex, q.WaitTime = meta.LastIndex, healthRedraw
		}
		if pause(in.ctx, healthPause) != nil {
			return 0
		}
	}
}
