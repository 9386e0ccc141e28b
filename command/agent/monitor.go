package agent

import (
	"errors"
	"flag"
	"fmt"
	"time"

	"lictor/agent/localrpc"
	"lictor/command/cli"
)

// lastLineWait is how long monitor waits for the reader of its output after a signal.
const lastLineWait = time.Second

var monitorCommand = &cli.Command{
	Name:    "monitor",
	Summary: "Show an agent's log as it is written",
	Example: "monitor -log-level=DEBUG",
	About:   "Prints the agent's log as it is written, until interrupted. -log-level can be more verbose than the agent's own log level.",
	Reaches: cli.AnAgent,
	Takes:   cli.AnyNumber,
	Define: func(fs *flag.FlagSet) cli.Action {
		level := fs.String("log-level", "INFO", "Show lines of this `level` and above: TRACE, DEBUG, INFO, WARN or ERROR.")
		json := fs.Bool("log-json", false, "Show lines as JSON.")
		return func(in *cli.Invocation) int {
			c := in.Agent()
			monitor := c.Monitor
			if *json {
				monitor = c.MonitorJSON
			}
			ended := make(chan error, 1)
			go func() {
				ended <- monitor(in.Ctx, *level, func(line string) { fmt.Fprintln(in.Env.Stdout, cli.EscapeOutput(line)) })
			}()
			// Monitor runs in a goroutine because printing blocks if nothing reads the output. After a signal, the command
			// waits for it no longer than lastLineWait.
			var err error
			select {
			case err = <-ended:
			case <-in.Ctx.Done():
				select {
				case err = <-ended:
				case <-time.After(lastLineWait):
				}
			}
			switch {
			case in.Ctx.Err() != nil, err == nil:
				return 0
			case errors.Is(err, localrpc.ErrStreamEnded):
				in.UI.Output("")
				in.UI.Output("The agent ended the log stream: it has probably stopped.")
				return 1
			}
			return in.Fail("Error starting monitor: %s", err)
		}
	},
}
