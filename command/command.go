package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/cli"
	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"
)

// action runs a command after its flags have been read. It returns the exit status.
type action func(ctx context.Context, in *invocation) int

// command is one subcommand. It implements cli.Command and
// cli.CommandAutocomplete.
type command struct {
	env *environment

	name     string
	args     string // the arguments in the usage line, such as "ADDRESS..."
	synopsis string
	about    string
	example  string // one or more command lines, without the program's name

	reachesAgent bool // has the flags of the local RPC and of the HTTP API
	usesAPI      bool // has the flags of the HTTP API
	picksServer  bool // has -datacenter, -stale, and the flags of enterpriseFlags; needs usesAPI
	ownSignals   bool // handles signals itself
	changesAgent bool // changes one agent, and not the cluster, so it says which one
	anyArgs      bool // arguments may begin with a dash: they are data, or are passed to a program

	// define registers the command's own flags and returns its action. It is called once
	// for each parse.
	define func(fs *flag.FlagSet) action
	// values completes the values of flags, and positional completes arguments.
	values     complete.Flags
	positional complete.Predictor
	names      nameSources // completes flags and arguments with names from the cluster
}

// invocation is one call of a command.
type invocation struct {
	env        *environment
	ui         cli.Ui
	args       []string
	fs         *flag.FlagSet
	target     *targetFlags
	cmd        *command
	datacenter string      // -datacenter
	stale      bool        // -stale: any server may answer, not only the leader
	http       *httpClient // the last client of the HTTP API, or nil
}

// api returns a client of the HTTP API that the flags and the environment name. It sends
// nothing yet; ctx ends every later request. If it fails, it prints why, and ok is false. The
// caller closes the client.
func (in *invocation) api(ctx context.Context) (c *httpClient, ok bool) {
	c, err := in.dialAPI(ctx)
	if err != nil {
		in.fail("Error connecting to the agent: %s", err)
		return nil, false
	}
	c.elsewhere = elsewhereHTTP
	in.useHTTP(ctx, c)
	return c, true
}

// dialAPI is like api, but prints nothing.
func (in *invocation) dialAPI(ctx context.Context) (*httpClient, error) {
	h, err := in.target.http(in.env.getenv)
	if err != nil {
		return nil, err
	}
	h.Datacenter, h.OnlyAgent = in.datacenter, in.cmd.changesAgent
	return dialHTTP(ctx, h)
}

// askAPI returns the action of a command that takes no arguments and uses the HTTP API. The
// action closes the client after ask returns.
func askAPI(ask func(in *invocation, c *httpClient) int) action {
	return func(ctx context.Context, in *invocation) int {
		if len(in.args) > 0 {
			return in.misuse("Too many arguments (expected 0, got %d)", len(in.args))
		}
		c, ok := in.api(ctx)
		if !ok {
			return 1
		}
		defer c.Close()
		return ask(in, c)
	}
}

// askAgent returns the action of a command that takes no arguments and operates an agent. The
// action closes the client after ask returns.
func askAgent(ask func(ctx context.Context, in *invocation, c agentClient) int) action {
	return func(ctx context.Context, in *invocation) int {
		if len(in.args) > 0 {
			return in.misuse("Too many arguments (expected 0, got %d)", len(in.args))
		}
		c, ok := in.connect(ctx)
		if !ok {
			return 1
		}
		defer c.Close()
		return ask(ctx, in, c)
	}
}

// query returns the options of a read request.
func (in *invocation) query() *api.QueryOptions { return &api.QueryOptions{AllowStale: in.stale} }

// connect connects to the agent that the flags and the environment name. If it fails, it
// prints why, and ok is false. The caller closes the client.
func (in *invocation) connect(ctx context.Context) (c agentClient, ok bool) {
	t, err := in.target.resolve(in.fs, in.env.getenv)
	if t.HTTP != nil {
		t.HTTP.OnlyAgent = in.cmd.changesAgent
	}
	if err == nil {
		c, err = in.env.dial(ctx, t)
	}
	if err != nil {
		in.fail("Error connecting to the agent: %s", err)
		return nil, false
	}
	switch c := c.(type) {
	case *httpClient:
		in.useHTTP(ctx, c)
	case *rpcClient:
		c.beforeChange = sync.OnceFunc(func() { in.nameRPC(ctx, t) })
		in.warnOfTwoAgents(ctx, false)
	}
	return c, true
}

func (in *invocation) useHTTP(ctx context.Context, c *httpClient) {
	in.http = c
	c.beforeChange = sync.OnceFunc(func() { in.nameHTTP(ctx, c) })
	in.warnOfTwoAgents(ctx, true)
}

// hintFiltered tells the user if results are missing because of the token. Consul does not say
// that, and scripts for it may read the errors together with the output.
func (in *invocation) hintFiltered() {
	if in.http != nil && in.http.filtered.Load() && !asConsul {
		in.ui.Warn("The token may not read everything, so some results are missing. To see what it may do: " + program + " acl whoami")
	}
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

// fail prints an error and returns the exit status 1. If one of args is an advice, it prints
// only that. The text may come from another machine, so it is cleaned of control characters.
func (in *invocation) fail(format string, args ...any) int {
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
	act := c.define(fs)
	in := &invocation{env: c.env, fs: fs, cmd: c, target: &targetFlags{usual: c.env.usual}}
	switch {
	case c.reachesAgent:
		in.target.registerAgent(fs)
	case c.usesAPI:
		in.target.registerAPI(fs)
	}
	if c.picksServer {
		fs.StringVar(&in.datacenter, "datacenter", "", "Use this `datacenter`. The default is the agent's own.")
		fs.BoolVar(&in.stale, "stale", false, "Let any server answer a read, not only the leader. The data may be out of date.")
		enterpriseFlags(fs)
	}
	return act, in
}

// Run parses args and runs the command.
func (c *command) Run(args []string) int {
	act, in := c.parser()
	in.ui = c.env.ui
	if err := in.fs.Parse(args); err != nil {
		if errors.Is(err, flag.ErrHelp) {
			c.env.ui.Output(c.Help())
			return 0
		}
		return in.misuse("%s", explainFlag(in.fs, err))
	}
	in.args = in.fs.Args()
	if !c.anyArgs && in.misplaced() != "" {
		return in.misuse("")
	}
	ctx := c.env.ctx
	if !c.ownSignals {
		var stop context.CancelFunc
		ctx, stop = untilSignal(ctx)
		defer stop()
	}
	status := act(ctx, in)
	in.hintFiltered()
	return status
}

// Synopsis returns the command's line in the list of commands.
func (c *command) Synopsis() string { return c.synopsis }

// usageLine returns the first line of the help text.
func (c *command) usageLine() string {
	return "Usage: " + strings.TrimSpace(program+" "+c.name+" [options] "+c.args)
}

// Help returns the text of -help.
func (c *command) Help() string {
	_, in := c.parser()
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n\n%s", c.usageLine(), indent(wrap(c.about, 76), "  "))
	if c.example != "" {
		b.WriteString("\n\nExample\n")
		for line := range strings.SplitSeq(c.example, "\n") {
			b.WriteString("\n  $ " + program + " " + line)
		}
	}
	own, reach := &strings.Builder{}, &strings.Builder{}
	var ignored []string // flags that are accepted but have no effect
	in.fs.VisitAll(func(f *flag.Flag) {
		if strings.HasSuffix(f.Usage, "accepted, without effect") {
			ignored = append(ignored, "-"+f.Name)
			return
		}
		out := own
		if (c.reachesAgent || c.usesAPI) && isTargetFlag(f.Name) {
			out = reach
		}
		kind, text := flag.UnquoteUsage(f)
		if kind != "" {
			kind = "=<" + kind + ">"
		}
		if f.DefValue != "" && kind != "" && !slices.Contains(noDefault, f.DefValue) {
			text += " (default " + f.DefValue + ")"
		}
		fmt.Fprintf(out, "\n  -%s%s\n%s", f.Name, kind, indent(wrap(upperFirst(text), 72), "     "))
	})
	if own.Len() > 0 {
		b.WriteString("\n\nOptions\n" + own.String())
	}
	if len(ignored) > 0 {
		b.WriteString("\n\nAccepted, without effect\n\n" + indent(wrap(strings.Join(ignored, " "), 76), "  "))
	}
	if reach.Len() > 0 {
		b.WriteString("\n\nReaching the agent\n" + reach.String())
	}
	return strings.TrimRight(b.String(), "\n")
}

// noDefault are default values that help texts leave out, because they mean "not set".
var noDefault = []string{"0", "0s", "-1", ".*"}

// AutocompleteArgs completes positional arguments.
func (c *command) AutocompleteArgs() complete.Predictor {
	return complete.PredictFunc(c.predictArgument)
}

// AutocompleteFlags completes flags and their values.
func (c *command) AutocompleteFlags() complete.Flags {
	_, in := c.parser()
	all := complete.Flags{}
	in.fs.VisitAll(func(f *flag.Flag) {
		switch p, ok := c.values["-"+f.Name]; {
		case ok:
			all["-"+f.Name] = p
		case c.names["-"+f.Name] != nil:
			all["-"+f.Name] = c.predictNames(c.names["-"+f.Name])
		case f.Name == "datacenter" && (c.usesAPI || c.reachesAgent):
			all["-"+f.Name] = c.predictNames(datacenterNames)
		case isBool(f):
			all["-"+f.Name] = complete.PredictNothing
		case strings.HasSuffix(f.Name, "-file"), f.Name == "client-cert", f.Name == "client-key":
			all["-"+f.Name] = complete.PredictFiles("*")
		case strings.HasSuffix(f.Name, "-dir"), strings.HasSuffix(f.Name, "-path"):
			all["-"+f.Name] = complete.PredictDirs("*")
		default:
			all["-"+f.Name] = complete.PredictAnything
		}
	})
	return all
}

func upperFirst(s string) string {
	if s == "" {
		return s
	}
	return strings.ToUpper(s[:1]) + s[1:]
}

func isBool(f *flag.Flag) bool {
	b, ok := f.Value.(interface{ IsBoolFlag() bool })
	return ok && b.IsBoolFlag()
}

// wrap breaks text into lines of at most width letters. It keeps the line breaks of text.
func wrap(text string, width int) string {
	var out []string
	for _, line := range strings.Split(text, "\n") {
		if strings.HasPrefix(line, "  ") { // an example: keep it as it is
			out = append(out, line)
			continue
		}
		cur := ""
		for _, word := range strings.Fields(line) {
			switch {
			case cur == "":
				cur = word
			case len(cur)+1+len(word) > width:
				out = append(out, cur)
				cur = word
			default:
				cur += " " + word
			}
		}
		out = append(out, cur)
	}
	return strings.Join(out, "\n")
}

func indent(text, by string) string {
	lines := strings.Split(text, "\n")
	for i, l := range lines {
		if l != "" {
			lines[i] = by + l
		}
	}
	return strings.Join(lines, "\n")
}
