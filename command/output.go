package command

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/hashicorp/cli"

	"lictor/agent/telemetry/logs"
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

// print prints the result of a command, and returns the exit status 0.
func (in *invocation) print(text string) int {
	in.ui.Output(text)
	return 0
}

// printf is like print, with a format.
func (in *invocation) printf(format string, args ...any) int {
	return in.print(fmt.Sprintf(format, args...))
}

// printJSON is like print, for JSON. Scripts know the indentation of each command, so it differs.
func (in *invocation) printJSON(v any, spaces int) int {
	text, err := json.MarshalIndent(v, "", strings.Repeat(" ", spaces))
	if err != nil {
		return in.fail("Error formatting the answer: %s", err)
	}
	return in.print(string(text))
}

// ask prints a question, and returns the line that the user types, in lower case.
func (in *invocation) ask(question string) string {
	fmt.Fprint(in.env.stdout, question)
	line, _ := bufio.NewReader(in.env.stdin).ReadString('\n')
	return strings.ToLower(strings.TrimSpace(line))
}

// confirm asks a question, and reports whether the user says yes.
func (in *invocation) confirm(question string) bool { return isYes(in.ask(question + " [y/N] ")) }

func isYes(answer string) bool { return answer == "y" || answer == "yes" }
