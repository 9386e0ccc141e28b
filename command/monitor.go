package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"lictor/agent/localrpc"
)

// lastLineWait is how long monitor waits for the reader of its output after a signal.
const lastLineWait = time.Second

var monitorCommand = &command{
	name:     "monitor",
	synopsis: "Show an agent's log as it is written",
	example:  "monitor -log-level=DEBUG",
	about:    "Prints the agent's log as it is written, until interrupted. -log-level may be lower than the agent's own log level.",
	reaches:  anAgent,
	takes:    anyNumber,
	define: func(fs *flag.FlagSet) action {
		level := fs.String("log-level", "INFO", "Show lines of this `level` and above: TRACE, DEBUG, INFO, WARN or ERROR.")
		json := fs.Bool("log-json", false, "Show lines as JSON.")
		return func(in *invocation) int {
			c := in.agent()
			ended := make(chan error, 1)
			go func() {
				ended <- c.Monitor(in.ctx, *level, *json, func(line string) { fmt.Fprintln(in.env.stdout, calmText(line)) })
			}()
			stuck := make(chan struct{})
			defer context.AfterFunc(in.ctx, func() { time.AfterFunc(lastLineWait, func() { close(stuck) }) })()
			var err error
			select {
			case err = <-ended:
			case <-stuck:
			}
			switch {
			case in.ctx.Err() != nil, err == nil:
				return 0
			case errors.Is(err, localrpc.ErrStreamEnded):
				in.ui.Output("")
				in.ui.Output("The agent ended the log stream: it has probably stopped.")
				return 1
			}
			return in.fail("Error starting monitor: %s", err)
		}
	},
}
