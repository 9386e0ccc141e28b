package advice

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// A console is an operator's shell in the folder of an agent. Its methods take command lines without the program's name, and return
// the output on one line. They repeat a command until it has the expected result, because gossip and elections take time.
type console struct {
	*harness.Agent
	t *testing.T
	c *harness.Cluster
}

// addConsole adds an agent to a cluster. It is a server if its name begins with s, and the first server creates the cluster.
func addConsole(t *testing.T, c *harness.Cluster, name string, settings ...harness.Keys) console {
	add := c.AddClient
	if name[0] == 's' {
		add = c.AddServer
	}
	a := add(name)
	own := harness.Keys{"bootstrap": name == "s1", "autopilot": harness.Keys{"server_stabilization_time": "200ms"}}
	harness.Configure(t, a, append([]harness.Keys{own, harness.QuickProbes}, settings...)...)
	return console{a, t, c}
}

// plainConsoles starts a server and a client in plaintext.
func plainConsoles(t *testing.T) (server, client console) {
	c := harness.NewChecked(t)
	server, client = addConsole(t, c, "s1"), addConsole(t, c, "c1")
	harness.Must(t, c.StartAll())
	client.writes()
	return server, client
}

// authorityConsole starts a server that creates a cluster with its own CA.
func authorityConsole(t *testing.T, settings ...harness.Keys) console {
	s := addConsole(t, harness.NewChecked(t), "s1", settings...)
	s.Alone = true
	s.Set(harness.LongLease)
	harness.Must(t, s.Start("-authority"))
	s.writes()
	return s
}

// admit starts another agent with a join token from this server.
func (on console) admit(name string, settings ...harness.Keys) console {
	on.t.Helper()
	a := addConsole(on.t, on.c, name, settings...)
	a.Set(harness.LongLease)
	harness.Must(on.t, a.Start("-join-token="+harness.JoinToken(on.t, on.c, on.Agent, fmt.Sprint("-server=", a.Server))))
	a.writes()
	return a
}

func (on console) await(line, what string, ok func(status int, output string) bool) (output string) {
	on.t.Helper()
	harness.Await(on.t, fmt.Sprintf("%q on %s to %s", line, on.Name, what), func() error {
		r, err := on.CLI(on.Dir, strings.Fields(line)...)
		if output = strings.Join(strings.Fields(r.Stdout+r.Stderr), " "); err != nil || !ok(r.Code, output) {
			return fmt.Errorf("exit %d (%v):\n%s%s", r.Code, err, r.Stdout, r.Stderr)
		}
		return nil
	})
	return output
}

func (on console) runs(line string) string {
	on.t.Helper()
	return on.await(line, "succeed", func(status int, _ string) bool { return status == 0 })
}

func (on console) says(line, text string) string {
	on.t.Helper()
	return on.await(line, fmt.Sprintf("say %q", text), func(_ int, output string) bool { return strings.Contains(output, text) })
}

// stopsSaying waits until a command that can give its report no longer has text in it.
func (on console) stopsSaying(line, text string) {
	on.t.Helper()
	on.await(line, fmt.Sprintf("stop saying %q", text), func(status int, output string) bool {
		return status != 1 && !strings.Contains(output, text)
	})
}

// command returns the command "lictor NAME" of a message as a line. See advisedCommand.
func (on console) command(message, name string, replacements ...string) string {
	on.t.Helper()
	return strings.Join(advisedCommand(on.t, message, name, replacements...), " ")
}

// follows runs the command "lictor NAME" of a message.
func (on console) follows(message, name string, replacements ...string) string {
	on.t.Helper()
	return on.runs(on.command(message, name, replacements...))
}

// joinToken runs the command of a message that creates a join token, and returns the flag for the new agent.
func (on console) joinToken(message string) string {
	on.t.Helper()
	return "-join-token=" + strings.Fields(on.follows(message, "join-token create"))[0]
}

func (on console) writes() {
	on.t.Helper()
	on.runs("kv put key value")
}

// logs waits for a line in the agent's log.
func (on console) logs(pattern string) string {
	on.t.Helper()
	line, err := on.Log().Wait(0, pattern)
	harness.Must(on.t, err)
	return line
}

// restart starts the agent again. It does not leave the cluster.
func (on console) restart(flags ...string) {
	on.t.Helper()
	on.Kill()
	harness.Must(on.t, on.Start(flags...))
}

func (on console) stop() {
	on.t.Helper()
	_, err := on.Stop(syscall.SIGTERM)
	harness.Must(on.t, err)
}

func (on console) read(file string) []byte {
	on.t.Helper()
	content, err := os.ReadFile(filepath.Join(on.Dir, file))
	harness.Must(on.t, err)
	return content
}

func (on console) put(file string, content []byte) {
	on.t.Helper()
	harness.Must(on.t, on.Put(map[string][]byte{file: content}))
}

// adds writes a setting such as "ports.http = -1" into a file that is read after the others. It returns the name of that file.
func (on console) adds(setting string) string {
	on.t.Helper()
	key, value, _ := strings.Cut(setting, " = ")
	text := strings.ReplaceAll(key, ".", " { ") + " = " + value + strings.Repeat(" }", strings.Count(key, "."))
	file := "consul.d/zz-" + key + ".hcl"
	on.put(file, []byte(text))
	return file
}
