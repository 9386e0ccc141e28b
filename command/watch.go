package command

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"
)

var watchCommand = &command{
	name:       "watch",
	dashedArgs: true,
	args:       "[CHILD...]",
	synopsis:   "Run a program each time data changes",
	about: "Without CHILD, prints the data as JSON once. With CHILD, runs that program now and after each change, until interrupted. " +
		"CHILD gets the data as JSON on standard input, and the index of the change in LICTOR_INDEX and CONSUL_INDEX. If CHILD fails, the watch continues.",
	example:    "watch -type=service -service=web\nwatch -type=key -key=redis/config 'cat > /etc/redis.json'",
	reaches:    theServers,
	ownSignals: true,
	values:     complete.Flags{"-type": complete.PredictSet("key", "keyprefix", "services", "nodes", "service", "checks", "event")},
	positional: complete.PredictFiles("*"),
	names:      nameSources{"-key": keyNames, "-prefix": keyNames, "-service": serviceNames},
	takes:      anyNumber,
	define: func(fs *flag.FlagSet) action {
		o := &watchOptions{}
		fs.StringVar(&o.kind, "type", "", "The `type` of data: key, keyprefix, services, nodes, service, checks or event; required.")
		fs.StringVar(&o.key, "key", "", "The `key` to watch, for type key.")
		fs.StringVar(&o.prefix, "prefix", "", "The `prefix` to watch, for type keyprefix.")
		fs.StringVar(&o.service, "service", "", "The `service` to watch, for types service and checks.")
		fs.Var(&o.tags, "tag", "Only instances with this `tag`, for type service. If given several times, all must match.")
		fs.BoolVar(&o.passing, "passingonly", false, "Only healthy instances, for type service: true or false.")
		fs.StringVar(&o.state, "state", "", "The `state` of the checks to watch, for type checks: any, passing, warning or critical.")
		fs.StringVar(&o.name, "name", "", "Only events with this `name`, for type event.")
		fs.StringVar(&o.filter, "filter", "", "Only data that matches this filter `expression`, for types services, nodes, service and checks.")
		fs.BoolVar(&o.shell, "shell", true, "Run CHILD as a shell command, which is the default. With -shell=false, CHILD is a program and its arguments.")
		return withChild(o.run)
	},
}

type watchOptions struct {
	kind, key, prefix, service string
	state, name, filter        string
	tags                       list
	passing, shell             bool
}

// watchKind is a value of -type.
type watchKind struct {
	flags []string // the flags that may be given with it
	needs string   // the flag that must be given, or ""
	// read reads the data. It is a blocking query if q has a WaitIndex.
	read func(o *watchOptions, c *api.Client, q *api.QueryOptions) (any, *api.QueryMeta, error)
}

var watchKinds = map[string]watchKind{
	"key": {[]string{"key"}, "key", func(o *watchOptions, c *api.Client, q *api.QueryOptions) (any, *api.QueryMeta, error) {
		return c.KV().Get(kvKey(o.key), q)
	}},
	"keyprefix": {[]string{"prefix"}, "prefix", func(o *watchOptions, c *api.Client, q *api.QueryOptions) (any, *api.QueryMeta, error) {
		return c.KV().List(kvKey(o.prefix), q)
	}},
	"services": {[]string{"filter"}, "", func(_ *watchOptions, c *api.Client, q *api.QueryOptions) (any, *api.QueryMeta, error) {
		return c.Catalog().Services(q)
	}},
	"nodes": {[]string{"filter"}, "", func(_ *watchOptions, c *api.Client, q *api.QueryOptions) (any, *api.QueryMeta, error) {
		return c.Catalog().Nodes(q)
	}},
	"service": {[]string{"service", "tag", "passingonly", "filter"}, "service", func(o *watchOptions, c *api.Client, q *api.QueryOptions) (any, *api.QueryMeta, error) {
		return c.Health().ServiceMultipleTags(o.service, o.tags, o.passing, q)
	}},
	"checks": {[]string{"service", "state", "filter"}, "", func(o *watchOptions, c *api.Client, q *api.QueryOptions) (any, *api.QueryMeta, error) {
		read, what := c.Health().State, cmp.Or(o.state, api.HealthAny)
		if o.service != "" {
			read, what = c.Health().Checks, o.service
		}
		return read(what, q)
	}},
	"event": {[]string{"name"}, "", func(o *watchOptions, c *api.Client, q *api.QueryOptions) (any, *api.QueryMeta, error) {
		events, meta, err := c.Event().List(o.name, q)
		for i, e := range events {
			if q.WaitIndex != 0 && c.Event().IDToIndex(e.ID) == q.WaitIndex {
				events = events[i+1:] // the new events
				break
			}
		}
		return events, meta, err
	}},
}

// check returns the kind of data to watch, or an error if the flags do not fit together.
func (o *watchOptions) check(in *invocation) (watchKind, error) {
	switch o.kind {
	case "":
		return watchKind{}, errors.New("Watch type must be specified")
	case "connect_roots", "connect_leaf", "agent_service":
		return watchKind{}, fmt.Errorf("Type %s is not supported in the CLI tool", o.kind)
	}
	kind, ok := watchKinds[o.kind]
	if !ok {
		return watchKind{}, fmt.Errorf("Unsupported watch type: %s. The types are %s", o.kind, strings.Join(slices.Sorted(maps.Keys(watchKinds)), ", "))
	}
	if kind.needs != "" && in.fs.Lookup(kind.needs).Value.String() == "" {
		return watchKind{}, fmt.Errorf("Type %s needs the flag -%s", o.kind, kind.needs)
	}
	if o.kind == "checks" && o.service != "" && o.state != "" {
		return watchKind{}, errors.New("Cannot specify service and state")
	}
	for _, name := range []string{"key", "prefix", "service", "tag", "passingonly", "state", "name", "filter"} {
		if in.given(name) && !slices.Contains(kind.flags, name) {
			return watchKind{}, fmt.Errorf("Invalid parameter for type %s: -%s", o.kind, name)
		}
	}
	return kind, nil
}

// run prints the data once, or runs the child after each change. If ctx ends, it stops the child. If kill ends, it
// kills the child.
func (o *watchOptions) run(ctx, kill context.Context, in *invocation) int {
	kind, err := o.check(in)
	if err != nil {
		return in.misuse("%s", err)
	}
	c := in.connectAPI(ctx)
	if c.err != nil { // the watch would try again for ever
		return in.fail("%s", c.err)
	}
	w := &watcher{
		read: func(index uint64) (any, uint64, error) {
			q := in.query()
			q.Filter, q.WaitIndex = o.filter, index
			data, meta, err := kind.read(o, c.Client, q)
			if err != nil {
				return nil, 0, err
			}
			return data, meta.LastIndex, nil
		},
		unordered: o.kind == "event",
		failed: func(err error, wait time.Duration) {
			in.ui.Error(fmt.Sprintf("Watch errored, retrying in %s: %s", wait, c.explain(err)))
		},
	}
	if len(in.args) == 0 {
		data, _, err := w.read(0)
		if err != nil {
			return in.fail("Error querying agent: %s", err)
		}
		return in.printJSON(data, 4)
	}
	out := in.queueOutput()
	defer out.close()
	err = w.follow(ctx, func(index uint64, data []byte) error {
		out.flush()
		number := strconv.FormatUint(index, 10)
		err := child{
			args: in.args, shell: o.shell, stdin: bytes.NewReader(data),
			env: []string{"LICTOR_INDEX=" + number, "CONSUL_INDEX=" + number}, kill: kill,
		}.run(ctx, in.env)
		if errors.As(err, new(*exec.ExitError)) {
			if ctx.Err() == nil {
				in.ui.Error(fmt.Sprintf("Error executing handler: %s", err))
			}
			return nil
		}
		return err
	})
	if err != nil {
		return in.fail("Error executing handler: %s", err)
	}
	return 0
}

const (
	watchRetry    = 5 * time.Second
	maxWatchRetry = 180 * time.Second
)

// watcher reads data repeatedly and reports changes.
type watcher struct {
	// read returns the data and its index. If index is not 0, read blocks until the data has
	// another index, or until the server's time limit.
	read      func(index uint64) (any, uint64, error)
	unordered bool                                // a lower index may belong to newer data
	failed    func(err error, wait time.Duration) // called after each failure, before the wait
}

// follow calls changed with the current data as a line of JSON, and again after each
// change. It returns nil when ctx ends, or the error of changed.
func (w *watcher) follow(ctx context.Context, changed func(index uint64, data []byte) error) error {
	var index uint64
	var last []byte
	failures := time.Duration(0)
	for ctx.Err() == nil {
		data, now, err := w.read(index)
		if ctx.Err() != nil {
			break
		}
		if err != nil {
			failures++
			wait := min(watchRetry*failures*failures, maxWatchRetry)
			w.failed(err, wait)
			_ = pause(ctx, wait) // the loop sees that ctx has ended
			continue
		}
		failures = 0
		if now == index {
			continue // the server's time limit has passed without a change
		}
		if now < index && !w.unordered {
			index = 0 // an old snapshot was restored: start again
		} else {
			index = now
		}
		text, err := json.Marshal(data)
		if err != nil {
			return err
		}
		if last != nil && bytes.Equal(text, last) {
			continue
		}
		last = text
		if err := changed(now, append(slices.Clip(text), '\n')); err != nil {
			return err
		}
	}
	return nil
}
