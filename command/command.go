package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/hashicorp/cli"
	"github.com/posener/complete"
)

// action runs a command after its flags and the number of its arguments have been checked. It returns the exit status.
type action func(in *invocation) int

// reach says whom a command talks to, and so which flags it has for that. The zero value is nobody.
type reach uint8

const (
	anAgent    reach = iota + 1 // one agent, over its local RPC or its HTTP API; see invocation.agent
	theAPI                      // the HTTP API of an agent; see invocation.api
	theServers                  // like theAPI, with -datacenter, -stale and the flags of enterpriseFlags
)

// command is one subcommand. It implements cli.Command and
// cli.CommandAutocomplete.
type command struct {
	env *environment // set in the copy that runs

	name     string
	args     string // the arguments in the usage line, such as "ADDRESS..."
	synopsis string
	about    string
	example  string // one or more command lines, without the program's name; the default is name

	reaches      reach
	takes        argumentRule // nil if the command takes no arguments
	ownSignals   bool         // handles signals itself
	changesAgent bool         // changes one agent, and not the cluster, so it says which one
	dashedArgs   bool         // arguments may begin with a dash: they are data, or are passed to a program

	// define registers the command's own flags and returns its action. It is called once
	// for each parse. A command without flags of its own has run in its place.
	define func(fs *flag.FlagSet) action
	run    action
	// values completes the values of flags, and positional completes arguments.
	values     complete.Flags
	positional complete.Predictor
	names      nameSources // completes flags and arguments with names from the cluster
}

// invocation is one call of a command.
type invocation struct {
	ctx        context.Context // ends at the first interrupt, unless the command handles signals itself
	env        *environment
	ui         cli.Ui
	args       []string
	fs         *flag.FlagSet
	target     *targetFlags
	cmd        *command
	datacenter string // -datacenter
	stale      bool   // -stale: any server may answer, not only the leader

	// The clients that the command has asked for, or nil. Run closes them.
	http   *httpClient
	client agentClient
}

// misuse prints what is wrong with the command line and how to get help. It returns the exit
// status.
func (in *invocation) misuse(format string, args ...any) int {
	text := fmt.Sprintf(format, args...)
	if f := in.misplaced(); f != "" {
		text = f + " must come before the other arguments"
	}
	in.ui.Error(clean(text))
	in.ui.Error(in.cmd.usageLine())
	in.ui.Error("Flags and examples: " + program + " " + in.cmd.name + " -help")
	return 1
}

// usageError says what is wrong with the command line. fail prints it as misuse does.
type usageError string

func (e usageError) Error() string { return string(e) }

// misplaced returns the first flag that follows an argument, or "". Package flag stops at the
// first argument, so such a flag would have no effect. After "--" any argument is allowed.
func (in *invocation) misplaced() string {
	if len(in.args) == 0 || strings.HasPrefix(in.args[0], "-") {
		return ""
	}
	for _, arg := range in.args[1:] {
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if strings.HasPrefix(arg, "-") && in.fs.Lookup(name) != nil {
			return "-" + name
		}
	}
	return ""
}

// fail prints an error and returns the exit status 1. It explains the errors among args, and if one of them is
// an advice, it prints only that. The text may come from another machine, so it is cleaned of control characters.
func (in *invocation) fail(format string, args ...any) int {
	for i, arg := range args {
		switch err := arg.(type) {
		case usageError:
			return in.misuse("%s", err)
		case error:
			args[i] = in.http.explain(err)
		}
	}
	text := fmt.Sprintf(format, args...)
	if a := adviceIn(args...); a != nil {
		text = a.Error()
	}
	in.ui.Error(cleanText(text))
	return 1
}

// given reports whether the flag was on the command line.
func (in *invocation) given(name string) bool {
	found := false
	in.fs.Visit(func(f *flag.Flag) { found = found || f.Name == name })
	return found
}

// parser returns the command's action, and an invocation with a new flag set.
func (c *command) parser() (action, *invocation) {
	fs := flag.NewFlagSet(c.name, flag.ContinueOnError)
	fs.SetOutput(io.Discard)
	fs.Usage = func() {}
	act := c.run
	if c.define != nil {
		act = c.define(fs)
	}
	in := &invocation{ctx: c.env.ctx, env: c.env, ui: c.env.ui, fs: fs, cmd: c, target: &targetFlags{usual: c.env.usual}}
	switch c.reaches {
	case anAgent:
		in.target.registerAgent(fs)
	case theAPI, theServers:
		in.target.registerAPI(fs)
	}
	if c.reaches == theServers {
		fs.StringVar(&in.datacenter, "datacenter", "", "Use this `datacenter`. The default is the agent's own.")
		fs.BoolVar(&in.stale, "stale", false, "Let any server answer a read, not only the leader. The data may be out of date.")
		enterpriseFlags(fs)
	}
	return act, in
}

// Run parses args and runs the command.
func (c *command) Run(args []string) int {
	act, in := c.parser()
	if err := in.fs.Parse(args); err != nil {
		if errors.Is(err, flag.ErrHelp) {
			return in.print(c.Help())
		}
		return in.misuse("%s", explainFlag(in.fs, err))
	}
	in.args = in.fs.Args()
	if !c.dashedArgs && in.misplaced() != "" {
		return in.misuse("")
	}
	takes := c.takes
	if takes == nil {
		takes = atMost(0, "0")
	}
	if problem := takes(in.args); problem != "" {
		return in.misuse("%s", problem)
	}
	if f := in.fs.Lookup("format"); f != nil && !knownFormat(f.Value.String()) {
		return in.fail("Unknown format: %s", f.Value)
	}
	if !c.ownSignals {
		var stop context.CancelFunc
		in.ctx, stop = untilSignal(in.ctx)
		defer stop()
	}
	defer in.close()
	return act(in)
}

// pause waits for d. If ctx ends first, it returns the error of ctx.
func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// Synopsis returns the command's line in the list of commands.
func (c *command) Synopsis() string { return c.synopsis }
