package command

import (
	"io"
	"os"
	"os/signal"
	"syscall"

	"lictor/agent/telemetry/logs"

	"github.com/hashicorp/cli"
)

// output queues the messages of a command that has duties while it runs. A reader that is stuck or
// has gone must not keep the command from them, or from ending.
type output struct{ stdout, stderr *logs.Queue }

// queueOutput sends the messages of in.ui through queues. The caller must close the output.
func (in *invocation) queueOutput() output {
	stdout := logs.NewQueue("stdout", in.env.stdout)
	o := output{stdout, logs.NewQueue("stderr", writesAfter{stdout, in.env.stderr})}
	in.ui = calmUI{&cli.ConcurrentUi{Ui: &cli.BasicUi{Writer: o.stdout, ErrorWriter: o.stderr}}}
	// Otherwise a write to a closed pipe ends the process. Children would inherit signal.Ignore.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	return o
}

// flush waits for readers that work, so that messages stand before the output of a child.
func (o output) flush() {
	o.stdout.Flush()
	o.stderr.Flush()
}

func (o output) close() {
	o.stdout.Close()
	o.stderr.Close()
}

// writesAfter writes to w after the lines of a queue, because both often have the same reader.
type writesAfter struct {
	first *logs.Queue
	w     io.Writer
}

func (a writesAfter) Write(p []byte) (int, error) {
	a.first.Flush()
	return a.w.Write(p)
}
